//! The cost of handing out an object: a number of heap allocations that does not grow with its size, and no heap memory
//! for the body.
// Other systems verify a body for each reader.
#![cfg(all(target_os = "linux", not(straightway_fallback)))]
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
mod support;

use straightway_testing::CountingAllocator;
use support::{KIB, MIB, Scratch, body};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator::new();

#[tokio::test]
async fn handing_out_costs_the_same_few_allocations_at_every_size() {
    let scratch = Scratch::new();
    let cache = scratch.cache(128 * MIB).await;
    let sizes = [64 * KIB, MIB, 16 * MIB];
    for len in sizes {
        let key = len.to_string();
        cache.store(&key, body(1, len)).await.expect("stored");
        // Verified and brought into memory once.
        drop(cache.lookup_zero_copy(&key).await.expect("looked up"));
    }
    let copied = cache.zero_copy_stats().await.bytes_copied;
    let mut costs = Vec::new();
    for len in sizes {
        let key = len.to_string();
        // The least of several runs: the cache's own threads may allocate at any time.
        let cost = async || {
            let watch = ALLOCATOR.watch();
            let found = cache.lookup_zero_copy(&key).await.expect("looked up").expect("a hit");
            assert_eq!(found.len(), len);
            drop(found);
            watch.finish()
        };
        let mut least = cost().await;
        for _ in 0..20 {
            least = least.min(cost().await);
        }
        costs.push(least);
    }
    println!("allocations and bytes per hand-out: {costs:?}");
    assert!(costs.iter().all(|cost| *cost <= costs[0]), "it grows with the size: {costs:?}");
    assert!(costs[0].0 <= 4 && costs[0].1 <= 512, "{costs:?}");
    assert_eq!(cache.zero_copy_stats().await.bytes_copied, copied, "nothing was copied");
}
