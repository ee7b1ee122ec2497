//! A node in front of an origin: which responses it uses again, and what it asks the origin then.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use straightway_testing::wait_until;

use crate::origins::{Asked, Front, Origin, Reply, is_hit, ttl};

const FRESH: &str = "cache-control: max-age=3600";
/// An hour old on arrival, so that no test has to wait for a response to become stale.
const STALE: [&str; 2] = ["cache-control: max-age=3600", "age: 3700"];

/// Answers 304 to the tag, and the body to all others.
fn tagged(tag: &'static str, body: &'static str) -> impl Fn(&Asked) -> Reply + Send + Sync {
    move |asked| {
        let reply = match asked.field("if-none-match") {
            Some(known) if known == tag => Reply::status(304).with("x-checked: yes").with(FRESH),
            _ => Reply::ok(body).with(STALE[0]).with(STALE[1]).with("x-checked: no"),
        };
        reply.with(format!("etag: {tag}"))
    }
}

#[test]
fn a_fresh_response_is_a_hit_with_its_age() {
    let origin = Origin::start();
    origin.answers("/a", [Reply::ok("body").with(FRESH).with("age: 100").with("x-test: 1")]);
    let node = Front::start(&origin);
    let miss = node.get("/a", &[]);
    assert_eq!(miss.header("cache-status"), Some("straightway; fwd=uri-miss; stored"));
    assert_eq!((miss.status, miss.body.as_slice()), (200, &b"body"[..]));

    let hit = node.hit("/a", &[]);
    assert_eq!(
        (hit.status, hit.body.as_slice(), hit.header("x-test")),
        (200, &b"body"[..], Some("1"))
    );
    let age: i64 = hit.header("age").unwrap().parse().unwrap();
    assert!(age >= 100, "{hit:?}");
    // Both are rounded down.
    assert!((3599..=3600).contains(&(ttl(&hit) + age)), "{hit:?}");
    assert_eq!(origin.lines(), ["GET /a"]);
}

#[test]
fn a_chunked_response_is_served_again_with_its_length() {
    let origin = Origin::start();
    origin.answers("/a", [Reply::ok("in chunks").with(FRESH).chunked()]);
    let node = Front::start(&origin);
    assert_eq!(node.keep(&origin, "/a").body, b"in chunks");
    let hit = node.hit("/a", &[]);
    assert_eq!((hit.header("content-length"), hit.body.as_slice()), (Some("9"), &b"in chunks"[..]));
}

#[test]
fn a_stale_response_is_validated_by_its_own_tag() {
    for tag in ["\"v1\"", "W/\"v 1\""] {
        let origin = Origin::start();
        origin.decides("/a", tagged(tag, "body"));
        let node = Front::start(&origin);
        assert_eq!(node.get("/a", &[]).header("x-checked"), Some("no"));
        let validated = node.get("/a", &[]);
        assert_eq!((validated.status, validated.body.as_slice()), (200, &b"body"[..]));
        assert_eq!(validated.header("x-checked"), Some("yes"), "the 304 updates the fields");
        assert_eq!(validated.header("content-length"), Some("4"));
        let status = validated.header("cache-status").unwrap();
        assert_eq!(status, "straightway; fwd=stale; fwd-status=304");
        assert_eq!(origin.asked("/a")[1].field("if-none-match"), Some(tag));

        // The 304 has made it fresh again.
        assert!(is_hit(&node.get("/a", &[])));
        assert_eq!(origin.asked("/a").len(), 2);
    }
}

#[test]
fn a_stale_response_may_be_served_while_it_is_validated() {
    let origin = Origin::start();
    let while_asking = "cache-control: max-age=3600, stale-while-revalidate=600";
    let old = Reply::ok("old").with(while_asking).with(STALE[1]).with("etag: \"1\"");
    let (new, hold) = Reply::ok("new").with(FRESH).with("etag: \"2\"").held();
    origin.answers("/a", [old, new]);
    let node = Front::start(&origin);
    node.keep(&origin, "/a");
    let stale = node.hit("/a", &[]);
    assert!(stale.body == b"old" && ttl(&stale) < 0, "{stale:?}");
    origin.wait_for("/a", |asked| asked.len() == 2);
    assert_eq!(node.get("/a", &[]).body, b"old");
    hold.release();
    wait_until("the new response is served", || node.get("/a", &[]).body == b"new");
    assert_eq!(origin.asked("/a").len(), 2);
}

#[test]
fn a_changed_response_replaces_the_stale_one() {
    let origin = Origin::start();
    let old = Reply::ok("old").with(STALE[0]).with(STALE[1]).with("etag: \"1\"");
    let new = Reply::ok("newer").with(FRESH).with("etag: \"2\"");
    origin.answers("/a", [old, new]);
    let node = Front::start(&origin);
    assert_eq!(node.get("/a", &[]).body, b"old");
    assert_eq!(node.get("/a", &[]).body, b"newer");
    assert_eq!(node.hit("/a", &[]).body, b"newer");
    assert_eq!(origin.asked("/a").len(), 2);
}

#[test]
fn conditions_of_a_client_are_judged_by_the_cache() {
    let origin = Origin::start();
    origin.answers("/a", [Reply::ok("body").with(FRESH).with("etag: \"v1\"")]);
    let node = Front::start(&origin);
    node.get("/a", &[]);
    let same = node.hit("/a", &["if-none-match: \"v0\", W/\"v1\""]);
    assert_eq!((same.status, same.header("etag")), (304, Some("\"v1\"")));
    assert_eq!(node.hit("/a", &["if-none-match: \"v0\""]).status, 200);
    assert_eq!(origin.asked("/a").len(), 1);
}

#[test]
fn variants_are_kept_side_by_side() {
    let origin = Origin::start();
    origin.decides("/a", |asked| {
        let coding = asked.field("accept-encoding").unwrap_or("none").to_owned();
        Reply::ok(coding).with(FRESH).with("vary: Accept-Encoding")
    });
    let node = Front::start(&origin);
    let codings = ["accept-encoding: gzip, br", "accept-encoding: gzip"];
    for coding in codings {
        node.get("/a", &[coding]);
    }
    node.get("/a", &[]);
    assert_eq!(node.hit("/a", &[codings[1]]).body, b"gzip");
    assert_eq!(node.hit("/a", &[codings[0]]).body, b"gzip, br");
    assert_eq!(node.hit("/a", &["accept-encoding: br,gzip"]).body, b"gzip, br", "the same set");
    assert_eq!(node.hit("/a", &[]).body, b"none");
    assert_eq!(origin.asked("/a").len(), 3);

    let many: Vec<String> = (0..40).map(|number| format!("x-{number}")).collect();
    let field = |coding: &str| format!("accept-encoding: {coding}");
    for coding in &many {
        node.get("/a", &[&field(coding)]);
    }
    for coding in &many {
        assert_eq!(node.hit("/a", &[&field(coding)]).body, coding.as_bytes());
    }
    assert_eq!(origin.asked("/a").len(), 3 + many.len());
}

#[test]
fn cookies_are_left_out_of_hits_even_if_public() {
    let origin = Origin::start();
    let cookie = "set-cookie: id=1";
    origin.answers("/own", [Reply::ok("1").with(FRESH).with(cookie)]);
    origin.answers("/all", [Reply::ok("2").with(FRESH).with("cache-control: public").with(cookie)]);
    let node = Front::start(&origin);
    for target in ["/own", "/all"] {
        assert_eq!(node.get(target, &[]).header("set-cookie"), Some("id=1"));
        assert_eq!(node.hit(target, &[]).header("set-cookie"), None, "{target}");
    }
}

#[test]
fn an_authorised_response_is_not_shared_with_others() {
    let origin = Origin::start();
    let secret = |asked: &Asked| match asked.field("authorization") {
        Some("Basic YTpi") => Reply::ok("secret").with(FRESH),
        _ => Reply::status(401).with("www-authenticate: Basic"),
    };
    origin.decides("/own", secret);
    origin.decides("/all", move |asked| secret(asked).with("cache-control: public"));
    let node = Front::start(&origin);
    for target in ["/own", "/all"] {
        assert_eq!(node.get(target, &["authorization: Basic YTpi"]).body, b"secret");
    }
    assert_eq!(node.get("/own", &[]).status, 401);
    assert_eq!(node.hit("/all", &[]).body, b"secret");
}

#[test]
fn a_refused_client_does_not_keep_public_responses_out_of_the_cache() {
    let origin = Origin::start();
    origin.decides("/a", |asked| match asked.field("authorization") {
        Some("Basic YTpi") => Reply::ok("body").with("cache-control: public, max-age=3600"),
        _ => Reply::status(401).with("www-authenticate: Basic"),
    });
    let node = Front::start(&origin);
    assert_eq!(node.get("/a", &["authorization: Basic eDp5"]).status, 401);
    assert_eq!(node.get("/a", &["authorization: Basic YTpi"]).body, b"body");
    assert_eq!(node.hit("/a", &["authorization: Basic YTpi"]).body, b"body");
    assert_eq!(origin.asked("/a").len(), 2);
}

#[test]
fn a_refused_client_removes_no_stored_response() {
    let origin = Origin::start();
    let answer = tagged("\"v1\"", "body");
    origin.decides("/a", move |asked| match asked.field("authorization") {
        Some(_) => Reply::status(403),
        None => answer(asked).with("cache-control: public"),
    });
    let node = Front::start(&origin);
    node.get("/a", &[]);
    for method in ["GET", "HEAD"] {
        let refused = node.request(method, "/a", &["authorization: Basic eDp5"]);
        assert_eq!(refused.status, 403, "{method}");
    }
    assert_eq!(node.get("/a", &[]).body, b"body");
    assert_eq!(origin.asked("/a")[3].field("if-none-match"), Some("\"v1\""));
}

#[test]
fn a_private_response_is_fetched_for_each_client() {
    let origin = Origin::start();
    let reply = |n: &'static str| Reply::ok(n).with("cache-control: private, max-age=60");
    origin.answers("/a", [reply("1"), reply("2")]);
    let node = Front::start(&origin);
    assert_eq!(node.get("/a", &[]).body, b"1");
    assert_eq!(node.get("/a", &[]).body, b"2");
}

#[test]
fn other_methods_reach_the_origin_and_invalidate_if_they_succeed() {
    let origin = Origin::start();
    let node = Front::start(&origin);
    for (method, status, asked_again) in [("POST", 200, 1), ("DELETE", 404, 0), ("PUT", 204, 1)] {
        let target = format!("/{method}");
        origin.decides(&target, move |asked| match asked.method.as_str() {
            "GET" => Reply::ok("body").with(FRESH),
            _ => Reply::status(status),
        });
        node.get(&target, &[]);
        node.hit(&target, &[]);
        let request =
            format!("{method} {target} HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\n\r\ndata");
        assert_eq!(node.raw(request).status, status, "{method}");
        assert_eq!(node.get(&target, &[]).body, b"body");
        let asked = origin.asked(&target);
        assert_eq!((asked[1].method.as_str(), asked[1].body.as_slice()), (method, &b"data"[..]));
        assert_eq!(asked.len(), 2 + asked_again, "{method} {status}");
    }
}

#[test]
fn head_is_forwarded_as_head_and_answered_from_a_stored_get() {
    let origin = Origin::start();
    origin.answers("/a", [Reply::ok("body").with(FRESH)]);
    let node = Front::start(&origin);
    let miss = node.request("HEAD", "/a", &[]);
    assert_eq!((miss.status, miss.header("content-length")), (200, Some("4")));
    assert_eq!(origin.lines(), ["HEAD /a"]);
    node.keep(&origin, "/a");
    let hit = node.request("HEAD", "/a", &[]);
    assert!(is_hit(&hit) && hit.header("content-length") == Some("4"), "{hit:?}");
    assert_eq!(origin.lines(), ["HEAD /a", "GET /a"]);
}

#[test]
fn ranges_are_cut_out_of_the_stored_response() {
    let origin = Origin::start();
    origin.answers("/a", [Reply::ok("0123456789").with(FRESH).with("etag: \"v1\"")]);
    let node = Front::start(&origin);
    node.get("/a", &[]);
    let part = node.hit("/a", &["range: bytes=2-4"]);
    assert_eq!((part.status, part.body.as_slice()), (206, &b"234"[..]));
    assert_eq!(part.header("content-range"), Some("bytes 2-4/10"));
    assert_eq!(node.hit("/a", &["range: bytes=-2", "if-range: \"v1\""]).body, b"89");
    assert_eq!(node.hit("/a", &["range: bytes=-2", "if-range: \"v0\""]).status, 200);
    assert_eq!(node.get("/a", &["range: bytes=10-"]).status, 416);
    assert_eq!(origin.asked("/a").len(), 1);
}

#[test]
fn targets_are_compared_byte_for_byte() {
    let origin = Origin::start();
    origin.otherwise(|asked| Reply::ok(asked.target.clone()).with(FRESH));
    let node = Front::start(&origin);
    let targets = ["/a%3Fb", "/a?b", "/a%3fb", "/a", "/a?", "/a/", "//a", "/x/../a", "/%61"];
    for target in targets {
        assert_eq!(node.get(target, &[]).body, target.as_bytes());
    }
    for target in targets {
        assert_eq!(node.hit(target, &[]).body, target.as_bytes());
    }
    assert_eq!(origin.lines(), targets.map(|target| format!("GET {target}")));
}

#[test]
fn interim_responses_reach_the_client_that_caused_them() {
    let origin = Origin::start();
    let hints = "103 Early Hints\r\nlink: </a>";
    origin.answers("/a", [Reply::ok("body").with(FRESH).after(hints)]);
    let node = Front::start(&origin);
    let first = node.open("GET", "/a", &[]);
    let interim: Vec<_> =
        first.interim.iter().map(|head| (head.status, head.header("link"))).collect();
    assert_eq!(interim, [(103, Some("</a>"))]);
    assert_eq!(first.rest().unwrap(), b"body");
    node.hit("/a", &[]);
    assert!(node.open("GET", "/a", &[]).interim.is_empty());
}

#[test]
fn requests_are_counted_by_how_they_were_answered() {
    let mut origin = Origin::start();
    let (slow, hold) = Reply::ok("body").with(FRESH).held_at(1);
    origin.answers("/fresh", [slow]);
    let lifetime = STALE[0];
    let age = STALE[1];
    origin.answers(
        "/stale",
        [Reply::ok("body").with(lifetime).with(age).with("etag: \"v1\""), Reply::status(503)],
    );
    origin.decides("/tagged", tagged("\"v1\"", "body"));
    let node = Front::start(&origin);
    let mut expected = node.admin("/api/stats")["routes"]["requests"].clone();
    let mut count = |how: &str| {
        expected[how] = (expected[how].as_u64().unwrap() + 1).into();
        assert_eq!(node.admin("/api/stats")["routes"]["requests"], expected, "{how}");
    };
    let first = node.open("GET", "/fresh", &[]);
    count("miss");
    let second = node.open("GET", "/fresh", &[]);
    count("joined");
    hold.release();
    assert_eq!((first.rest().unwrap(), second.rest().unwrap()), (b"body".into(), b"body".into()));
    // Right after a fill, requests may still join it.
    while !is_hit(&node.get("/fresh", &[])) {
        count("joined");
    }
    count("hit");
    for (target, how) in [("/tagged", "revalidated"), ("/stale", "stale")] {
        node.keep(&origin, target);
        count("miss");
        node.get(target, &[]);
        count(how);
    }
    node.request("POST", "/fresh", &[]);
    count("bypass");
    origin.stop();
    node.get("/none", &[]);
    count("failed");
}

#[test]
fn a_client_can_demand_an_answer_without_the_origin() {
    let origin = Origin::start();
    origin.answers("/a", [Reply::ok("body").with(FRESH)]);
    let node = Front::start(&origin);
    let only = ["cache-control: only-if-cached"];
    assert_eq!(node.get("/a", &only).status, 504);
    assert!(origin.lines().is_empty());
    node.keep(&origin, "/a");
    assert_eq!(node.hit("/a", &only).body, b"body");
}
