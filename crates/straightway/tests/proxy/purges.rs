//! Responses of an origin are listed and purged by its URL.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::io::{BufRead as _, Write as _};
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use crate::origins::{Front, Origin, PATIENCE, Reply};
use crate::process::Client;
use crate::support::pattern;

const FRESH: &str = "cache-control: max-age=3600";

/// An origin whose responses vary by `X-Variant`, and a node that has stored two variants of each target.
fn filled(targets: &[&str]) -> (Origin, Front) {
    let origin = Origin::start();
    origin.otherwise(|asked| {
        let variant = asked.field("x-variant").unwrap().to_owned();
        Reply::ok(variant).with(FRESH).with("vary: x-variant").with("cache-tag: all, some")
    });
    let node = Front::start(&origin);
    for target in targets {
        for variant in ["x-variant: 1", "x-variant: 2"] {
            node.get(target, &[variant]);
            node.hit(target, &[variant]);
        }
    }
    assert_eq!(origin.lines().len(), 2 * targets.len());
    (origin, node)
}

/// How often the origin is asked when all variants of these targets are fetched again.
fn asked_again(origin: &Origin, node: &Front, targets: &[&str]) -> usize {
    let before = origin.lines().len();
    for target in targets {
        for variant in ["1", "2"] {
            assert_eq!(
                node.get(target, &[&format!("x-variant: {variant}")]).body,
                variant.as_bytes()
            );
        }
    }
    origin.lines().len() - before
}

pub(crate) fn purge(node: &Front, what: &serde_json::Value) -> u16 {
    let mut admin = Client::connect(node.node().ready().admin).unwrap();
    let body = what.to_string();
    admin.request("POST", "/api/purge", &[], Some(body.as_bytes())).unwrap().status
}

#[test]
fn purge_removes_all_variants_of_its_target() {
    let (origin, node) = filled(&["/a?b", "/a%3Fb"]);
    let purged = node.request("PURGE", "/a?b", &[]);
    let document: serde_json::Value = serde_json::from_slice(&purged.body).unwrap();
    assert!(purged.status == 200 && document["purged"].as_u64() >= Some(1), "{document}");
    assert_eq!(asked_again(&origin, &node, &["/a?b"]), 2);
    assert_eq!(asked_again(&origin, &node, &["/a%3Fb"]), 0);
    assert!(origin.lines().iter().all(|line| line.starts_with("GET ")), "the node answers PURGE");
}

#[test]
fn responses_are_listed_and_purged_by_the_url_of_the_origin() {
    let (origin, node) = filled(&["/x/a?b", "/x/c", "/y"]);
    let url = |target: &str| format!("{}{target}", origin.url());
    let mut keys = node.keys();
    keys.sort_unstable();
    keys.dedup();
    assert_eq!(keys, [url("/x/a?b"), url("/x/c"), url("/y")]);

    assert_eq!(purge(&node, &serde_json::json!({ "key": url("/y") })), 200);
    assert_eq!(asked_again(&origin, &node, &["/y"]), 2);
    assert_eq!(purge(&node, &serde_json::json!({ "prefix": url("/x/") })), 200);
    assert_eq!(asked_again(&origin, &node, &["/y"]), 0);
    assert_eq!(asked_again(&origin, &node, &["/x/a?b", "/x/c"]), 4);
    assert_eq!(purge(&node, &serde_json::json!({ "tag": "some" })), 200);
    assert_eq!(asked_again(&origin, &node, &["/x/a?b", "/x/c", "/y"]), 6);
}

#[test]
fn stale_responses_are_listed_and_counted_by_purges() {
    let origin = Origin::start();
    let stale = || Reply::ok("body").with("cache-control: no-cache").with("etag: \"1\"");
    origin.answers("/plain", [stale()]);
    origin.answers("/varied", [stale().with("vary: x-variant")]);
    let node = Front::start(&origin);
    for target in ["/plain", "/varied"] {
        for by in ["key", "prefix"] {
            let url = origin.url() + target;
            node.keep(&origin, target);
            assert_eq!(node.keys(), [url.as_str()]);
            let mut admin = Client::connect(node.node().ready().admin).unwrap();
            let body = serde_json::json!({ by: url }).to_string();
            let answer = admin.request("POST", "/api/purge", &[], Some(body.as_bytes())).unwrap();
            let document: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
            assert_eq!(document["purged"], 1, "{target} by {by}");
            assert_eq!(node.keys(), Vec::<String>::new());
        }
    }
}

#[test]
fn events_name_the_url_of_a_response() {
    let (origin, node) = filled(&["/a?b"]);
    assert_eq!(node.request("PURGE", "/a?b", &[]).status, 200);
    let mut events = Client::connect(node.node().ready().admin).unwrap();
    let request = "GET /events?from=1 HTTP/1.1\r\nhost: x\r\naccept: text/event-stream\r\n\r\n";
    events.stream.get_mut().write_all(request.as_bytes()).unwrap();
    let mut kinds = Vec::new();
    for line in events.stream.lines() {
        let line = line.unwrap();
        let Some(event) = line.strip_prefix("data: ") else { continue };
        let event: serde_json::Value = serde_json::from_str(event).unwrap();
        let Some(key) = event["key"].as_str() else { continue };
        assert_eq!(key, format!("{}/a?b", origin.url()), "{event}");
        kinds.push(event["kind"].as_str().unwrap().to_owned());
        if kinds.last().unwrap() == "purged" {
            break;
        }
    }
    assert_eq!(kinds, ["stored", "stored", "purged"]);
}

#[test]
fn a_response_that_was_asked_for_before_a_purge_is_not_kept() {
    let origin = Origin::start();
    let (old, hold) = Reply::ok("old, whole").with(FRESH).held_at(3);
    origin.answers("/a", [old, Reply::ok("new").with(FRESH)]);
    let node = Front::start(&origin);
    let mut reader = node.open("GET", "/a", &[]);
    assert_eq!(reader.next(3), b"old");
    assert_eq!(node.request("PURGE", "/a", &[]).status, 200);
    assert_eq!(node.get("/a", &[]).body, b"new", "it does not join what was purged");
    hold.release();
    assert_eq!(reader.rest().unwrap(), b", whole");
    assert_eq!(node.hit("/a", &[]).body, b"new");
    assert_eq!(origin.lines().len(), 2);
}

/// The client reads so slowly that most of the body is on the device alone when all of it has arrived.
#[test]
fn a_purge_cuts_off_no_client() {
    const MIB: usize = 1 << 20;
    let body = Bytes::from(pattern(8, 40 * MIB));
    for (tag, is_kept) in [("other", true), ("own", false)] {
        let origin = Origin::start();
        let old = Reply::ok(body.clone()).with(FRESH).with("cache-tag: own");
        let (old, hold) = old.held_at(39 * MIB);
        origin.answers("/a", [old, Reply::ok("new").with(FRESH)]);
        let node = Front::start_with(&origin, |settings, _| settings.size = 256 << 20);
        let mut slow = node.open("GET", "/a", &[]);
        assert!(slow.next(1000) == body[..1000], "other bytes");
        assert_eq!(purge(&node, &serde_json::json!({ "tag": tag })), 200);
        hold.release();
        let next = if is_kept { node.hit("/a", &[]) } else { node.keep(&origin, "/a") };
        assert!(next.body == if is_kept { &body[..] } else { b"new" }, "{tag}");
        origin.wait_for("/a", |asked| asked[0].answered == Some(true));
        // The first client has not read on yet.
        assert_eq!(purge(&node, &serde_json::json!({ "all": true })), 200);
        assert!(slow.rest().is_ok_and(|rest| rest == body[1000..]), "{tag}: the client is cut off");
    }
}

/// The 304 says that the old version was right when it was asked for, which is before the purge or change.
#[test]
fn a_validation_that_began_before_a_purge_or_change_revives_nothing() {
    for method in ["PURGE", "POST"] {
        let origin = Origin::start();
        let stale = Reply::ok("old").with(FRESH).with("age: 3700").with("etag: \"1\"");
        let (unchanged, hold) = Reply::status(304).with(FRESH).with("etag: \"1\"").held();
        let gets = Mutex::new(vec![Reply::ok("new").with(FRESH), unchanged, stale]);
        origin.decides("/a", move |asked| match asked.method.as_str() {
            "GET" => gets.lock().unwrap().pop().unwrap(),
            _ => Reply::status(204),
        });
        let node = Front::start(&origin);
        node.keep(&origin, "/a");
        thread::scope(|scope| {
            let waiting = scope.spawn(|| node.get("/a", &[]));
            origin.wait_for("/a", |asked| asked.len() == 2);
            assert!(node.request(method, "/a", &[]).status < 300);
            assert_eq!(node.get("/a", &[]).body, b"new", "{method}: it joins the old validation");
            hold.release();
            assert_eq!(waiting.join().unwrap().status, 200);
        });
        assert_eq!(node.hit("/a", &[]).body, b"new", "{method}: the 304 revives the old version");
    }
}

/// Over HTTP/2, the end of a request ends all that the node does for it alone.
#[test]
fn a_change_outdates_the_response_although_its_client_leaves() {
    let origin = Origin::start();
    let (changed, hold) = Reply::status(204).held();
    let gets = Mutex::new(vec![Reply::ok("new").with(FRESH), Reply::ok("old").with(FRESH)]);
    origin.decides("/a", move |asked| match asked.method.as_str() {
        "GET" => gets.lock().unwrap().pop().unwrap(),
        _ => changed.clone(),
    });
    let node = Front::start(&origin);
    node.keep(&origin, "/a");

    let client = Runtime::new().unwrap();
    let address = node.address();
    client.spawn(async move {
        let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
        let (mut sender, connection) =
            http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        let request = Request::post("http://node.example/a").body(Full::new(Bytes::from("x")));
        sender.send_request(request.unwrap()).await
    });
    origin.wait_for("/a", |asked| asked.len() == 2);
    drop(client);
    let started = Instant::now();
    while node.node().state().http_stats().connections_open() > 0 {
        assert!(started.elapsed() < PATIENCE, "the node does not notice that the client has left");
    }
    hold.release();
    while node.get("/a", &[]).body != b"new" {
        assert!(started.elapsed() < PATIENCE, "the old response is still served");
    }
    assert_eq!(origin.asked("/a")[1].body, b"x");
}

#[test]
fn only_purge_asks_for_the_token_of_the_node() {
    let origin = Origin::start();
    origin.otherwise(|asked| Reply::ok(asked.field("authorization").unwrap_or("none").to_owned()));
    let node = Front::start_with(&origin, |settings, _| {
        settings.token = Some(straightway::config::settings::Secret::new("t0ken"));
    });
    let token = ["authorization: Bearer t0ken"];
    assert_eq!(node.request("PURGE", "/a", &[]).status, 401);
    assert_eq!(node.request("PURGE", "/a", &token).status, 200);
    for method in ["GET", "POST", "DELETE"] {
        assert_eq!(node.request(method, "/a", &[]).body, b"none", "{method}");
        assert_eq!(node.request(method, "/a", &["authorization: Bearer x"]).body, b"Bearer x");
        assert_eq!(
            node.request(method, "/a", &token).body,
            b"none",
            "{method}: a secret of the node"
        );
    }
}
