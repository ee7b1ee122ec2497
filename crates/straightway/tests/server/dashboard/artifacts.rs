//! The dashboard of a mirror.
use serde_json::json;
use sha2::{Digest, Sha256};
use straightway::config::settings::RouteSettings;
use straightway_testing::Node;
use straightway_testing::origin::{Origin, Reply};

use super::browser::Browser;
use crate::support::TestNode;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

fn digest(body: &str) -> String {
    let hex = Sha256::digest(body).into_iter().map(|byte| format!("{byte:02x}"));
    format!("sha256:{}", hex.collect::<Vec<_>>().concat())
}

/// A registry in which every name leads to one image without layers. Only `team/large` names a layer.
fn registry() -> Origin {
    let config = json!({ "mediaType": "application/vnd.oci.image.config.v1+json", "digest": digest("{}"), "size": 2 });
    let layer = json!({ "mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": digest("layer"), "size": 5000 });
    Origin::answering(move |asked| {
        let layers = if asked.target.contains("/team/large/") { json!([layer]) } else { json!([]) };
        let manifest = json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers }).to_string();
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

#[tokio::test]
async fn kinds_and_sorting_cover_more_rows_than_the_default_limit() {
    let Some(browser) = Browser::start().await else { return };
    let registry = registry();
    let routes = ["docker", "huggingface"].map(|kind| {
        let preset = straightway_mirrors::named(kind).expect("a preset");
        let origin = format!("http://{}", registry.address).parse().expect("an origin");
        RouteSettings::for_mirror(preset, vec![origin]).expect("a route")
    });
    let node = TestNode::start_more(|_, more| more.routes = routes.into()).await;
    let accept = format!("Accept: {MANIFEST}\r\n");
    for name in (0..1000).map(|n| format!("app{n:03}")).chain(["large".to_owned()]) {
        assert_eq!(node.get(&format!("v2/team/{name}/manifests/1"), &accept).await.status, 200);
    }
    browser.open(&format!("http://{}/#/artifacts?kind=huggingface", node.admin())).await;
    browser.see("#artifacts-said", "Nothing of this kind").await;
    browser.click("#artifacts-kinds button", "docker (1,001)").await;
    browser.see("#artifacts tr:first-child a", "team/app000").await;
    browser.click("#artifacts-more", "").await;
    browser.see("#artifacts-said", "first 125 of 1,001").await;

    // The largest image is the last one by name.
    browser.run("const sort = document.getElementById('artifacts-sort'); sort.value = 'size'; sort.dispatchEvent(new Event('change'))").await;
    browser.see("#artifacts tr:first-child a", "team/large").await;
    browser.looks_right().await;

    // The kind and the order outlast a search and a look at one version.
    browser.submit(&[("artifacts-text", "large")]).await;
    browser.see("#artifacts-kinds [aria-pressed=true]", "docker (1)").await;
    browser.click("#artifacts a", "team/large").await;
    browser.click("#artifact-back", "").await;
    browser.is_at("#/artifacts?kind=docker&sort=size&search=large").await;
    browser.close().await;
    node.stop().await;
}

#[tokio::test]
async fn an_offline_node_says_so_shows_its_disks_and_offers_no_fetch() {
    let Some(browser) = Browser::start().await else { return };
    let (registry, dir) = (registry(), tempfile::tempdir().expect("a folder"));
    let mirror = format!("docker=http://{}", registry.address);
    let [first, second] = ["first", "<img src=x>"].map(|name| dir.path().join(name));
    let second = second.to_str().expect("text");
    let start = |mode: &str| {
        Node::start(&first, &["--cache", second, "--size", "32MiB", "--mirror", &mirror, mode])
    };
    let mut online = start("--offline=no");
    browser.open(&format!("http://{}/#/artifacts", online.admin)).await;
    browser.see("#state", "Healthy").await;
    assert!(!browser.shows("#mode, #offline", "").await);
    browser.submit(&[("warm-names", "docker:team/app:3")]).await;
    browser.see("#jobs .badge", "done").await;
    // The registry does not have the layer of this image.
    browser.submit(&[("warm-names", "docker:team/large:1")]).await;
    browser.see("#jobs .badge", "failed").await;
    browser.see("#artifacts [aria-label*=large]", "Warm").await;
    browser.open("about:blank").await;
    online.child.terminate();

    let offline = start("--offline=yes");
    browser.open(&format!("http://{}/", offline.admin)).await;
    browser.see("#offline", "straightway import").await;
    browser.see("#disks td", "<img src=x>").await;
    browser.wait("document.querySelectorAll('#disks .badge[data-state=ok]').length === 2").await;
    browser.looks_right().await;

    browser.click("header a", "Models").await;
    browser.see("#mode", "Offline").await;
    browser.see("#artifacts [aria-label*=large]", "Remove").await;
    assert!(!browser.shows("button", "Warm").await);
    assert!(!browser.shows("#artifacts [aria-label*=large]", "Keep").await);
    browser.click("#artifacts button", "Keep").await;
    browser.click("#act button", "Keep").await;
    browser.see("#artifacts .badge", "kept forever").await;
    browser.close().await;
}
