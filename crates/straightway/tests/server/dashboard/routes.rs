//! The dashboard of a node in front of origins.
use std::net::SocketAddr;

use serde_json::json;
use straightway::config::settings::RouteSettings;
use straightway_testing::origin::{Origin, Reply};
use straightway_testing::skips_long_test;

use super::browser::Browser;
use crate::support::{Addresses, TestNode, within};

/// An origin whose responses are for the cache, except for `/broken` and `/private`.
fn origin() -> Origin {
    Origin::answering(|asked| {
        let status = if asked.target == "/broken" { 500 } else { 200 };
        let rule = if asked.target == "/private" { "private" } else { "max-age=600" };
        let reply = Reply::ok("body").with_status(status).with(format!("cache-control: {rule}"));
        reply.with("etag: \"1\"")
    })
}

async fn in_front_of(origins: &[(&str, SocketAddr)]) -> TestNode {
    let routes = origins.iter().map(|(path, origin)| {
        let mut route = RouteSettings::new(vec![format!("http://{origin}").parse().unwrap()]);
        (*path).clone_into(&mut route.path);
        route
    });
    TestNode::start_more(|_, more| more.routes = routes.collect()).await
}

#[tokio::test]
async fn an_operator_sees_what_the_origins_are_spared_and_which_one_fails() {
    if skips_long_test() {
        return;
    }
    let Some(browser) = Browser::start().await else { return };
    let server = origin();
    let origin = server.address;
    // No server listens there.
    let dead = Addresses::hold();
    let node = in_front_of(&[("/dead/", dead.data), ("", origin)]).await;
    browser.open(&format!("http://{}/", node.admin())).await;
    browser.see("#first-how", &format!("curl -sD - -o /dev/null http://{}/", node.address())).await;
    browser.see("#state[data-state=ok]", "Healthy").await;

    assert_eq!(node.get("broken", "").await.status, 500);
    for _ in 0..4 {
        assert_eq!(node.get("a", "").await.status, 200);
    }
    node.settled().await;
    browser.press("refresh").await;
    // Two of five requests went to the origin.
    browser.see("#hit_ratio", "60 %").await;
    browser.see("#spared-more", "3 requests").await;
    assert!(!browser.shows("#first", "").await);
    let first_row = "return [...document.querySelector('#routes tbody tr').cells].map((cell) => cell.textContent)";
    browser
        .wait("/^[1-9].*B$/.test(document.querySelector('#routes td:nth-child(4)').textContent)")
        .await;
    let cells = browser.run(first_row).await;
    let cells = cells.as_array().unwrap();
    assert_eq!(cells[..3], ["/", "5", "60 %"]);
    assert_eq!(cells[4..7], [format!("http://{origin}").as_str(), "2", "50 %"]);
    browser.see("#reasons td", "not-yet-stored first request").await;

    assert_eq!(node.get("a", "straightway-warm: ?1\r\n").await.status, 200);
    node.settled().await;
    browser.press("refresh").await;
    browser.see("#hit_ratio-more", "of 6 requests").await;
    browser.see("#spared-more", "3 requests").await;

    // The route with the dead origin has the fewest requests, and is first nevertheless.
    assert_eq!(node.get("dead/x", "").await.status, 502);
    browser.see("#state[data-state=failing]", "Failing").await;
    browser.see("#verdict li", &dead.data.to_string()).await;
    browser.see("#routes tbody tr:first-child", "no answer").await;
    let failing = format!("http://{}failing", dead.data);
    browser.see("#routes tbody tr:first-child", &failing).await;
    let row = json!(["/dead/", "1", "0 %", "0 B", failing, "1", "100 %", "no answer", "–"]);
    assert_eq!(browser.run(first_row).await, row);

    browser.wait("document.querySelectorAll('#charts canvas').length === 6").await;
    browser.find_in_chart("chart-hits", "of bytes[1-9]").await;
    browser.find_in_chart("chart-errors", "of origins[1-9]").await;
    browser.looks_right().await;

    browser.click("#ranges button", "15 min").await;
    browser.click("#hottest-by button", "Requests").await;
    browser.is_at("#/overview?range=900&by=requests").await;
    browser.see("#hit_ratio-more", "in 15 min").await;
    browser.click("#hottest tbody tr:first-child a", "/a").await;
    browser.is_at("#/explain?url=/a").await;
    browser.see("#explained-h", "hit").await;
    browser.close().await;
    node.stop().await;
}

#[tokio::test]
async fn an_operator_finds_explains_purges_and_watches() {
    let Some(browser) = Browser::start().await else { return };
    let server = origin();
    let origin = server.address;
    let node = in_front_of(&[("", origin)]).await;
    let long = format!("pool/{}", "0123456789".repeat(30));
    for path in ["pool/a", "pool/b?sig=s3cret", "pool/deep/c", &long, "other", "private"] {
        assert_eq!(node.get(path, "").await.status, 200);
    }
    within(async {
        let mut admin = node.admin_client().await;
        while admin.get("api/objects", "").await.json()["objects"].as_array().unwrap().len() < 5 {}
    })
    .await;
    let page = format!("http://{}/", node.admin());
    browser.open(&format!("{page}#/objects")).await;
    browse(&browser, origin).await;
    purge(&browser, &node, &server).await;

    browser.open(&format!("{page}#/explain")).await;
    browser.submit(&[("explain-headers", "Cookie: id=s3cret"), ("explain-url", "/private")]).await;
    browser.is_at("#/explain?url=/private").await;
    browser.see("#explained-summary", "one user").await;
    browser.see("#explained-facts", &format!("http://{origin}/private")).await;
    browser.looks_right().await;
    browser.submit(&[("explain-url", "/private?sig=s3cret")]).await;
    browser.is_at("#/explain?url=/private%3Fsig%3D%E2%80%A6").await;
    browser.submit(&[("explain-headers", "no colon")]).await;
    browser.see("#explain-said", "header is not valid").await;

    watch(&browser, &node).await;
    browser.close().await;
    node.stop().await;
}

/// Each step has a URL, and none shows a signature.
async fn browse(browser: &Browser, origin: SocketAddr) {
    browser.see("#folders-sum", "5 objects").await;
    browser.submit(&[("search-text", "/pool/")]).await;
    let pool = format!("#/objects?prefix=http://{origin}/pool/");
    browser.is_at(&pool).await;
    browser.see("#folders-sum", "4 objects").await;
    browser.see("#list a", "b?sig=…").await;
    assert!(!browser.shows("#list a", "other").await);
    browser.looks_right().await;
    let leaks = "return (location.href + document.body.outerHTML).includes('s3cret')";
    assert_eq!(browser.run(leaks).await, false);

    browser.click("#folders a", "deep/").await;
    browser.is_at(&format!("{pool}deep/")).await;
    browser.see("#folders-sum", "1 object,").await;
    browser.press("back").await;
    browser.see("#folders-sum", "4 objects").await;
    browser.press("forward").await;
    browser.press("refresh").await;
    browser.see("#folders-sum", "1 object,").await;
    browser.click("#crumbs a", "pool/").await;

    // Only the whole key is a hit.
    browser.click("#list a", "b?sig=…").await;
    browser.press("refresh").await;
    browser.see("#explained-h", "hit").await;
    assert_eq!(browser.run(leaks).await, false);
    browser.press("back").await;
    browser.is_at(&pool).await;
}

/// Begins in the folder `pool/`.
async fn purge(browser: &Browser, node: &TestNode, origin: &Origin) {
    let revalidations = || origin.count(|asked| asked.field("if-none-match").is_some());
    let is_hit =
        async |path| node.get(path, "").await.header("cache-status").unwrap().contains("hit");
    browser.click("#list button[aria-label='Purge a']", "").await;
    browser.see("#confirm-names", "/pool/a").await;
    browser.click("#confirm button", "Cancel").await;
    assert!(is_hit("pool/a").await);

    browser.click("#list button[aria-label='Purge a']", "").await;
    browser.click("#confirm label", "Mark as stale").await;
    browser.click("#confirm button", "Purge").await;
    browser.see("#notice", "1 marked as stale").await;
    assert!(!is_hit("pool/a").await);
    assert_eq!(revalidations(), 1);

    browser.click("#list button[aria-label^='Purge b?']", "").await;
    browser.click("#confirm button", "Purge").await;
    browser.see("#notice", "1 purged").await;
    assert!(is_hit("pool/deep/c").await);

    browser.click("#purge-prefix", "").await;
    browser.click("#confirm button", "Purge").await;
    browser.see("#list-said", "No key begins with this").await;
    assert!(!is_hit("pool/deep/c").await);
    assert!(is_hit("other").await);
    assert_eq!(revalidations(), 1);
}

async fn watch(browser: &Browser, node: &TestNode) {
    let watchers = async |wanted: u64| {
        let mut admin = node.admin_client().await;
        within(async {
            while admin.get("api/stats", "").await.json()["feed"]["request_watchers"] != wanted {}
        })
        .await;
    };
    watchers(0).await;
    browser.click("header a", "Requests").await;
    browser
        .submit(&[("live-prefix", "/p"), ("live-status", "2xx, 404"), ("live-result", "bypass")])
        .await;
    browser.is_at("#/requests?prefix=/p&status=2xx%2C404&result=bypass").await;
    browser.press("refresh").await;
    browser.see("#live-said", "Live").await;
    for path in ["other", "pool/new", "private"] {
        node.get(path, "").await;
    }
    browser.see("#live tbody tr", "GET /private").await;
    assert_eq!(browser.run("return document.querySelectorAll('#live tbody tr').length").await, 1);
    browser.looks_right().await;

    // The node has a watcher only while the requests can be seen.
    for (button, wanted) in [("Pause", 0), ("Resume", 1)] {
        browser.click("#live-pause", button).await;
        watchers(wanted).await;
    }
    for (is_hidden, wanted) in [(true, 0), (false, 1)] {
        let script = format!(
            "Object.defineProperty(document, 'hidden', {{ value: {is_hidden}, configurable: true }}); \
             document.dispatchEvent(new Event('visibilitychange'))"
        );
        browser.run(&script).await;
        watchers(wanted).await;
    }
    browser.click("#live a", "/private").await;
    browser.see("#explained-summary", "one user").await;
    watchers(0).await;
    browser.press("back").await;
    browser.submit(&[("live-status", "teapot")]).await;
    browser.see("#live-said[data-state=failing]", "5xx").await;
}
