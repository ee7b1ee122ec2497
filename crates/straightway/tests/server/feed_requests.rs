//! Requests on the feed: what watchers get, and that requests and other subscribers are not affected.
use serde_json::{Value, json};
use straightway::config::settings::Secret;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::support::{TestNode, within};
use crate::websocket::Raw;

async fn feed_stats(node: &TestNode) -> Value {
    node.admin_client().await.get("api/stats", "").await.json()["feed"].take()
}

async fn until_unwatched(node: &TestNode) {
    within(async { while feed_stats(node).await["request_watchers"] != 0 {} }).await;
}

#[tokio::test]
async fn each_watcher_gets_the_requests_that_its_filter_selects() {
    let node = TestNode::start_with(|settings| settings.node_name = Some("here".into())).await;
    let mut below = Raw::json(&node, "?requests=true&prefix=/a/").await;
    let mut failed = Raw::json(&node, "?requests=true&status=404,5xx").await;
    let mut client = node.client().await;
    assert_eq!(client.put("b", "", b"no watcher wants it").await.status, 201);
    assert_eq!(client.put("a/1", "", b"body").await.status, 201);
    assert_eq!(client.get("c", "").await.status, 404);
    client.send("GET http://me:pw@t/a/1?v=1&sig=s3cret HTTP/1.1\r\nhost: t\r\n\r\n").await;
    let status = client.reply().await.status;

    let mut put = below.event().await;
    for name in ["timestamp", "bytes", "took_us"] {
        assert!(put[name].take().as_u64().unwrap() > 0, "{name}");
    }
    let expected = json!({
        "offset": 1, "kind": "request", "key": "", "node": "here", "method": "PUT", "host": "t", "target": "/a/1",
        "route": null, "status": 201, "result": null, "reason": null, "complete": true, "client": "127.0.0.1", "token": null,
        "timestamp": null, "bytes": null, "took_us": null,
    });
    assert_eq!(put, expected);
    let get = below.event().await;
    assert_eq!(get["target"], "/a/1?v=1&sig=REDACTED");
    assert_eq!((&get["host"], &get["status"]), (&json!("t"), &json!(status)));
    assert_eq!(failed.event().await["target"], "/c");

    failed.send(0x81, br#"{"subscribe": {}}"#).await;
    assert!(failed.event().await["subscribed"]["error"].is_string());
    let (below, failed, ()) = tokio::join!(
        async move { below.closed().await },
        async move { failed.closed().await },
        node.stop()
    );
    assert_eq!((below, failed), (1012, 1012));
}

#[tokio::test]
async fn a_request_is_neither_recorded_nor_published_without_a_watcher() {
    let node = TestNode::start().await;
    // Before the first watcher, and after one has left.
    for published in 0..2 {
        let mut client = node.client().await;
        assert_eq!(client.get("unwatched", "").await.status, 404);
        // A record of this upload would be published, because the upload ends while a client watches.
        let head = "PUT /begun HTTP/1.1\r\nhost: t\r\ncontent-length: 1\r\nexpect: 100-continue";
        client.send(format!("{head}\r\n\r\n")).await;
        assert_eq!(client.reply().await.status, 100);
        assert_eq!(feed_stats(&node).await["request_events"], published);
        let mut watcher = Raw::json(&node, "?requests=true&from=1").await;
        client.send("x").await;
        assert_eq!(client.reply().await.status / 100, 2);
        client.get("watched", "").await;
        for _ in 0..=published {
            assert_eq!(watcher.event().await["target"], "/watched");
        }
        drop(watcher);
        until_unwatched(&node).await;
    }
    node.stop().await;
}

#[tokio::test]
async fn a_flood_costs_a_stalled_watcher_a_counted_gap_and_other_subscribers_nothing() {
    const REQUESTS: u64 = 1500;
    let node = TestNode::start_with(|settings| {
        settings.feed.max_lag = 100;
        settings.feed.history_events = 10;
    })
    .await;
    let mut other = Raw::json(&node, "?on_lag=disconnect").await;
    let mut stalled = Raw::json(&node, "?requests=true&status=404").await;
    let mut client = node.client().await;
    client.put("before", "", b"x").await;
    let key = "f".repeat(1900);
    for _ in 0..REQUESTS {
        assert_eq!(client.get(&key, "").await.status, 404);
    }
    client.put("after", "", b"x").await;

    let mut resumed = Raw::json(&node, "?from=1").await;
    for (offset, key) in [(1, "before"), (2, "after")] {
        for event in [other.event().await, resumed.event().await] {
            assert_eq!((&event["offset"], &event["key"]), (&json!(offset), &json!(key)));
        }
    }
    let mut seen = 0;
    let mut missed = 0;
    while seen + missed < REQUESTS {
        let event = stalled.event().await;
        if event["kind"] == "gap" {
            missed += event["to"].as_u64().unwrap() - event["from"].as_u64().unwrap();
        } else {
            seen += 1;
            assert_eq!(event["offset"], seen + missed);
        }
    }
    assert!(missed > 0 && seen + missed == REQUESTS, "{seen} seen, {missed} missed");
    drop((other, stalled, resumed));
    node.stop().await;
}

#[tokio::test]
async fn server_sent_events_carry_requests_until_the_client_leaves() {
    let node = TestNode::start().await;
    let mut admin = node.admin_client().await;
    let fields = "Host: x\r\nAccept: text/event-stream\r\n";
    admin.send(format!("GET /events?requests=true&status=4xx HTTP/1.1\r\n{fields}\r\n")).await;
    let mut lines = BufReader::new(admin.stream()).lines();
    let mut line = async || within(lines.next_line()).await.unwrap().unwrap();
    assert_eq!(line().await, "HTTP/1.1 200 OK");
    node.put("stored", b"x").await;
    node.get("missing", "").await;
    while !line().await.starts_with("event: request") {}
    let event: Value = serde_json::from_str(line().await.strip_prefix("data: ").unwrap()).unwrap();
    assert_eq!((&event["target"], &event["status"]), (&json!("/missing"), &json!(404)));
    drop(admin);
    until_unwatched(&node).await;
    node.stop().await;
}

#[tokio::test]
async fn watchers_need_the_token_a_valid_query_and_json() {
    let node = TestNode::start_with(|settings| settings.token = Some(Secret::new("s3cret"))).await;
    let token = "Authorization: Bearer s3cret\r\n";
    let offer = |names: &str| format!("{token}Sec-WebSocket-Protocol: {names}\r\n");
    for (query, fields, answer) in [
        ("requests=true", String::new(), "http/1.1 401"),
        ("requests=yes", token.to_owned(), "http/1.1 400"),
        ("status=404", token.to_owned(), "http/1.1 400"),
        ("requests=true&status=4", token.to_owned(), "http/1.1 400"),
        ("requests=true&result=", token.to_owned(), "http/1.1 400"),
        ("requests=true&kind=stored", token.to_owned(), "http/1.1 400"),
        ("requests=true", offer("straightway.v1.rkyv"), "http/1.1 400"),
        ("requests=true", offer("straightway.v1.rkyv, straightway.v1.json"), "straightway.v1.json"),
    ] {
        let head = Raw::open(&node, &format!("/events?{query}"), &fields).await.head;
        assert!(head.contains(answer), "{query} {fields}: {head}");
    }
    node.stop().await;
}
