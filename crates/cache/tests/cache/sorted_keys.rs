//! Keys in their order, and objects that count as used without being read.
use crate::support::{KIB, MIB, Scratch, body};

#[tokio::test]
async fn keys_come_in_order_after_the_one_that_is_named() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    for key in ["b/2", "a", "b/10", "b0", "b/1", "b/3"] {
        cache.store(key, body(1, KIB)).await.expect("stored");
    }
    assert!(cache.remove("b/10").await.expect("removed"));
    let keys = async |prefix, after, at_most| {
        cache.sorted_keys(prefix, after, at_most).await.expect("complete")
    };
    assert_eq!(keys("", None, 10).await, ["a", "b/1", "b/2", "b/3", "b0"]);
    assert_eq!(keys("b/", None, 2).await, ["b/1", "b/2"]);
    assert!(keys("b/", None, 0).await.is_empty());
    assert_eq!(keys("b/", Some("b/2"), 2).await, ["b/3"]);
    assert!(keys("b/", Some("b/3"), 2).await.is_empty());
    assert!(cache.touch("a").await.expect("found"));
    assert!(!cache.touch("b/10").await.expect("looked up"));
}
