//! Repeated hits, which a node answers from what its threads remember, are right whatever changes in between.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::time::Duration;

use crate::origins::{Front, Origin, Reply, is_hit, ttl};

const FRESH: &str = "cache-control: max-age=3600";

/// Enough for all network threads to remember the response, and to answer from that.
const TIMES: usize = 12;

fn body_of_hits(node: &Front, target: &str, fields: &[&str]) -> String {
    let first = node.hit(target, fields);
    let names = |answer: &crate::process::Answer| {
        let mut names: Vec<_> = answer.headers.iter().map(|(name, _)| name.clone()).collect();
        names.sort_unstable();
        names
    };
    for _ in 0..TIMES {
        let next = node.get(target, fields);
        assert!(is_hit(&next) && next.body == first.body, "{next:?}");
        assert_eq!(names(&next), names(&first));
        assert!(ttl(&next) <= ttl(&first));
    }
    String::from_utf8(first.body).unwrap()
}

#[test]
fn a_response_that_was_replaced_or_purged_is_not_remembered() {
    let origin = Origin::start();
    let replies = ["1", "2", "3"].map(|body| Reply::ok(body).with(FRESH).with("age: 1"));
    origin.answers("/a", replies);
    let node = Front::start(&origin);
    node.get("/a", &[]);
    assert_eq!(body_of_hits(&node, "/a", &[]), "1");
    assert_eq!(node.request("PURGE", "/a", &[]).status, 200);
    for _ in 0..TIMES {
        assert_eq!(node.get("/a", &[]).body, b"2");
    }
    assert_eq!(body_of_hits(&node, "/a", &[]), "2");
    assert_eq!(origin.asked("/a").len(), 2);
}

#[test]
fn each_request_gets_its_variant() {
    let origin = Origin::start();
    origin.otherwise(|asked| {
        let body = asked.field("accept-encoding").unwrap_or("none").to_owned();
        Reply::ok(body).with(FRESH).with("vary: accept-encoding")
    });
    let node = Front::start(&origin);
    let codings =
        ["gzip", "br", "zstd"].map(|coding| (coding, format!("accept-encoding: {coding}")));
    for _ in 0..3 {
        for (coding, field) in &codings {
            node.get("/a", &[field]);
            assert_eq!(body_of_hits(&node, "/a", &[field]), *coding);
        }
        node.get("/a", &[]);
        assert_eq!(body_of_hits(&node, "/a", &[]), "none");
    }
    assert_eq!(origin.asked("/a").len(), 4);
    // A field that ends with the connection selects nothing.
    let named = ["accept-encoding: gzip", "connection: keep-alive, accept-encoding"];
    assert_eq!(node.hit("/a", &named).body, b"none");
    assert_eq!(node.request("PURGE", "/a", &[]).status, 200);
    assert!(!is_hit(&node.get("/a", &["accept-encoding: gzip"])));
}

#[test]
fn a_remembered_response_gives_the_same_answers_as_a_lookup() {
    let origin = Origin::start();
    let fields = [FRESH, "etag: \"1\"", "content-type: text/plain", "cache-status: upstream; hit"];
    origin.answers("/a", [fields.into_iter().fold(Reply::ok("0123456789"), Reply::with)]);
    let node = Front::start_with(&origin, |_, route| {
        route.policy.client_validation_interval = Duration::ZERO;
    });
    node.keep(&origin, "/a");
    let ask = |method, fields: &[&str]| {
        let mut answer = node.request(method, "/a", fields);
        for (name, value) in &mut answer.headers {
            if name == "age" || name == "cache-status" {
                value.retain(|letter| !letter.is_ascii_digit());
            }
        }
        answer.headers.sort();
        (answer.status, answer.headers, answer.body)
    };
    for method in ["GET", "HEAD"] {
        for fields in [
            &["authorization: ann"][..],
            &["range: bytes=-3"],
            &["cache-control: no-store", "range: bytes=2-4"],
            &["if-none-match: \"1\"", "cache-control: max-age=600"],
            &["range: bytes=20-"],
            &["range: bytes=2-4", "if-range: \"1\""],
            &["range: bytes=2-4", "if-range: \"2\""],
            &["range: bytes=2-4", "if-match: \"1\""],
            &["range: bytes=2-4", "if-none-match: W/\"1\""],
            &["if-none-match: \"2\""],
            &["if-modified-since: Fri, 01 Jan 2100 00:00:00 GMT"],
        ] {
            // No request that names a field in `Connection` is answered from the hot table.
            let looked_up = ask(method, &[fields, &["connection: keep-alive, x-none"]].concat());
            for _ in 0..3 {
                assert_eq!(ask(method, fields), looked_up, "{method} {fields:?}");
            }
        }
    }
    assert_eq!(origin.asked("/a").len(), 1);
    node.get("/a", &["cache-control: no-cache", "if-none-match: \"1\""]);
    assert_eq!(origin.asked("/a").len(), 2, "the client wants a validation");
    for _ in 0..3 {
        node.get("/a", &[]);
    }
    node.get("/a", &["if-match: \"2\""]);
    assert_eq!(origin.asked("/a").len(), 3, "only the origin may refuse a condition");
}

#[test]
fn wishes_of_a_client_are_looked_at_even_if_the_response_is_remembered() {
    let origin = Origin::start();
    origin.answers("/a", [Reply::ok("0123456789").with(FRESH).with("etag: \"1\"")]);
    let node = Front::start(&origin);
    node.get("/a", &[]);
    body_of_hits(&node, "/a", &[]);
    for (field, status, body) in [
        ("range: bytes=2-4", 206, "234"),
        ("if-none-match: \"1\"", 304, ""),
        ("if-none-match: \"2\"", 200, "0123456789"),
    ] {
        let answer = node.get("/a", &[field]);
        assert_eq!((answer.status, answer.body), (status, body.as_bytes().to_vec()), "{field}");
    }
    let head = node.request("HEAD", "/a", &[]);
    assert_eq!((head.status, head.header("content-length")), (200, Some("10")));
    assert_eq!(node.raw("GET /a HTTP/1.1\r\nhost: a\r\nhost: b\r\n\r\n").status, 400);
    let bodied = "GET /a HTTP/1.1\r\nhost: node.example\r\ncontent-length: 1\r\n\r\nx";
    assert!(!is_hit(&node.raw(bodied)));
}
