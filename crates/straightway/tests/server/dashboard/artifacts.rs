//! The dashboard of a mirror.
use std::fs;
use std::process::Command;

use serde_json::json;
use sha2::{Digest, Sha256};
use straightway::config::settings::RouteSettings;
use straightway_testing::origin::{Origin, Reply};
use straightway_testing::{Node, skips_long_test};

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
        // The images have no signatures.
        if asked.target.contains("/manifests/sha256-") {
            return Reply::status(404);
        }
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
    let preset = straightway_mirrors::find_preset("docker").expect("a preset");
    let origin = format!("http://{}", registry.address).parse().expect("an origin");
    let route = RouteSettings::for_mirror(preset, vec![origin]).expect("a route");
    let node = TestNode::start_more(|_, more| more.routes = vec![route]).await;
    browser.open(&format!("http://{}/", node.admin())).await;
    browser.see("#begin code", &node.address().to_string()).await;
    browser.submit(&[("warm-names", "docker:team/app:3")]).await;
    browser.see("#jobs .badge", "done").await;
    browser.open(&format!("http://{}/#/objects?prefix=/v2/team/app/blobs/", node.admin())).await;
    browser.see("#list td", "2 B").await;
    assert!(!browser.shows("#list a", "#name").await);

    browser.click("header a", "Catalogue").await;
    browser.submit(&[("artifacts-text", "other")]).await;
    browser.see("#artifacts-said", "No stored name").await;
    browser.submit(&[("artifacts-text", "m/ap")]).await;
    browser.click("#artifacts a", "team/app").await;
    browser.see("#artifact-pull", &format!("docker pull {}/team/app:3", node.address())).await;
    browser.see("#artifact-files td", &digest("{}")).await;
    browser.click("#artifact-actions button", "Keep").await;
    browser.click("#act button", "Keep").await;
    browser.wait("document.querySelectorAll('#jobs .badge[data-state=ok]').length === 2").await;
    browser.wait("!document.getElementById('act').open").await;
    browser.see("#artifact-holds", "forever").await;
    browser.see("#artifact-history b", "kept").await;
    browser.looks_right().await;

    // Both dialogs name what is kept, and their previews change nothing.
    browser.click("#artifact-actions button", "Remove").await;
    browser.see("#act-kept li", "docker:team/app").await;
    browser.click("#act button", "Cancel").await;
    browser.click("header a", "Objects").await;
    browser.click("#purge-prefix", "Purge all").await;
    browser.see("#confirm-kept li", "docker:team/app").await;
    // As if the dialog had opened before the keep.
    browser.run("document.getElementById('confirm-kept').replaceChildren()").await;
    browser.click("#confirm button", "Purge").await;
    browser.see("#confirm-said", "have changed").await;
    browser.see("#confirm-kept li", "docker:team/app").await;
    browser.click("#confirm button", "Cancel").await;

    browser.open(&format!("http://{}/#/artifacts?name=docker:team/app:3", node.admin())).await;
    browser.click("#artifact-actions button", "Stop keeping").await;
    browser.click("#act button", "Stop keeping").await;
    browser.wait("!document.getElementById('act').open").await;
    browser.see("#artifact-facts dd", "not kept").await;
    browser.click("#artifact-actions button", "Remove").await;
    browser.click("#act button", "Remove").await;
    browser.see("#artifact-said", "Nothing of this is stored").await;
    browser.see("#artifact-history b", "removed").await;
    browser.close().await;
    node.stop().await;
}

#[tokio::test]
async fn kinds_and_sorting_cover_more_rows_than_the_default_limit() {
    if skips_long_test() {
        return;
    }
    let Some(browser) = Browser::start().await else { return };
    let registry = registry();
    let routes = ["docker", "huggingface"].map(|kind| {
        let preset = straightway_mirrors::find_preset(kind).expect("a preset");
        let origin = format!("http://{}", registry.address).parse().expect("an origin");
        RouteSettings::for_mirror(preset, vec![origin]).expect("a route")
    });
    let node = TestNode::start_more(|_, more| more.routes = routes.into()).await;
    let accept = format!("Accept: {MANIFEST}\r\n");
    for name in (0..1000).map(|n| format!("app{n:03}")).chain(["large".to_owned()]) {
        assert_eq!(node.get(&format!("v2/team/{name}/manifests/1"), &accept).await.status, 200);
    }
    assert_eq!(node.get(&format!("v2/team/large/blobs/{}", digest("{}")), "").await.status, 200);
    browser.open(&format!("http://{}/#/artifacts?kind=huggingface", node.admin())).await;
    browser.see("#artifacts-said", "Nothing of this kind").await;
    browser.click("#artifacts-kinds button", "docker (1,001)").await;
    browser.see("#artifacts tr:first-child a", "team/app000").await;
    browser.click("#artifacts-pages a", "Next").await;
    browser.see("#artifacts-pages", "26 to 50 of 1,001").await;
    browser.see("#artifacts tr:first-child a", "team/app025").await;

    // The only image with a stored file is the last one by name.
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
    if skips_long_test() {
        return;
    }
    let Some(browser) = Browser::start().await else { return };
    let registry = registry();
    let dir = tempfile::tempdir().expect("a folder");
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
    browser.click("#artifacts a", "team/large").await;
    browser.see("#artifact-actions button", "Warm").await;
    browser.open("about:blank").await;
    online.child.terminate();

    let offline = start("--offline=yes");
    browser.open(&format!("http://{}/#/overview", offline.admin)).await;
    browser.see("#mirrors code", &offline.data.to_string()).await;
    browser.see("#fullness", "% full").await;
    browser.see("#offline", "straightway import").await;
    browser.see("#disks td", "<img src=x>").await;
    browser.wait("document.querySelectorAll('#disks .badge[data-state=ok]').length === 2").await;
    browser.looks_right().await;

    browser.click("header a", "Catalogue").await;
    browser.see("#mode", "Offline").await;
    browser.see("#artifacts a", "team/large").await;
    assert!(!browser.shows("button", "Warm").await);
    browser.click("#artifacts a", "team/large").await;
    browser.see("#artifact-actions button", "Remove").await;
    assert!(!browser.shows("button", "Warm").await);
    assert!(!browser.shows("button", "Keep").await);
    browser.click("#artifact-back", "").await;
    browser.click("#artifacts a", "team/app").await;
    browser.click("#artifact-actions button", "Keep").await;
    browser.click("#act button", "Keep").await;
    browser.see("#artifact-versions .badge", "kept forever").await;
    browser.close().await;
}

#[tokio::test]
async fn a_visitor_without_a_token_reads_the_page_of_a_model() {
    let Some(browser) = Browser::start().await else { return };
    let hub = Origin::answering(|_| Reply::status(404));
    let dir = tempfile::tempdir().expect("a folder");
    let [cache, token, model] = ["cache", "token", "model"].map(|name| dir.path().join(name));
    fs::write(&token, "s3cret").expect("written");
    fs::create_dir(&model).expect("a folder");
    let token = token.to_str().expect("text");
    let mirror = format!("huggingface={}", hub.url());
    let node =
        Node::start(&cache, &["--size", "32MiB", "--mirror", &mirror, "--token-file", token]);
    let page = format!("http://{}", node.admin);
    for license in ["mit", "<img src=x>"] {
        let card = format!("---\nlicense: {license}\npipeline_tag: fill-mask\n---\n");
        fs::write(model.join("README.md"), card).expect("written");
        let mut import = Command::new(Node::command(&cache, &[]).get_program());
        import.args(["--url", &format!("http://{}", node.data), "--admin-url", &page, "import"]);
        import.arg(&model).args([
            "--as",
            "huggingface:org/m",
            "--keep",
            "forever",
            "--token-file",
            token,
        ]);
        let output = import.output().expect("run");
        assert!(output.status.success(), "{output:?}");
    }
    browser.open(&page).await;
    browser.see("#artifacts-sum", "1 name, 2 versions").await;
    browser.see("#token-enter", "").await;
    browser.resize(390).await;
    browser.wait("document.querySelector('#artifacts a').getBoundingClientRect().top - document.getElementById('verdict').offsetHeight < 300").await;

    browser.click("#artifacts a", "org/m").await;
    browser.see("#artifact-pull", &format!("{}/huggingface hf download org/m", node.data)).await;
    browser.see("#artifact-card dd", "fill-mask").await;
    browser.see("#artifact-card dd", "<img src=x>").await;
    assert_eq!(browser.run("return document.images.length").await, 0);
    browser.see("#artifact-history b", "imported").await;
    browser.looks_right().await;
    browser.click("#artifact-versions a:not([aria-current])", "").await;
    browser.see("#artifact-card dd", "mit").await;

    browser.click("header a", "Overview").await;
    browser.see("#fullness", "% full").await;
    assert!(!browser.shows("#hottest-h", "").await);
    browser.click("header a", "Requests").await;
    browser
        .wait("document.getElementById('live-said').textContent.includes('needs a token')")
        .await;
    assert!(!browser.shows("main", "Bearer").await);
    check_pull_commands(&browser).await;
    browser.close().await;
}

async fn check_pull_commands(browser: &Browser) {
    for (name, expected) in [
        (
            "huggingface:datasets/a/b@1",
            "HF_ENDPOINT=http://n/m hf download a/b --repo-type dataset --revision 1",
        ),
        ("docker:r.example:5/a@sha256:1", "docker pull n/r.example:5/a@sha256:1"),
        ("pypi:a@1!2", "pip install --index-url http://n/m/simple/ --trusted-host n 'a==1!2'"),
        ("npm:@a/b@1'$(c)", r"npm install --registry http://n/m/ '@a/b@1'\''$(c)'"),
        ("go:g.example/a@v1", "GOPROXY=http://n/m go mod download g.example/a@v1"),
        ("conda:c/a@1", "conda install --override-channels -c http://n/m/c a==1"),
        ("crates:a@1", "curl -fgL -o a.crate http://n/m/download"),
        ("npm:--global@1", ""),
        (r"npm:a@1\';c", ""),
    ] {
        let files = json!([{ "name": "a.crate", "path": "/m/download" }]);
        let row = json!({ "name": name, "versioned_name": name, "revision": "1", "pointers": [], "files": files });
        let script = format!(
            "return import(location.origin + '/pull.js').then((pull) => pull.pullCommand({row}, {{ url: 'http://n/m', path: '/m/' }}) ?? '')"
        );
        assert_eq!(browser.run(&script).await, expected);
    }
    // An address in the command would override the one with the token.
    for (name, expected) in [
        ("pypi:a@1", "LOGIN pip install a==1"),
        ("go:g.example/a@v1", "LOGIN go mod download g.example/a@v1"),
        ("conda:c/a@1", "LOGIN conda install --override-channels -c c a==1"),
    ] {
        let row = json!({ "name": name, "versioned_name": name, "revision": "1", "pointers": [] });
        let script = format!(
            "return import(location.origin + '/pull.js').then((pull) => pull.pullCommand({row}, {{ url: 'http://n/m', login: 'LOGIN' }}))"
        );
        assert_eq!(browser.run(&script).await, expected);
    }
}
