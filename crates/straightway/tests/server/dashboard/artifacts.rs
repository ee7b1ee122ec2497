//! The dashboard of a mirror.
use serde_json::json;
use sha2::{Digest, Sha256};
use straightway::config::settings::RouteSettings;
use straightway_testing::origin::{Origin, Reply};

use super::browser::Browser;
use crate::support::TestNode;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

fn digest(body: &str) -> String {
    let hex = Sha256::digest(body).into_iter().map(|byte| format!("{byte:02x}"));
    format!("sha256:{}", hex.collect::<Vec<_>>().concat())
}

/// A registry in which every name leads to one image without layers.
fn registry() -> Origin {
    let config = json!({ "mediaType": "application/vnd.oci.image.config.v1+json", "digest": digest("{}"), "size": 2 });
    let manifest =
        json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": [] })
            .to_string();
    Origin::answering(move |asked| {
        let body = if asked.target.contains("/manifests/") { &manifest } else { "{}" };
        let reply = Reply::ok(body.to_owned()).with(format!("content-type: {MANIFEST}"));
        reply.with(format!("docker-content-digest: {}", digest(body)))
    })
}

#[tokio::test]
async fn an_operator_warms_finds_keeps_and_removes_an_image() {
    let Some(browser) = Browser::start().await else { return };
    let registry = registry();
    let preset = straightway_mirrors::named("docker").expect("a preset");
    let origin = format!("http://{}", registry.address).parse().expect("an origin");
    let route = RouteSettings::for_mirror(preset, vec![origin]).expect("a route");
    let node = TestNode::start_more(|_, more| more.routes = vec![route]).await;
    browser.open(&format!("http://{}/", node.admin())).await;
    browser.see("#mirrors code", &node.address().to_string()).await;
    browser.see("#fullness", "% full").await;

    browser.click("header a", "Models").await;
    browser.submit(&[("warm-names", "docker:team/app:3")]).await;
    browser.see("#jobs .badge", "done").await;
    browser.open(&format!("http://{}/#/objects?prefix=/v2/team/app/blobs/", node.admin())).await;
    browser.see("#list td", "2 B").await;
    assert!(!browser.shows("#list a", "#name").await);

    browser.click("header a", "Models").await;
    browser.submit(&[("artifacts-text", "other")]).await;
    browser.see("#artifacts-said", "No stored name").await;
    browser.submit(&[("artifacts-text", "m/ap")]).await;
    browser.click("#artifacts button", "Keep").await;
    browser.click("#act button", "Keep").await;
    browser.see("#artifacts .badge", "kept forever").await;
    browser.wait("document.querySelectorAll('#jobs .badge[data-state=ok]').length === 2").await;
    browser.looks_right().await;

    browser.click("#artifacts a", "team/app").await;
    browser.see("#artifact-files td", "stored").await;
    browser.click("#artifact-actions button", "Release").await;
    browser.click("#act button", "Release").await;
    browser.see("#artifact-facts", "not kept").await;
    browser.click("#artifact-actions button", "Remove").await;
    browser.click("#act button", "Remove").await;
    browser.see("#artifacts-said", "Nothing is stored").await;
    browser.close().await;
    node.stop().await;
}
