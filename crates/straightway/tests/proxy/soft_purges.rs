//! A soft purge makes responses stale: they are revalidated once, and still serve while the origin fails.
use std::thread;
use std::time::Duration;

use serde_json::json;

use crate::origins::{Asked, Front, Origin, Reply, is_hit};
use crate::purges::purge;
use crate::ranges::{FRESH, File, SLICE, TAG};

/// A response that the origin confirms whenever it is asked with its tag.
fn confirming(asked: &Asked, reply: Reply) -> Reply {
    let is_known = asked.field("if-none-match") == Some("\"1\"");
    if is_known { Reply::status(304) } else { reply.with(FRESH).with(TAG) }
}

fn conditions(origin: &Origin, target: &str) -> Vec<bool> {
    origin.asked(target).iter().map(|asked| asked.field("if-none-match").is_some()).collect()
}

#[test]
fn each_kind_of_soft_purge_has_each_variant_revalidated_once() {
    let origin = Origin::start();
    origin.otherwise(|asked| {
        let variant = asked.field("x-variant").unwrap().to_owned();
        let reply = Reply::ok(variant).with("vary: x-variant");
        let reply = reply.with("cache-control: stale-while-revalidate=600");
        confirming(asked, reply.with(format!("cache-tag: {}", asked.target)))
    });
    let node = Front::start(&origin);
    let read = |target: &str| {
        ["1", "2"].map(|variant| {
            let field = format!("x-variant: {variant}");
            let first = node.get(target, &[&field]);
            // The second hit comes from the table of hot responses.
            for _ in 0..2 {
                assert_eq!(node.hit(target, &[&field]).body, variant.as_bytes());
            }
            assert_eq!(first.body, variant.as_bytes());
            is_hit(&first)
        })
    };
    assert_eq!([read("/a"), read("/b")], [[false; 2]; 2]);
    let url = origin.url() + "/a";
    for (name, value) in [("key", url.as_str()), ("prefix", url.as_str()), ("tag", "/a")] {
        assert_eq!(purge(&node, &json!({ name: value, "soft": true })), 200);
        assert_eq!([read("/a"), read("/b")], [[false; 2], [true; 2]], "{name}");
    }
    for field in ["fastly-soft-purge: 1", "soft-purge: 1"] {
        let answer = node.request("PURGE", "/a", &[field]);
        let answer: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
        assert_eq!((&answer["purged"], &answer["soft"]), (&2.into(), &true.into()), "{answer}");
        assert_eq!([read("/a"), read("/b")], [[false; 2], [true; 2]], "{field}");
    }
    assert_eq!(node.request("PURGE", "/a", &["soft-purge: perhaps"]).status, 400);
    assert_eq!(purge(&node, &json!({ "prefix": "", "soft": true })), 400);
    assert_eq!(purge(&node, &json!({ "all": true, "soft": true })), 200);
    assert_eq!([read("/a"), read("/b")], [[false; 2]; 2]);
    assert_eq!(conditions(&origin, "/a"), [&[false; 2][..], &[true; 12]].concat());
}

#[test]
fn a_marked_response_serves_in_an_outage_as_far_as_the_route_allows() {
    for (limit, status) in [(Duration::from_hours(1), 200), (Duration::ZERO, 503)] {
        let origin = Origin::start();
        let replies = [Reply::ok("old").with(FRESH), Reply::status(503), Reply::ok("new")];
        origin.answers("/a", replies);
        let node = Front::start_with(&origin, |_, route| route.policy.stale_if_error = limit);
        node.keep(&origin, "/a");
        assert_eq!(node.request("PURGE", "/a", &["soft-purge: 1"]).status, 200);
        // With a cookie, because a response that was never fresh would not be shared with this client.
        let stale = node.get("/a", &["cookie: a=1"]);
        assert_eq!(stale.status, status);
        if status == 200 {
            let age: u64 = stale.header("age").unwrap().parse().unwrap();
            assert!(stale.body == b"old" && age >= 3600, "{stale:?}");
        }
        assert_eq!(node.get("/a", &[]).body, b"new");
    }
}

#[test]
fn slices_stay_when_the_origin_confirms_their_head() {
    let origin = Origin::start();
    let file = File::new(1, 2 * SLICE, &[FRESH, TAG]);
    let body = file.body.clone();
    origin.decides("/a", move |asked| match asked.field("if-none-match") {
        Some(_) => Reply::status(304).with(TAG),
        None => file.reply(asked),
    });
    let node = Front::start(&origin);
    let range = ["range: bytes=5-9"];
    node.get("/a", &range);
    straightway_testing::wait_until("a stored slice", || is_hit(&node.get("/a", &range)));
    assert_eq!(node.request("PURGE", "/a", &["soft-purge: 1"]).status, 200);
    assert_eq!(node.get("/a", &range).body, body[5..10]);
    assert_eq!(node.hit("/a", &range).body, body[5..10]);
    assert_eq!(conditions(&origin, "/a"), [false, true]);
}

#[test]
fn a_response_that_is_in_flight_during_the_purge_is_not_fresh_afterwards() {
    let origin = Origin::start();
    let node = Front::start(&origin);
    let old = || Reply::ok("old").with(FRESH).with(TAG).with("cache-tag: t");
    let soft = || assert_eq!(purge(&node, &json!({ "tag": "t", "soft": true })), 200);
    for (target, is_revalidation) in [("/fetch", false), ("/revalidation", true)] {
        if is_revalidation {
            origin.answers(target, [old()]);
            node.keep(&origin, target);
            soft();
        }
        let (held, hold) = if is_revalidation { Reply::status(304) } else { old() }.held();
        origin.answers(target, [held, Reply::ok("new").with(FRESH)]);
        thread::scope(|scope| {
            let early = scope.spawn(|| node.get(target, &[]));
            origin.wait_for(target, |asked| asked.len() > usize::from(is_revalidation));
            soft();
            hold.release();
            assert_eq!(early.join().unwrap().body, b"old");
        });
        assert_eq!(node.get(target, &[]).body, b"new", "{target}");
    }
}
