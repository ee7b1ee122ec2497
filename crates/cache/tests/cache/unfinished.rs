//! Unfinished bodies hold about the space that they have written, and never so much together that none can end.
use std::sync::Arc;

use bytes::Bytes;
use straightway_cache::{CacheError, ManualClock, ObjectWriter, RawDiskCache, StoreOptions};

use crate::support::{KIB, MIB, Scratch, body, nothing_is_pinned};

async fn begin(cache: &RawDiskCache, key: &str, len: Option<usize>) -> ObjectWriter {
    let len = len.map(|len| len as u64);
    cache.writer(key, len, StoreOptions::default()).await.expect("a writer")
}

async fn assert_stored(cache: &RawDiskCache, key: &str, bytes: &Bytes) {
    assert!(cache.lookup(key).await.expect("read").as_ref() == Some(bytes), "{key}");
}

#[tokio::test]
async fn a_slow_body_and_its_slow_reader_leave_the_other_space_to_others() {
    for announced in [Some(6 * MIB), None] {
        let scratch = Scratch::new();
        let cache = scratch.cache(32 * MIB).await;
        let bytes = body(1, 6 * MIB);
        let other = body(2, 400 * KIB);
        let mut slow = begin(&cache, "slow", announced).await;
        for chunk in bytes.chunks(64 * KIB) {
            slow.write(chunk).await.expect("written");
            cache.store("other", other.clone()).await.expect("stored meanwhile");
        }
        slow.finish(None).await.expect("stored");
        let reader = cache.open("slow").await.expect("opened").expect("a hit");
        cache.store("long", body(3, 8 * MIB)).await.expect("stored beside the reader");
        assert_stored(&cache, "slow", &bytes).await;
        drop(reader);
    }
}

/// The bodies are too short for segments of their own, so every segment gets a part of one.
#[tokio::test]
async fn many_slow_bodies_survive_while_eviction_laps_the_cache() {
    let scratch = Scratch::new();
    let clock = Arc::new(ManualClock::new(1_000_000));
    let cache = scratch.builder(16 * MIB).clock(clock.clone()).open().await.expect("opened");
    let other = body(99, 250 * KIB);
    let mut slow = Vec::new();
    for seed in 0..80 {
        let key = format!("slow/{seed}");
        let bytes = body(seed, 140 * KIB);
        let mut writer = begin(&cache, &key, (seed % 2 == 0).then_some(bytes.len())).await;
        writer.write(&bytes[..128 * KIB]).await.expect("written");
        slow.push((key, bytes, writer));
        // It counts as stalled from now on.
        clock.advance(2000);
        for again in 0..2 {
            cache.store(&format!("{seed}/{again}"), other.clone()).await.expect("stored meanwhile");
        }
    }
    assert!(cache.stats().evictions > 50);
    // Half of them are abandoned, and their space is enough for the rest.
    slow.truncate(40);
    let mut whole = 0;
    for (key, bytes, mut writer) in slow {
        writer.write(&bytes[128 * KIB..]).await.expect("written");
        writer.finish(None).await.expect("stored");
        if let Some(found) = cache.lookup(&key).await.expect("read") {
            assert!(found == bytes, "{key}");
            whole += 1;
        }
    }
    assert!(whole > 30, "{whole}");
    nothing_is_pinned(&cache).await;
    cache.purge(straightway_cache::Purge::All).await.expect("purged");
    straightway_testing::wait_until("removed parts", || cache.stats().bytes < MIB as u64);
}

#[tokio::test]
async fn of_many_simultaneous_bodies_as_many_are_stored_as_fit() {
    for announced in [Some(2 * MIB), None] {
        let scratch = Scratch::new();
        let clock = Arc::new(ManualClock::new(1_000_000));
        let cache = scratch.builder(32 * MIB).clock(clock).open().await.expect("opened");
        let bytes = body(1, 2 * MIB);
        cache.store("earlier", bytes.slice(..MIB)).await.expect("stored");
        let mut writers = Vec::new();
        for key in 0..60 {
            writers.push(begin(&cache, &key.to_string(), announced).await);
        }
        for chunk in bytes.chunks(64 * KIB) {
            for mut writer in std::mem::take(&mut writers) {
                match writer.write(chunk).await {
                    Ok(()) => writers.push(writer),
                    Err(CacheError::NoSpace { .. }) => {}
                    Err(error) => panic!("{error}"),
                }
            }
        }
        assert!((8..=11).contains(&writers.len()), "{} of 2 MiB in 32 MiB", writers.len());
        if announced.is_some() {
            let refused = cache.writer("late", Some(2 << 20), StoreOptions::default()).await;
            assert!(matches!(refused, Err(CacheError::NoSpace { .. })), "{refused:?}");
            assert_stored(&cache, "earlier", &bytes.slice(..MIB)).await;
        }
        for writer in writers {
            writer.finish(None).await.expect("stored");
        }
    }
}

#[tokio::test]
async fn stalled_bodies_that_announce_much_do_not_keep_others_out() {
    let scratch = Scratch::new();
    let clock = Arc::new(ManualClock::new(1_000_000));
    let cache = scratch.builder(32 * MIB).clock(clock.clone()).open().await.expect("opened");
    let bytes = body(1, 7 * MIB);
    let mut stalled = Vec::new();
    for key in 0..40 {
        let mut writer = begin(&cache, &key.to_string(), Some(bytes.len())).await;
        writer.write(&bytes[..128 * KIB]).await.expect("written");
        stalled.push(writer);
        cache.store("short", bytes.slice(..500 * KIB)).await.expect("stored at once");
        clock.advance(2000);
    }
    cache.store("long", bytes.clone()).await.expect("stored");
    assert_stored(&cache, "long", &bytes).await;
}

#[tokio::test]
async fn the_space_of_an_abandoned_body_is_used_before_objects_are_evicted() {
    let scratch = Scratch::new();
    let cache = scratch.cache(32 * MIB).await;
    let bytes = body(1, 7 * MIB);
    cache.store("kept", bytes.clone()).await.expect("stored");
    for _ in 0..6 {
        begin(&cache, "abandoned", None).await.write(&bytes).await.expect("written");
    }
    assert_eq!(cache.stats().evictions, 0);
    assert_stored(&cache, "kept", &bytes).await;
}

#[tokio::test]
async fn a_single_body_may_be_longer_than_the_budget() {
    let scratch = Scratch::new();
    let cache = scratch.builder(64 * MIB).max_object(u64::MAX).open().await.expect("opened");
    let bytes = body(1, 2 * MIB);
    for key in 0..20 {
        cache.store(&key.to_string(), bytes.clone()).await.expect("stored");
    }
    let len = usize::try_from(cache.info().capacity / 4 * 3).expect("small");
    let mut writer = begin(&cache, "longest", Some(len)).await;
    for at in (0..len).step_by(bytes.len()) {
        writer.write(&bytes[..bytes.len().min(len - at)]).await.expect("written");
        cache.store("other", bytes.slice(..300 * KIB)).await.expect("stored meanwhile");
    }
    writer.finish(None).await.expect("stored");
}
