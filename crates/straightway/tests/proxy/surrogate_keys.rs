//! `Surrogate-Key` and `xkey` set tags like `Cache-Tag`.
use serde_json::json;
use straightway_testing::wait_until;

use crate::origins::{Front, Origin, Reply, is_hit};
use crate::purges::purge;

#[test]
fn each_field_has_its_separators_and_a_tag_counts_once() {
    let origin = Origin::start();
    origin.otherwise(|_| {
        let shared = (0..50).map(|number| number.to_string()).collect::<Vec<_>>().join(" ");
        Reply::ok("body")
            .with("cache-control: max-age=3600")
            .with("cache-tag: a b, c")
            .with(format!("surrogate-key: d  e,f {shared}"))
            .with(format!("xkey: g,h i {shared}"))
    });
    let node = Front::start(&origin);
    let hits = || is_hit(&node.get("/a", &[]));
    let named = ["a b", "c", "d", "e,f", "g", "h", "i", "49"].map(|tag| (tag, true));
    for (tag, is_purged) in named.into_iter().chain([("a", false), ("e", false), ("g,h", false)]) {
        wait_until("a stored response", || hits() && node.keys().len() == 1);
        assert_eq!(purge(&node, &json!({ "tag": tag })), 200);
        assert_eq!(hits(), !is_purged, "{tag}");
    }
}

#[test]
fn a_response_is_stored_with_the_tags_that_fit() {
    // Too many, too long, and too much together with the head.
    for (count, width) in [(100, 1), (1, 1025), (12, 1000)] {
        let origin = Origin::start();
        origin.otherwise(move |_| {
            let words: Vec<String> =
                (0..count).map(|number: u32| format!("{number:0width$}")).collect();
            Reply::ok("body")
                .with("cache-control: max-age=3600")
                .with(format!("surrogate-key: first {}", words.join(" ")))
        });
        let node = Front::start(&origin);
        let hits = || is_hit(&node.get("/a", &[]));
        wait_until("a stored response", || hits() && node.keys().len() == 1);
        assert_eq!(purge(&node, &json!({ "tag": "first" })), 200);
        assert!(!hits(), "{count} of {width} bytes");
    }
}
