//! Results of `lookup_zero_copy` that the caller holds never stop stores, whatever their size and number.
// Other systems copy more bodies.
#![cfg(all(target_os = "linux", not(straightway_fallback)))]
use bytes::Bytes;
use straightway_cache::{CacheBuilder, CacheError, RawDiskCache, StoreOptions, ZeroCopyConfig};

use crate::support::{KIB, MIB, Scratch, body, nothing_is_pinned};

async fn look_up(cache: &RawDiskCache, key: &str) -> Option<Bytes> {
    cache.lookup_zero_copy(key).await.expect("looked up")
}

/// Stores twice the cache's size in objects of `len` bytes, and holds every `step`-th one. Then stores the largest objects.
async fn hold_and_store(builder: CacheBuilder, len: usize, step: usize) {
    let config = ZeroCopyConfig { mmap_threshold: 1, ..ZeroCopyConfig::default() };
    let cache = builder.zero_copy(config).open().await.expect("opened");
    let capacity = usize::try_from(cache.info().capacity).unwrap();
    let count = 2 * capacity / len;
    let source = body(1, len + count);
    let mut held = Vec::new();
    for number in 0..count {
        let key = number.to_string();
        let stored = source.slice(number..number + len);
        cache.store(&key, stored.clone()).await.expect("stored");
        if number % step == 0 {
            held.extend(look_up(&cache, &key).await.map(|found| (found, stored)));
        }
    }
    let largest = body(2, usize::try_from(cache.info().max_object).unwrap());
    for key in ["a", "b", "c"] {
        cache.store(key, largest.clone()).await.expect("the largest object is stored");
    }
    assert!(held.iter().all(|(found, stored)| found == stored));
    assert!(cache.zero_copy_stats().await.mmap_skipped > 0, "the limit was not reached");
    drop(held);
    nothing_is_pinned(&cache).await;
    cache.store("after", body(3, KIB)).await.expect("stored");
    let after = look_up(&cache, "after").await.expect("a hit");
    assert!(cache.locate(&after).is_some(), "the limit is free again");
}

#[tokio::test]
async fn a_few_held_bodies_in_each_segment_do_not_stop_stores() {
    for (size, len, step) in
        [(8 * MIB, 20 * KIB, 2), (16 * MIB, 100 * KIB, 2), (16 * MIB, 50 * KIB, 4)]
    {
        let scratch = Scratch::new();
        hold_and_store(scratch.builder(size), len, step).await;
    }
}

#[tokio::test]
async fn held_bodies_of_many_parts_do_not_stop_stores() {
    for (size, len) in [(8 * MIB, 100 * KIB), (16 * MIB, 700 * KIB), (16 * MIB, 3 * MIB)] {
        let scratch = Scratch::new();
        hold_and_store(scratch.builder(size), len, 1).await;
    }
}

#[tokio::test]
async fn held_bodies_leave_room_for_a_raised_object_limit() {
    let scratch = Scratch::new();
    hold_and_store(scratch.builder(16 * MIB).max_object(9 * MIB as u64), 300 * KIB, 1).await;
}

#[tokio::test]
async fn held_bodies_leave_room_for_stores_that_run_at_once() {
    let scratch = Scratch::new();
    let cache = scratch.cache(64 * MIB).await;
    let source = body(1, 11 * MIB);
    let mut held = Vec::new();
    for key in (0..128).map(|number| number.to_string()) {
        cache.store(&key, source.slice(..500 * KIB)).await.expect("stored");
        held.push(look_up(&cache, &key).await.expect("a hit"));
    }
    let mut writers = Vec::new();
    for key in ["a", "b", "c"] {
        let len = Some(source.len() as u64);
        let mut writer = cache.writer(key, len, StoreOptions::default()).await.expect("admitted");
        writer.write(&source).await.expect("written");
        writers.push(writer);
    }
    for writer in writers {
        writer.finish(None).await.expect("stored");
    }
}

#[tokio::test]
async fn a_body_above_the_limit_is_mapped_while_no_other_is_held() {
    let scratch = Scratch::new();
    let cache = scratch.builder(32 * MIB).max_object(u64::MAX).open().await.expect("opened");
    cache.store("k", body(1, 18 * MIB)).await.expect("stored");
    let _held = [look_up(&cache, "k").await, look_up(&cache, "k").await];
    assert_eq!(cache.zero_copy_stats().await.bytes_copied, 0);
}

#[tokio::test]
async fn a_segment_counts_once_for_all_its_bodies() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    cache.store("k", body(1, 3 * MIB)).await.expect("stored");
    let mut held = Vec::new();
    for _ in 0..1000 {
        held.push(look_up(&cache, "k").await.expect("a hit"));
    }
    assert_eq!(cache.zero_copy_stats().await.bytes_copied, 0);
}

#[tokio::test]
async fn a_sixteenth_of_the_cache_is_held_without_a_copy() {
    let scratch = Scratch::new();
    let cache = scratch.cache(128 * MIB).await;
    let mut held = Vec::new();
    for number in 0..128 {
        let key = number.to_string();
        cache.store(&key, body(number, 64 * KIB)).await.expect("stored");
        held.push(look_up(&cache, &key).await.expect("a hit"));
    }
    assert_eq!(cache.zero_copy_stats().await.bytes_copied, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_that_hold_and_release_at_once_share_the_limit() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    let tasks = [0, 1, 2, 3].map(|task| {
        let cache = cache.clone();
        tokio::spawn(async move {
            let stored = body(task, 200 * KIB);
            let mut held = Vec::new();
            for number in 0..60 {
                let key = format!("{task}/{number}");
                cache.store(&key, stored.clone()).await.expect("stored");
                held.extend(look_up(&cache, &key).await);
                if number % 3 == 0 {
                    held.pop();
                }
            }
            assert!(held.iter().all(|found| *found == stored));
            held
        })
    });
    let held = futures_util::future::try_join_all(tasks).await.expect("no task failed");
    let mapped = held.iter().flatten().filter(|found| cache.locate(found).is_some());
    assert!(mapped.map(Bytes::len).sum::<usize>() <= 4 * MIB);
}

#[tokio::test]
async fn a_refusal_to_reopen_names_the_held_body_or_the_other_process() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    cache.store("k", body(1, 100 * KIB)).await.expect("stored");
    let held = look_up(&cache, "k").await.expect("a hit");
    cache.close().await.expect("closed");
    drop(cache);
    let link = scratch.path().with_extension("link");
    std::os::unix::fs::symlink(scratch.path(), &link).expect("linked");
    let (opened, linked) = tokio::join!(
        scratch.builder(16 * MIB).open(),
        RawDiskCache::builder(&link).size(16 * MIB as u64).open()
    );
    drop(held);
    for error in [opened.expect_err("locked"), linked.expect_err("locked")] {
        assert!(matches!(error, CacheError::InUse { .. }), "{error:?}");
        let message = error.to_string();
        assert!(message.contains("a body") && !message.contains("process"), "{message}");
    }
    drop(scratch.reopened(16 * MIB).await);

    // A lock that no cache of this process has taken.
    let other = std::fs::File::open(scratch.path()).expect("opened");
    other.lock().expect("locked");
    let message = scratch.builder(16 * MIB).open().await.expect_err("locked").to_string();
    assert!(message.contains("in use by another process"), "{message}");
}
