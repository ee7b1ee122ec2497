//! Large bodies lie in parts: no object needs adjacent space, dead space is reused before live objects are evicted, and
//! an object is whole or a miss.
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use straightway_cache::{CacheError, ManualClock, Purge, RawDiskCache, StoreOptions};
use straightway_testing::crash_image;

use crate::support::{KIB, MIB, PATIENCE, Scratch, body, nothing_is_pinned};

/// Stores a body whose length is not announced.
async fn stream(cache: &RawDiskCache, key: &str, bytes: &Bytes) -> Result<(), CacheError> {
    let mut writer = cache.writer(key, None, StoreOptions::default()).await?;
    for chunk in bytes.chunks(100_000) {
        writer.write(chunk).await?;
    }
    writer.finish(None).await.map(|_| ())
}

#[tokio::test]
async fn purged_space_is_used_again_before_anything_live_goes() {
    let scratch = Scratch::new();
    let cache = scratch.builder(64 * MIB).max_object(20 * MIB as u64).open().await.expect("opened");
    for round in 0..4u64 {
        for key in 0..4u64 {
            let bytes = body(round << 8 | key, 12 * MIB + 77);
            stream(&cache, &format!("{round}/{key}"), &bytes).await.expect("stored");
        }
        for key in 0..4u64 {
            let found = cache.lookup_zero_copy(&format!("{round}/{key}")).await.expect("read");
            assert!(found == Some(body(round << 8 | key, 12 * MIB + 77)), "{round}/{key}");
        }
        assert_eq!(cache.stats().evictions, 0, "three quarters of the cache are in use");
        assert_eq!(cache.purge(Purge::All).await.expect("purged").objects, 4);
    }
}

/// Expired objects without readers lie between the remains of others.
#[tokio::test]
async fn expired_objects_do_not_keep_dead_space_from_being_used_again() {
    let scratch = Scratch::new();
    let clock = Arc::new(ManualClock::new(1_000_000));
    let cache = scratch.builder(64 * MIB).clock(clock.clone()).open().await.expect("opened");
    for key in 0..45u64 {
        let ttl = Some(Duration::from_mins(1));
        let options = StoreOptions { ttl, ..StoreOptions::default() };
        cache.store_with(&format!("{key}"), body(key, MIB / 2), options).await.expect("stored");
        // Objects in one extent, whose space is dead as soon as they are purged.
        for number in 0..8u64 {
            let key = format!("purged/{key}/{number}");
            cache.store(&key, body(number, 60 * KIB)).await.expect("stored");
        }
    }
    clock.advance(61_000);
    cache.purge(Purge::Prefix("purged/".into())).await.expect("purged");
    for key in 0..40u64 {
        cache.store(&format!("new/{key}"), body(key, MIB)).await.expect("stored");
    }
    assert_eq!(cache.stats().evictions, 0);
}

#[tokio::test]
async fn an_object_may_take_most_of_the_cache() {
    let scratch = Scratch::new();
    let cache = scratch.builder(64 * MIB).max_object(48 * MIB as u64).open().await.expect("opened");
    for round in 0..3u64 {
        let bytes = body(round, 45 * MIB);
        stream(&cache, "whale", &bytes).await.expect("stored");
        assert!(cache.lookup("whale").await.expect("read") == Some(bytes), "round {round}");
        assert!(cache.remove("whale").await.expect("removed"));
    }
}

/// Fills the cache several times with bodies of all sizes. All objects that are found are whole and right.
#[tokio::test]
async fn an_object_is_whole_or_a_miss() {
    let scratch = Scratch::new();
    let cache = scratch.cache(24 * MIB).await;
    let len = |key: u64| usize::try_from(key * 7919 % 3000).expect("small") * KIB + 1;
    for round in 0..6u64 {
        for key in 0..12u64 {
            cache
                .store(&format!("k{key}"), body(round << 8 | key, len(key + round)))
                .await
                .expect("stored");
        }
        let mut found = 0;
        for key in 0..12u64 {
            let Some(bytes) = cache.lookup(&format!("k{key}")).await.expect("read") else {
                continue;
            };
            assert!(bytes == body(round << 8 | key, len(key + round)), "k{key} in round {round}");
            found += 1;
        }
        assert!(found > 4, "{found}");
    }
    assert!(cache.stats().evictions > 0, "{:?}", cache.stats());
    nothing_is_pinned(&cache).await;
}

#[tokio::test]
async fn parts_of_uncommitted_bodies_are_removed_after_a_crash() {
    let scratch = Scratch::new();
    let cache = scratch.cache(64 * MIB).await;
    for key in 0..6u64 {
        cache.store(&format!("k{key}"), body(key, 5 * MIB)).await.expect("stored");
    }
    for key in 0..3u64 {
        cache.remove(&format!("k{key}")).await.expect("removed");
    }
    // A copy of the current file. The journal may or may not have removed the parts of removed objects.
    let image = crash_image(&scratch.path());
    let after = Scratch::new();
    std::fs::write(after.path(), image).expect("written");
    let cache = after.cache(64 * MIB).await;
    assert_eq!(cache.stats().objects, 3);
    for key in 3..6u64 {
        assert!(cache.lookup(&format!("k{key}")).await.expect("read") == Some(body(key, 5 * MIB)));
    }
    let deadline = Instant::now() + PATIENCE;
    // Extents are counted as up to an eighth longer than they are.
    while cache.stats().bytes > 18 * MIB as u64 {
        assert!(Instant::now() < deadline, "parts without an object stay: {:?}", cache.stats());
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn attributes_stay_beside_objects_of_any_size() {
    let scratch = Scratch::new();
    let cache = scratch.cache(24 * MIB).await;
    let attributes = body(99, 16 * KIB);
    for len in [0, 500, 60 * KIB, 3 * MIB] {
        let key = len.to_string();
        let mut writer = cache.writer(&key, None, StoreOptions::default()).await.expect("a writer");
        writer.write(&body(1, len)).await.expect("written");
        writer.set_attributes(attributes.clone()).expect("fits");
        let refused = writer.set_attributes(body(1, 16 * KIB + 1));
        assert!(matches!(refused, Err(CacheError::MetadataTooLong { .. })));
        writer.finish(None).await.expect("stored");
    }
    cache.close().await.expect("closed");
    drop(cache);
    let cache = scratch.cache(24 * MIB).await;
    for len in [0, 500, 60 * KIB, 3 * MIB] {
        let object = cache.open(&len.to_string()).await.expect("opened").expect("a hit");
        assert_eq!(object.attributes(), &attributes);
        let read = object.read(0..object.len(), straightway_buffer::Reason::SmallRead).await;
        assert!(read.expect("read") == body(1, len));
    }
}

#[tokio::test]
async fn bodies_that_share_writes_survive_a_restart_wherever_their_checksums_begin() {
    // The checksums follow the body in its last buffer, in the next one, or in both.
    let around = |end: usize| [end - 9, end - 8, end - 3, end, end + 1];
    let lens = [64 * KIB, 68 * KIB, 128 * KIB, 256 * KIB, MIB].map(around).concat();
    let scratch = Scratch::new();
    let cache = scratch.cache(128 * MIB).await;
    let store = async |len: usize| {
        let key = len.to_string();
        let bytes = body(len as u64, len);
        let mut writer = cache.writer(&key, None, StoreOptions::default()).await.expect("a writer");
        writer.share_writes();
        let following = writer.follow();
        writer.write(&bytes).await.expect("written");
        writer.finish(None).await.expect("stored");
        if len >= 64 * KIB {
            let last = following.copy(len as u64 - 1, 10).await.expect("followed");
            assert_eq!(last, Some(bytes.slice(len - 1..)), "{len}");
            assert_eq!(following.copy(len as u64, 10).await.expect("followed"), None, "{len}");
        }
    };
    futures_util::future::join_all(lens.iter().map(|len| store(*len))).await;
    cache.close().await.expect("closed");
    drop(cache);
    let cache = scratch.reopened(128 * MIB).await;
    for len in lens {
        let found = cache.lookup(&len.to_string()).await.expect("looked up");
        assert!(found == Some(body(len as u64, len)), "{len}");
    }
}
