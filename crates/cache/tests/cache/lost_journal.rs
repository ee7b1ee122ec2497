//! Journal blocks that are lost in both copies, as on a medium that reports a flush too early. The cache may lose
//! objects, or start empty, but it never returns an older version or a removed object.
use std::collections::BTreeMap;

use straightway_testing::{crash_image, restore_image, rounds};

use crate::support::{KIB, MIB, Scratch, body};

const BLOCK: usize = 4096;

/// The two places of each journal block, by its number.
fn journal_blocks(image: &[u8]) -> BTreeMap<u64, Vec<usize>> {
    let mut found: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
    for (n, block) in image.as_chunks::<BLOCK>().0.iter().enumerate() {
        if block.starts_with(b"SwJournl") {
            let seq = u64::from_le_bytes(block[16..24].try_into().expect("eight bytes"));
            found.entry(seq).or_default().push(n * BLOCK);
        }
    }
    found
}

/// The last block that the journal itself calls flushed.
fn flushed(image: &[u8], blocks: &BTreeMap<u64, Vec<usize>>) -> u64 {
    let (_, places) = blocks.last_key_value().expect("a journal");
    u64::from_le_bytes(image[places[0] + 24..places[0] + 32].try_into().expect("eight bytes"))
}

/// After a power failure, all changes are lost that were not flushed. If a key was evicted because the index was full,
/// and then stored again, a lookup returns the new bytes or a miss.
#[tokio::test]
async fn a_displaced_version_does_not_come_back_after_its_key_was_stored_again() {
    let scratch = Scratch::new();
    // Room for 80 objects in the index, and a journal that is long enough to need no checkpoint.
    let open = |scratch: &Scratch| scratch.builder(64 * MIB).index_memory(80 * 18).open();
    let cache = open(&scratch).await.expect("opened");
    for wave in [0..100u64, 100..200] {
        // Together, so that they share journal blocks.
        let stores = wave.clone().map(|key| {
            let cache = &cache;
            async move { cache.store(&format!("k{key}"), body(key, 2 * KIB)).await }
        });
        futures_util::future::try_join_all(stores).await.expect("stored");
        // Marks of use are not journaled, so replaying the journal may evict other objects.
        for used in wave.step_by(3) {
            drop(cache.lookup(&format!("k{used}")).await.expect("looked up"));
        }
    }
    let mut displaced = Vec::new();
    for key in 0..200u64 {
        if !cache.contains(&format!("k{key}")).await.expect("looked up") {
            displaced.push(key);
        }
    }
    assert!(displaced.len() > 100, "{displaced:?}");
    for key in displaced.into_iter().step_by(rounds(32, 8)) {
        // An overwrite flushes all that was journaled so far.
        for _ in 0..2 {
            cache.store("flush", body(key, KIB)).await.expect("stored");
        }
        cache.store(&format!("k{key}"), body(1000 + key, 2 * KIB)).await.expect("stored again");
        // A block that is only needed to record how far the earlier ones were flushed.
        cache.store("next", body(key, KIB)).await.expect("stored");
        let mut lost = crash_image(&scratch.path());
        let blocks = journal_blocks(&lost);
        let first_lost = flushed(&lost, &blocks) + 1;
        assert!(first_lost > 1, "something was flushed");
        for (_, places) in blocks.range(first_lost..) {
            for place in places {
                lost[*place..place + BLOCK].fill(0);
            }
        }
        let other = Scratch::new();
        std::fs::write(other.path(), &lost).expect("written");
        let after = open(&other).await.expect("opened");
        let bytes = after.lookup(&format!("k{key}")).await.expect("looked up");
        assert!(bytes.is_none_or(|bytes| bytes == body(1000 + key, 2 * KIB)), "k{key} went back");
    }
}

#[tokio::test]
async fn a_lost_block_costs_objects_and_never_brings_back_older_ones() {
    let scratch = Scratch::new();
    // Large enough that no checkpoint is written meanwhile, so only the journal has the changes.
    let cache = scratch.cache(64 * MIB).await;
    // New keys, overwrites and removals, each in a journal block of its own.
    for key in 0..12u64 {
        cache.store(&format!("k{key}"), body(key, 2 * KIB)).await.expect("stored");
    }
    for key in 0..6u64 {
        cache.store(&format!("k{key}"), body(100 + key, 100 * KIB)).await.expect("stored again");
    }
    for key in [0, 6, 7] {
        cache.remove(&format!("k{key}")).await.expect("removed");
    }
    cache.store("last", body(500, 3 * KIB)).await.expect("stored");
    // As the file is now, without the checkpoint that closing would write.
    let image = crash_image(&scratch.path());
    cache.close().await.expect("closed");
    drop(cache);
    let blocks = journal_blocks(&image);
    assert!(blocks.len() >= 20 && blocks.values().all(|places| places.len() == 2), "{blocks:?}");
    let mut empty = 0;
    let mut partial = 0;
    // From the end, because only the loss of the last blocks gives a partial start.
    for places in blocks.values().rev().step_by(rounds(5, 1)) {
        let mut damaged = image.clone();
        for place in places {
            damaged[*place..place + BLOCK].fill(0);
        }
        restore_image(&scratch.path(), &damaged);
        let cache = scratch.cache(64 * MIB).await;
        let mut found = 0;
        for key in 0..12u64 {
            let Some(bytes) = cache.lookup(&format!("k{key}")).await.expect("looked up") else {
                continue;
            };
            found += 1;
            let right = match key {
                1..=5 => body(100 + key, 100 * KIB),
                8..=11 => body(key, 2 * KIB),
                _ => panic!("k{key} was removed"),
            };
            assert!(bytes == right, "k{key}: an older version came back");
        }
        if found == 0 {
            empty += 1;
        } else {
            partial += 1;
        }
        // The cache still works: an object stored now survives the next start.
        cache.store("after", body(9, 5 * KIB)).await.expect("stored");
        cache.close().await.expect("closed");
        drop(cache);
        let cache = scratch.cache(64 * MIB).await;
        assert_eq!(cache.lookup("after").await.expect("looked up"), Some(body(9, 5 * KIB)));
        cache.close().await.expect("closed");
    }
    println!(
        "{} blocks lost one at a time: {empty} empty starts, {partial} partial ones",
        blocks.len()
    );
    // The loss of the last blocks cannot be detected. The loss of an earlier one can.
    assert!(partial > 0 && empty > 0);
}
