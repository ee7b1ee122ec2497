//! Headers of a PUT that belong to the object: kept with it and returned to its readers.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::time::{Duration, SystemTime};

use straightway::cache::StoreOptions;
use straightway::config::settings::{MoreSettings, ServedHost};
use straightway::node::Node;
use tokio::net::TcpStream;

use crate::support::{Client, Reply, TestNode, settings};

/// The names and values that an answer has of those that were sent.
fn kept<'a>(reply: &'a Reply, sent: &[(&str, &str)]) -> Vec<(&'a str, &'a str)> {
    let headers = reply.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    headers.filter(|(name, _)| sent.iter().any(|(sent, _)| sent == name)).collect()
}

#[tokio::test]
async fn an_object_keeps_its_headers_across_a_restart() {
    let sent = [
        ("cache-control", "private, max-age=60"),
        ("cdn-cache-control", "max-age=3600"),
        ("content-disposition", "attachment; filename=\"a.bin\""),
        ("content-encoding", "gzip"),
        ("content-language", "de, en"),
        ("expires", "Thu, 01 Jan 2026 00:00:00 GMT"),
        ("link", "</a>; rel=next"),
        ("link", "</b>; rel=prev"),
        ("x-amz-meta-owner", "me"),
        ("x-artifact-tag", "tag"),
        ("x-linked-etag", "\"4567\""),
        ("x-repo-commit", "0123"),
    ];
    let lines = sent.map(|(name, value)| format!("{name}: {value}\r\n")).concat();
    let request = format!("{lines}authorization: Bearer x\r\nx-other: no\r\n");
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(settings(&dir)).await.unwrap();
    let connect =
        async |node: &Node| Client::new(TcpStream::connect(node.ready().data[0]).await.unwrap());
    let body = "not gzip. ".repeat(100);
    assert_eq!(connect(&node).await.put("k", &request, body.as_bytes()).await.status, 201);
    assert_eq!(connect(&node).await.put("plain", "", b"body").await.status, 201);
    for _ in 0..2 {
        let mut client = connect(&node).await;
        let mut expected = sent.to_vec();
        expected.sort_unstable();
        let part = "range: bytes=0-2\r\n";
        // The coding would be taken for that of a multipart body: such a range is ignored.
        let parts = "range: bytes=0-0,500-500\r\n";
        let whole = client.get("k", "").await;
        for (reply, status, body) in [
            (&client.head("k", "").await, 200, ""),
            (&client.get("k", part).await, 206, "not"),
            (&client.get("k", parts).await, 200, &body),
            (&whole, 200, &body),
        ] {
            assert_eq!((reply.status, reply.text()), (status, body));
            let mut found = kept(reply, &sent);
            found.sort_unstable();
            assert_eq!(found, expected, "{status}");
            assert!(reply.header("authorization").is_none() && reply.header("x-other").is_none());
        }
        let tag = whole.header("etag").unwrap();
        let same = client.get("k", &format!("if-none-match: {tag}\r\n")).await;
        assert_eq!(same.status, 304);
        // A 304 repeats the lifetime, which may have changed. The client already has the other headers (RFC 9110 §15.4.5).
        assert_eq!(kept(&same, &sent).len(), 3, "{same:?}");

        let plain = client.get("plain", "").await;
        assert_eq!(kept(&plain, &sent), []);
        node.stop().await.unwrap();
        node = Node::start(settings(&dir)).await.unwrap();
    }
    node.stop().await.unwrap();
}

#[tokio::test]
async fn an_object_that_clients_must_revalidate_does_not_expire() {
    let node = TestNode::start().await;
    for (value, lives) in [
        ("max-age=0, must-revalidate", false),
        ("no-cache, no-store, must-revalidate", false),
        ("public, max-age=31536000, immutable", true),
    ] {
        let headers = format!("cache-control: {value}\r\n");
        node.client().await.put("latest", &headers, value.as_bytes()).await;
        let reply = node.get("latest", "").await;
        assert_eq!((reply.text(), reply.header("cache-control")), (value, Some(value)));
        let meta = node.node().state().cache().stat("latest").await.unwrap().unwrap();
        assert_eq!(meta.expires_ms.is_some(), lives, "{value}");
    }
    let targeted = "cdn-cache-control: max-age=600\r\ncache-control: no-cache\r\n";
    node.client().await.put("latest", targeted, b"").await;
    let meta = node.node().state().cache().stat("latest").await.unwrap().unwrap();
    assert_eq!(meta.expires_ms, Some(meta.stored_ms + 600_000));
    assert_eq!(node.get("latest", "").await.header("cache-control"), Some("no-cache"));
    node.stop().await;
}

#[tokio::test]
async fn settings_add_names_of_headers_and_of_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let mut more = MoreSettings::default();
    more.keep_headers.add("X-Build").unwrap();
    more.hosts.push(ServedHost::new("cache.example").unwrap());
    let node = Node::start_with(settings(&dir), more).await.unwrap();
    let mut client = Client::new(TcpStream::connect(node.ready().data[0]).await.unwrap());
    client.put("k", "x-build: 7\r\nx-other: 8\r\n", b"body").await;
    client.send("GET http://Cache.Example/k HTTP/1.1\r\nhost: t\r\n\r\n").await;
    let reply = client.reply().await;
    assert_eq!((reply.header("x-build"), reply.header("x-other")), (Some("7"), None));
    node.stop().await.unwrap();
}

/// Stores an object whose `Last-Modified` is `seconds` from now.
async fn changed(node: &TestNode, key: &str, seconds: i64) {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
    let time = now.as_secs().checked_add_signed(seconds).unwrap();
    let options =
        StoreOptions { last_modified_ms: Some(time * 1000 + 500), ..StoreOptions::default() };
    let body = bytes::Bytes::from_static(b"0123456789");
    node.node().state().cache().store_with(key, body, options).await.unwrap();
}

#[tokio::test]
async fn a_download_is_resumed_by_the_date_that_names_one_version() {
    let node = TestNode::start().await;
    changed(&node, "old", -60).await;
    let date = node.get("old", "").await.header("last-modified").unwrap().to_owned();
    let resume = |date: &str| format!("range: bytes=7-\r\nif-range: {date}\r\n");
    let rest = node.get("old", &resume(&date)).await;
    assert_eq!((rest.status, rest.text()), (206, "789"));
    let other = node.get("old", &resume("Sat, 01 Jan 2000 00:00:00 GMT")).await;
    assert_eq!((other.status, other.text()), (200, "0123456789"));

    // Two versions within a second: a client may have the beginning of the first.
    node.put("twice", b"first").await;
    node.put("twice", b"second one").await;
    let reply = node.get("twice", "").await;
    let date = reply.header("last-modified").unwrap();
    let past_the_second = async {
        while node.get("twice", "").await.header("date").unwrap() == date {
            tokio::task::yield_now().await;
        }
    };
    crate::support::within(past_the_second).await;
    let again = node.get("twice", &resume(date)).await;
    assert_eq!((again.status, again.text()), (200, "second one"));
    node.stop().await;
}

#[tokio::test]
async fn no_object_is_newer_than_the_answer_that_brings_it() {
    let node = TestNode::start().await;
    changed(&node, "ahead", 3600).await;
    for headers in ["", "if-none-match: *\r\n"] {
        let asked = SystemTime::now();
        let reply = node.get("ahead", headers).await;
        assert_eq!(reply.header("last-modified"), reply.header("date"));
        let date = httpdate::parse_http_date(reply.header("date").unwrap()).unwrap();
        assert!(date <= SystemTime::now() && date + Duration::from_secs(1) > asked);
    }
    node.stop().await;
}
