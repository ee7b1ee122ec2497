//! What eviction copies and counts. The tests of which objects stay are in `src/tests/eviction.rs`.
use straightway_cache::StoreOptions;
use straightway_testing::skips_long_test;

use crate::support::{KIB, MIB, Scratch, body};

const SIZE: usize = 64 * MIB;

/// The eviction of one object leaves holes between the parts of the others.
#[tokio::test]
async fn unused_objects_are_not_copied() {
    let scratch = Scratch::new();
    let cache = scratch.cache(SIZE).await;
    let chunk = vec![1; 256 * KIB];
    let writer = async |key: String| {
        cache.writer(&key, None, StoreOptions::default()).await.expect("a writer")
    };
    for round in 0..14 {
        let mut long = writer(format!("long/{round}")).await;
        for key in 0..16 {
            long.write(&chunk).await.expect("written");
            let mut short = writer(format!("short/{round}/{key}")).await;
            short.write(&chunk).await.expect("written");
            short.finish(None).await.expect("stored");
        }
        long.finish(None).await.expect("stored");
    }
    let stats = cache.stats();
    assert!(stats.evictions > 0 && stats.reinsertions == 0, "{stats:?}");
}

#[tokio::test]
async fn all_evictions_for_a_full_index_are_counted() {
    if skips_long_test() {
        return;
    }
    for (len, count) in [(16 * KIB, 1400), (64 * KIB, 700)] {
        let scratch = Scratch::new();
        let builder = scratch.builder(2 * SIZE).index_memory(1000 * 18);
        let cache = builder.open().await.expect("opened");
        let bytes = body(1, len);
        for key in 0..count {
            cache.store(&key.to_string(), bytes.clone()).await.expect("stored");
        }
        cache.close().await.expect("closed");
        let stats = cache.stats();
        assert!(stats.evictions > 100 && stats.index_evictions == stats.evictions, "{stats:?}");
    }
}
