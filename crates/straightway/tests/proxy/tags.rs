//! Purges find responses by their tags: many of them, and those that a 304 brings.
use serde_json::json;
use straightway_testing::wait_until;

use crate::origins::{Front, Origin, Reply, is_hit};
use crate::process::Node;
use crate::purges::purge;

const FRESH: &str = "cache-control: max-age=3600";

/// The value of a `Cache-Tag` field with tags of 40 bytes.
fn tags(count: usize) -> String {
    (0..count).map(|number| format!("{number:040}")).collect::<Vec<_>>().join(", ")
}

#[test]
fn sixty_four_tags_are_stored_and_more_are_warned_of_once() {
    let origin = Origin::start();
    origin.otherwise(|asked| {
        let count = asked.target[1..].parse().unwrap();
        Reply::ok("body").with(FRESH).with(format!("cache-tag: {}", tags(count)))
    });
    let folder = tempfile::tempdir().unwrap();
    let [cache, log] = ["cache", "log"].map(|name| folder.path().join(name));
    let node = Node::start_logged(&cache, &["--size", "16MiB", "--origin", &origin.url()], &log);
    let hits = |target| is_hit(&node.client().get(target).unwrap());
    wait_until("a hit", || hits("/64"));
    let last = json!({ "tag": format!("{:040}", 63) }).to_string();
    let mut admin = crate::process::Client::connect(node.admin).unwrap();
    assert_eq!(
        admin.request("POST", "/api/purge", &[], Some(last.as_bytes())).unwrap().status,
        200
    );
    assert!(!hits("/64"));

    assert_eq!(["/65"; 3].map(hits), [false; 3]);
    let log = std::fs::read_to_string(log).unwrap();
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("is not stored")).collect();
    assert!(matches!(warnings[..], [line] if line.contains(&(origin.url() + "/65"))), "{log}");
}

#[test]
fn a_put_takes_sixty_four_tags() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("cache"), &["--size", "16MiB"]);
    for (count, status) in [(64, 201), (65, 400)] {
        let fields = [("cache-tag", &*tags(count))];
        assert_eq!(node.client().request("PUT", "/a", &fields, Some(b"a")).unwrap().status, status);
    }
}

/// A response that has to be revalidated.
fn stale(reply: Reply) -> Reply {
    reply.with("cache-control: no-cache").with("etag: \"1\"").with("cache-tag: old")
}

/// The 304 that makes it fresh, and gives it another tag.
fn confirmed() -> Reply {
    Reply::status(304).with(FRESH).with("etag: \"1\"").with("cache-tag: new")
}

#[test]
fn purges_follow_the_tags_of_a_304() {
    let whole = &[][..];
    let sliced = &["range: bytes=0-1"][..];
    for (vary, fields) in [("x-plain: 1", whole), ("vary: x-a", whole), ("x-plain: 1", sliced)] {
        let origin = Origin::start();
        origin.otherwise(move |asked| match (asked.field("if-none-match"), asked.field("range")) {
            (Some(_), _) => confirmed().with(vary),
            (None, Some(_)) => stale(Reply::part("body")).with("content-range: bytes 0-3/4"),
            (None, None) => stale(Reply::ok("body")).with(vary),
        });
        let node = Front::start(&origin);
        let hits = || is_hit(&node.get("/a", fields));
        wait_until("a hit", hits);
        assert_eq!(node.hit("/a", fields).header("cache-tag"), Some("new"), "{vary} {fields:?}");
        assert_eq!(purge(&node, &json!({ "tag": "old" })), 200);
        assert_eq!(node.keys().len(), 1, "{vary} {fields:?}");
        assert_eq!(purge(&node, &json!({ "tag": "new" })), 200);
        assert!(node.keys().is_empty() && !hits(), "{vary} {fields:?}");
    }
}

#[test]
fn a_purge_of_either_tag_covers_a_304_that_is_on_its_way() {
    for purged in ["old", "new"] {
        let origin = Origin::start();
        let (confirmed, hold) = confirmed().held();
        origin.answers("/a", [stale(Reply::ok("first")), confirmed, Reply::ok("second")]);
        let node = Front::start(&origin);
        node.keep(&origin, "/a");
        std::thread::scope(|scope| {
            scope.spawn(|| node.get("/a", &[]));
            origin.wait_for("/a", |asked| asked.len() == 2);
            assert_eq!(purge(&node, &json!({ "tag": purged })), 200);
            hold.release();
        });
        assert_eq!(node.get("/a", &[]).body, b"second", "{purged}");
    }
}
