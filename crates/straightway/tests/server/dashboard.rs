//! The dashboard in a real browser. This file has a node without routes: numbers move under load, a purge from the page removes the
//! object, and the loss of the node is shown and recovered from.
mod artifacts;
mod browser;
mod cluster;
mod feed;
mod routes;
mod team;

use bytes::Bytes;
use straightway::config::settings::Secret;
use straightway::node::Node;

use self::browser::Browser;
use crate::support::{Addresses, TestNode};

const LISTENS: &str = "document.body.dataset.feed === 'open'";
const HAS_TIP: &str = "/requests[0-9]/.test(document.querySelector('#chart-requests .tip:not([hidden])')?.textContent)";

#[tokio::test]
async fn a_person_sees_what_happens_and_can_act() {
    let Some(browser) = Browser::start().await else { return };
    let addresses = Addresses::hold();
    let node = TestNode::start_with(|settings| addresses.give(settings)).await;
    browser.open(&format!("http://{}/", node.admin())).await;
    browser.see("#state[data-state=ok]", "Healthy").await;
    browser
        .see("#first-how", &format!("curl -T notes.txt http://{}/notes.txt", node.address()))
        .await;
    assert!(!browser.shows("#tab-cluster, #routes, #access", "").await);
    node.put("kept/1", &vec![7; 100_000]).await;
    node.put("gone/1", b"x").await;
    browser.wait("document.getElementById('objects').textContent === '2'").await;

    // Numbers move while requests are made.
    let requests = async {
        loop {
            for _ in 0..20 {
                node.get("kept/1", "").await;
            }
            node.get("missing", "").await;
        }
    };
    let seen = async {
        browser
            .wait("Number(document.getElementById('requests').textContent.replaceAll(',', '')) > 0")
            .await;
        browser.wait("/[1-9]/.test(document.getElementById('served').textContent)").await;
        browser.see("#hit_ratio", "%").await;
        browser.see("#hottest a", "/kept/1").await;
        browser.point_at("#chart-requests .u-over").await;
        browser.wait(HAS_TIP).await;
    };
    tokio::select! { () = requests => {}, () = seen => {} }

    // A page that is opened again has the same charts.
    browser.press("refresh").await;
    browser.point_at("#chart-requests .u-over").await;
    browser.wait(HAS_TIP).await;
    browser.looks_right().await;
    browser.wait(LISTENS).await;

    // A purge from the page.
    browser.click("header a", "Objects").await;
    browser.submit(&[("purge-scope", "prefix"), ("purge-value", "gone/")]).await;
    browser.click("#confirm button", "Purge").await;
    browser.wait("document.getElementById('notice').textContent === '1 purged'").await;
    assert_eq!(node.get("gone/1", "").await.status, 404);

    use_the_internals(&browser, &node).await;

    // The node goes away, which is shown; it comes back, and so do the numbers.
    let (running, dir) = node.into_node();
    running.stop().await.expect("stopped");
    browser.see("#state[data-state=lost]", "No answer").await;
    browser.wait("getComputedStyle(document.getElementById('tiles')).opacity < 1").await;
    let mut settings = crate::support::settings(&dir);
    addresses.give(&mut settings);
    let again = Node::start(settings).await.expect("started again");
    browser.see("#state[data-state=ok]", "Healthy").await;
    browser.wait("getComputedStyle(document.getElementById('tiles')).opacity === '1'").await;
    browser.wait(LISTENS).await;
    again.state().cache().store("back/1", Bytes::from_static(b"x")).await.expect("stored");
    browser.see("#events code", "back/1").await;
    browser.close().await;
    again.stop().await.expect("stopped");
}

async fn use_the_internals(browser: &Browser, node: &TestNode) {
    browser.click("header a", "Internals").await;
    browser.is_at("#/internals").await;
    browser.wait("document.querySelectorAll('#pools tbody tr').length >= 2").await;
    browser.see("#memory-used", "page cache").await;
    browser.see("#ways-legend", "sendfile").await;
    // The log also has the events from before it was shown.
    browser.see("#events .purged code", "gone/*").await;

    // Newly stored objects are listed, unless the filter excludes them.
    node.put("live/1", b"x").await;
    browser.see("#events .stored code", "live/1").await;
    browser.run("document.getElementById('filter').value = 'other/'").await;
    node.put("live/2", b"x").await;
    node.put("other/1", b"x").await;
    browser.see("#events code", "other/1").await;
    assert!(!browser.shows("#events code", "live/2").await);
    browser.run("document.getElementById('filter').value = ''").await;

    browser.wait("document.getElementById('mmap_threshold').value").await;
    browser.submit(&[("mmap_threshold", "131072")]).await;
    browser.see("#config-said", "in force").await;
    assert_eq!(
        node.admin_client().await.get("api/config", "").await.json()["mmap_threshold"],
        131_072
    );
    browser.looks_right().await;
}

#[tokio::test]
async fn a_page_asks_for_the_token_and_shows_keys_as_text() {
    let Some(browser) = Browser::start().await else { return };
    let node = TestNode::start_with(|settings| settings.token = Some(Secret::new("s3cret"))).await;
    let cache = node.node().state().cache();
    let stores = (0..60)
        .map(|n| async move { cache.store(&format!("many/{n}"), Bytes::from_static(b"x")).await });
    futures_util::future::try_join_all(stores).await.expect("stored");
    let page = format!("http://{}/", node.admin());
    browser.open(&format!("{page}#/objects?prefix=many/")).await;
    browser.see("#access", "needs a token").await;

    // Reading needs no token. The pages have each object once.
    let keys = "[...document.querySelectorAll('#list a')].map((a) => a.textContent)";
    browser.wait(&format!("(window.first = {keys}).length === 50")).await;
    browser.click("#pages a", "Next page").await;
    browser
        .wait(&format!("{keys}.length === 10 && new Set([...first, ...{keys}]).size === 60"))
        .await;

    browser.click("#purge-prefix", "").await;
    browser.click("#confirm button", "Purge").await;
    browser.see("#confirm-said", "token").await;
    browser.click("#confirm button", "Cancel").await;
    assert_eq!(node.get("many/0", "").await.status, 200);
    browser.submit(&[("token", "wrong")]).await;
    browser.see("#access", "does not accept").await;
    browser.submit(&[("token", "s3cret")]).await;
    browser.wait(LISTENS).await;
    assert!(!browser.shows("#access", "").await);

    // Keys are shown as text, even if they look like HTML.
    let key = "<img src=x onerror=document.title=1>/<img src=y>";
    cache.store(key, Bytes::from_static(b"x")).await.expect("stored");
    let is_text = async |selector| {
        browser.see(selector, "<img src=").await;
        assert_eq!(browser.run("return document.images.length").await, 0, "{selector}");
    };
    browser.click("header a", "Internals").await;
    is_text("#events code").await;
    browser.click("header a", "Objects").await;
    browser.click("#folders a", "<img").await;
    is_text("#crumbs").await;
    browser.click("#list a", "<img").await;
    is_text("#explained-facts").await;
    browser.click("#explained-purge", "").await;
    is_text("#confirm-names").await;
    browser.click("#confirm button", "Purge").await;
    browser.see("#explained-h", "miss").await;
    browser.close().await;
    node.stop().await;
}
