//! The page's subscriber of the feed, with sockets and timers of the test's own.
use serde_json::{Value, json};

use super::browser::Browser;
use crate::support::TestNode;

/// A page in which the feed's sockets, clock and timers are a test's own.
const FAKES: &str = r#"
const done = arguments[arguments.length - 1];
let clock = 1_000_000;
const timers = new Map();
const sockets = [];
window.setTimeout = (run, ms) => { const id = timers.size + 1; timers.set(id, { run, ms }); return id; };
window.clearTimeout = (id) => timers.delete(id);
Date.now = () => clock;
Math.random = () => 1;
window.WebSocket = class {
  constructor(url) { this.url = String(url); sockets.push(this); }
  close() {}
  say(event) { this.onmessage({ data: JSON.stringify(event) }); }
};
// The pause until the next attempt, which is then made.
const lose = () => {
  timers.clear();
  sockets.at(-1).onclose();
  const [{ run, ms }] = timers.values();
  run();
  return ms;
};
import(location.origin + "/feed.js").then(({ Feed }) => {
"#;

async fn in_a_page(browser: &Browser, script: &str) -> Value {
    let script = format!("{FAKES}{script}\n}}).catch((error) => done(String(error)));");
    browser.command("execute/async", json!({ "script": script, "args": [] })).await
}

#[tokio::test]
async fn the_feed_of_a_page_backs_off_and_receives_each_event_once() {
    let Some(browser) = Browser::start().await else { return };
    let node = TestNode::start().await;
    // A page of the node's that has no feed of its own.
    browser.open(&format!("http://{}/api", node.admin())).await;
    // A connection was good, and the node is down: the pauses grow all the same.
    let pauses = "new Feed('/events'); sockets[0].onopen(); clock += 120_000; \
                  done([lose(), lose(), lose(), lose()]);";
    assert_eq!(in_a_page(&browser, pauses).await, json!([500, 1000, 2000, 4000]));
    // A feed that filters by kind still receives statistics as a heartbeat, but does not pass them to its callback.
    let kinds = "const heard = []; \
                 new Feed('/events?kind=stored', { onEvent: (event) => heard.push(event.kind) }); \
                 const [socket] = sockets; \
                 socket.say({ kind: 'stats', offset: 5, epoch: 1 }); \
                 socket.say({ kind: 'stored', offset: 5, key: 'k' }); \
                 lose(); \
                 done([socket.url.split('?')[1], heard, sockets[1].url.split('?')[1]]);";
    assert_eq!(
        in_a_page(&browser, kinds).await,
        json!(["kind=stored&kind=stats", ["stored"], "kind=stored&kind=stats&from=6&epoch=1"])
    );
    // An urgent purge from before the node's restart must not hide the new event with the same offset.
    let restart = "const heard = []; \
                   const feed = new Feed('/events', { onEvent: ({ kind, offset }) => heard.push(kind + offset) }); \
                   const say = (event) => sockets[0].say(event); \
                   say({ kind: 'purged', offset: 9, urgent: true }); \
                   say({ kind: 'gap', offset: 8, reason: 'restarted' }); \
                   say({ kind: 'stored', offset: 8 }); \
                   say({ kind: 'stored', offset: 9 }); \
                   feed.close(); \
                   say({ kind: 'stored', offset: 10 }); \
                   done(heard);";
    assert_eq!(
        in_a_page(&browser, restart).await,
        json!(["purged9", "gap8", "stored8", "stored9"])
    );
    // The feed of requests has no heartbeat, so it may be silent, and it starts anew after a loss.
    let requests = "const heard = []; timers.clear(); \
                    new Feed('/events?requests=true', { onEvent: ({ offset }) => heard.push(offset) }); \
                    sockets[0].onopen(); \
                    sockets[0].say({ kind: 'request', offset: 7 }); \
                    const watchdogs = timers.size; \
                    lose(); \
                    sockets[1].say({ kind: 'request', offset: 0 }); \
                    done([watchdogs, sockets[1].url.split('?')[1], heard]);";
    assert_eq!(in_a_page(&browser, requests).await, json!([0, "requests=true", [7, 0]]));
    browser.close().await;
    node.stop().await;
}
