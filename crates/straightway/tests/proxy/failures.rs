//! Origins that are down or silent, send wrong lengths or break off: a client gets a whole response, a stale one, or an error.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::time::Duration;

use crate::origins::{Asked, Front, Origin, Reply, is_hit, ttl};
use crate::process::Answer;
use crate::support::pattern;

const FRESH: &str = "cache-control: max-age=3600";
const MIB: usize = 1 << 20;

pub(crate) fn assert_problem(answer: &Answer, status: u16) {
    assert_eq!(answer.status, status, "{answer:?}");
    assert_eq!(answer.header("content-type"), Some("application/problem+json"), "{answer:?}");
    let problem: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
    assert_eq!(problem["status"], status);
    assert!(problem["detail"].as_str().is_some_and(|detail| !detail.is_empty()), "{problem}");
}

#[test]
fn an_origin_that_is_down_is_a_502() {
    let mut origin = Origin::start();
    let node = Front::start(&origin);
    origin.stop();
    assert_problem(&node.get("/a", &[]), 502);
    assert_problem(&node.request("POST", "/a", &[]), 502);
    origin.answers("/a", [Reply::ok("back")]);
    origin.resume();
    assert_eq!(node.get("/a", &[]).body, b"back");
}

#[test]
fn an_origin_that_does_not_answer_is_a_504() {
    let origin = Origin::start();
    let (silent, _hold) = Reply::ok("late").held();
    origin.answers("/a", [silent]);
    let node = Front::start_with(&origin, |_, route| {
        route.response_timeout = Duration::from_millis(100);
    });
    assert_problem(&node.get("/a", &[]), 504);
}

#[test]
fn an_origin_that_resets_or_speaks_no_http_is_a_502() {
    let origin = Origin::start();
    origin.answers("/reset", [Reply::ok("").reset()]);
    origin.answers(
        "/coded",
        [Reply::ok("0\r\n\r\n").with("transfer-encoding: gzip, chunked").until_closed()],
    );
    let node = Front::start(&origin);
    for target in ["/reset", "/coded"] {
        assert_problem(&node.get(target, &[]), 502);
    }
}

#[test]
fn a_body_that_breaks_off_is_never_taken_for_whole() {
    let body = || Reply::ok(pattern(1, MIB)).with(FRESH);
    for (what, broken) in [
        ("cut", body().cut_at(MIB / 2)),
        ("reset", body().reset_at(MIB / 2)),
        ("without a last chunk", body().chunked().cut_at(MIB)),
        ("shorter than it says", body().claims(MIB + 1)),
    ] {
        let origin = Origin::start();
        origin.answers("/a", [broken, Reply::ok("whole").with(FRESH)]);
        let node = Front::start(&origin);
        let response = node.open("GET", "/a", &[]);
        assert_eq!(response.head.status, 200, "{what}");
        assert!(response.rest().is_err(), "{what}: the client took it for whole");
        assert_eq!(node.keys(), Vec::<String>::new(), "{what}: it was stored");
        assert_eq!(node.get("/a", &[]).body, b"whole", "{what}");
    }
}

/// Its length is not known when the node begins to store it, and it comes together with the head.
#[test]
fn a_chunked_response_that_turns_out_too_long_to_be_stored_is_passed_on() {
    let origin = Origin::start();
    let body = pattern(6, 4000);
    origin.answers("/a", [Reply::ok(body.clone()).with(FRESH).chunked()]);
    for max_object in [0, 2000] {
        let node = Front::start_with(&origin, |_, route| route.max_object = Some(max_object));
        let answer = node.get("/a", &[]);
        assert!(answer.body == body, "other bytes");
        if max_object == 0 {
            let status = answer.header("cache-status");
            assert_eq!(status, Some("straightway; fwd=uri-miss; detail=too-large"));
        }
        // A second request waits for a store that is under way, which a list does not.
        assert!(node.get("/a", &[]).body == body, "other bytes");
        assert_eq!(node.keys(), Vec::<String>::new());
    }
}

#[test]
fn a_body_that_is_longer_than_it_says_ends_where_it_says() {
    let origin = Origin::start();
    origin.answers("/a", [Reply::ok("body and HTTP/1.1 200").with(FRESH).claims(4)]);
    origin.answers("/b", [Reply::ok("other")]);
    let node = Front::start(&origin);
    assert_eq!(node.get("/a", &[]).body, b"body");
    assert_eq!(node.get("/b", &[]).body, b"other", "the rest is not taken for a response");
    assert_eq!(node.hit("/a", &[]).body, b"body");
}

/// Sends `body` up to `cut`, and the rest in response to range requests.
fn resumable(body: Vec<u8>, cut: usize, tag: &'static str) -> impl Fn(&Asked) -> Reply {
    move |asked| {
        let Some(range) = asked.field("range") else {
            return Reply::ok(body.clone()).with(FRESH).with("etag: \"v1\"").cut_at(cut);
        };
        let (from, _) = range.strip_prefix("bytes=").unwrap().split_once('-').unwrap();
        let from: usize = from.parse().unwrap();
        if asked.field("if-range") != Some(tag) {
            return Reply::ok("another version").with(FRESH).with(format!("etag: {tag}"));
        }
        let last = body.len() - 1;
        let len = body.len();
        let part = Reply::part(body[from..].to_vec());
        part.with(format!("content-range: bytes {from}-{last}/{len}")).with(format!("etag: {tag}"))
    }
}

#[test]
fn a_fill_that_breaks_off_is_resumed_by_range() {
    let origin = Origin::start();
    let body = pattern(4, MIB);
    origin.decides("/a", resumable(body.clone(), MIB / 2, "\"v1\""));
    let node = Front::start(&origin);
    assert!(node.get("/a", &[]).body == body, "other bytes");
    assert!(node.hit("/a", &[]).body == body, "other bytes");
    let asked = origin.asked("/a");
    assert_eq!(asked[1].field("if-range"), Some("\"v1\""));
    let range = asked[1].field("range").unwrap();
    assert!(range.starts_with(&format!("bytes={}-", MIB / 2)), "{range}");
    assert_eq!(asked.len(), 2);
}

#[test]
fn a_fill_that_stalls_is_resumed_by_range() {
    let origin = Origin::start();
    let body = pattern(7, MIB);
    let silent = Reply::ok(body.clone()).with(FRESH).with("etag: \"v1\"");
    let (silent, _hold) = silent.held_at(MIB / 2);
    let rest = resumable(body.clone(), MIB / 2, "\"v1\"");
    origin.decides("/a", move |asked| match asked.field("range") {
        Some(_) => rest(asked),
        None => silent.clone(),
    });
    let node = Front::start_with(&origin, |_, route| {
        route.stall_timeout = Duration::from_millis(200);
    });
    assert!(node.get("/a", &[]).body == body, "other bytes");
    assert_eq!(origin.asked("/a")[1].field("if-range"), Some("\"v1\""));
}

#[test]
fn two_versions_are_never_joined() {
    let origin = Origin::start();
    let body = pattern(5, MIB);
    origin.decides("/a", resumable(body.clone(), MIB / 2, "\"v2\""));
    let node = Front::start(&origin);
    let mut response = node.open("GET", "/a", &[]);
    assert!(response.next(MIB / 2) == body[..MIB / 2], "other bytes");
    assert!(response.rest().is_err(), "the client took it for whole");
}

#[test]
fn a_stale_response_stands_in_for_an_origin_that_fails() {
    let mut origin = Origin::start();
    let stale = |target: &str, more: &str| {
        let reply = Reply::ok("stored").with("age: 3700").with("etag: \"v1\"");
        let reply = reply.with(format!("cache-control: max-age=3600{more}"));
        origin.answers(target, [reply, Reply::status(503)]);
    };
    stale("/a", "");
    stale("/strict", ", must-revalidate");
    let node = Front::start(&origin);
    for target in ["/a", "/strict"] {
        assert_eq!(node.get(target, &[]).body, b"stored");
    }
    let answer = node.get("/a", &[]);
    assert!(is_hit(&answer) && ttl(&answer) < 0 && answer.body == b"stored", "{answer:?}");
    assert_eq!(node.get("/strict", &[]).status, 503);
    origin.stop();
    let answer = node.get("/a", &[]);
    assert!(is_hit(&answer) && answer.body == b"stored", "{answer:?}");
    assert_problem(&node.get("/strict", &[]), 504);
}

#[test]
fn a_kept_connection_that_the_origin_has_closed_costs_no_request() {
    let origin = Origin::start();
    origin.answers("/a", [Reply::ok("first").cut_at(5), Reply::ok("second")]);
    let node = Front::start(&origin);
    assert_eq!(node.get("/a", &[]).body, b"first");
    assert_eq!(node.get("/a", &[]).body, b"second");
}

#[test]
fn a_second_origin_takes_over() {
    let mut first = Origin::start();
    let second = Origin::start();
    first.answers("/a", [Reply::ok("first")]);
    second.answers("/a", [Reply::ok("second")]);
    let node = Front::start_with(&first, |_, route| route.origins.push(second.as_setting()));
    assert_eq!(node.get("/a", &[]).body, b"first");
    first.stop();
    assert_eq!(node.get("/a", &[]).body, b"second");
}

#[test]
fn a_second_origin_takes_over_from_one_that_does_not_answer() {
    let first = Origin::start();
    let second = Origin::start();
    let (silent, _hold) = Reply::ok("late").held();
    first.answers("/a", [silent]);
    second.answers("/a", [Reply::ok("second")]);
    let node = Front::start_with(&first, |_, route| {
        route.origins.push(second.as_setting());
        route.response_timeout = Duration::from_millis(100);
    });
    assert_eq!(node.get("/a", &[]).body, b"second");
    // The first one may have carried it out.
    assert_problem(&node.request("POST", "/a", &[]), 504);
    assert_eq!(second.lines(), ["GET /a"]);
}
