//! The table as a map, its memory, and readers beside a writer.
use std::collections::HashMap;
use std::sync::atomic::AtomicBool;

use proptest::prelude::*;
use straightway_testing::rounds;

use super::*;

/// A hash as good as a keyed one (SplitMix64), because a weaker one would give unrealistically good results.
fn mix(n: u64) -> u64 {
    let n = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}

fn place(unit: u64) -> Location {
    Location::new(unit + 1, 9, 100)
}

fn all(table: &IndexTable) -> Vec<(u64, Location)> {
    let mut entries = Vec::new();
    for shard in 0..table.shard_count() {
        let start = entries.len();
        table.copy_shard(shard, &mut entries);
        entries[start..].sort_unstable_by_key(|(hash, _)| *hash);
    }
    entries
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Runs of keys, so that the table grows while keys are removed.
    #[test]
    fn behaves_as_a_map(
        ops in proptest::collection::vec((0..4u8, 0..12_000u64, 1..2_000u64, 0..9u64), 1..40)
    ) {
        let table = IndexTable::new(1 << 20);
        let mut model: HashMap<u64, Location> = HashMap::new();
        for (op, start, keys, version) in ops {
            for key in start..start + keys {
                let hash = mix(key);
                let location = place(key * 10 + version);
                match op {
                    0 | 1 => prop_assert_eq!(
                        table.insert(hash, location),
                        Ok(model.insert(hash, location))
                    ),
                    2 => prop_assert_eq!(table.remove(hash), model.remove(&hash)),
                    _ => {
                        let right = model.get(&hash) == Some(&location);
                        prop_assert_eq!(table.remove_if(hash, location), right);
                        if right {
                            model.remove(&hash);
                        }
                    }
                }
                prop_assert_eq!(table.find(hash), model.get(&hash).copied());
            }
            prop_assert_eq!(table.len(), model.len() as u64);
        }
        let mut expected: Vec<_> = model.into_iter().collect();
        expected.sort_unstable_by_key(|(hash, _)| *hash);
        prop_assert_eq!(all(&table), expected);
    }
}

#[test]
fn an_entry_takes_17_to_24_bytes_from_10_000_entries_on() {
    // The larger one is reserved, since growing takes long without optimization.
    for (entries, reserved) in [(100_000, 0), (1_000_000, 950_000)].into_iter().take(rounds(1, 2)) {
        let table = IndexTable::new(1 << 30);
        assert!(table.memory_bytes() < 100_000, "{} bytes when empty", table.memory_bytes());
        table.reserve(reserved);
        for entry in 1..=entries {
            assert_eq!(table.insert(mix(entry), place(entry)), Ok(None));
            let bytes = table.memory_bytes();
            if entry >= reserved.max(10_000) {
                assert!((17 * entry..=24 * entry).contains(&bytes), "{bytes} bytes for {entry}");
            }
        }
    }
}

/// In the order of a checkpoint.
#[test]
fn takes_entries_in_the_order_of_their_hashes() {
    for (entries, reserved) in [(100, 0), (10_000, 0), (50_000, 0), (50_000, 50_000)] {
        let table = IndexTable::new(1 << 26);
        table.reserve(reserved);
        let mut hashes: Vec<u64> = (0..entries).map(mix).collect();
        hashes.sort_unstable();
        for (hash, unit) in hashes.iter().zip(0..) {
            assert_eq!(table.insert(*hash, place(unit)), Ok(None));
        }
        assert!(all(&table).into_iter().eq(hashes.into_iter().zip((0..).map(place))));
        assert!(entries < 10_000 || table.memory_bytes() <= 24 * entries, "{entries} entries");
    }
}

#[test]
fn a_full_table_refuses_new_entries_and_stays_unchanged() {
    let table = IndexTable::new(1 << 18);
    let refused = (0..100_000).find(|n| table.insert(mix(*n), place(*n)).is_err());
    let entries = refused.expect("a limit");
    assert!(entries * 16 > (1 << 18) * 9 / 10, "{entries} entries in 256 KiB");
    assert!(table.memory_bytes() <= (1 << 18) + 1024);
    let before = all(&table);
    assert_eq!(table.insert(mix(entries), place(entries)), Err(IndexFull));
    assert_eq!((table.find(mix(entries)), table.len()), (None, entries));
    assert_eq!(all(&table), before);
    assert_eq!(table.insert(mix(5), place(7)), Ok(Some(place(5))), "an existing entry is replaced");
    assert_eq!(table.remove(mix(6)), Some(place(6)));
    assert_eq!(
        table.insert(mix(entries), place(entries)),
        Ok(None),
        "in the room that is free again"
    );
}

#[test]
fn marks_of_use_are_counted_up_to_three() {
    let table = IndexTable::new(0);
    let freq = || table.find(1).map(Location::use_count);
    assert_eq!(table.insert(1, place(1)), Ok(None));
    (0..5).for_each(|_| table.touch(1, place(1)));
    assert_eq!(freq(), Some(3));
    table.decrement_use_count(1, place(1));
    table.decrement_use_count(1, place(2));
    assert_eq!(freq(), Some(2), "another place is another object");
    assert!(table.remove_if(1, place(1)), "whatever its use");
}

/// Keys that stay are found by every reader at every moment, at places of their own, while they are overwritten, others
/// come and go, and the table grows from its smallest size to its largest.
#[test]
fn readers_never_miss_a_stable_key() {
    const STABLE: u64 = 500;
    let table = IndexTable::new(1 << 19);
    // The unit modulo STABLE identifies the key.
    let place_of = |key: u64, round: u64| place(key + STABLE * round);
    for key in 0..STABLE {
        assert_eq!(table.insert(mix(key), place_of(key, 0)), Ok(None));
    }
    let done = AtomicBool::new(false);
    let passing = |round: u64| mix(1 << 32 | round);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    for key in 0..STABLE {
                        let found = table.find(mix(key)).expect("never missing");
                        assert_eq!((found.offset_units() - 1) % STABLE, key, "a place of its own");
                        table.touch(mix(key), found);
                    }
                }
            });
        }
        let mut round = 0;
        while table.insert(passing(round), place(round)).is_ok() {
            round += 1;
            let key = round % STABLE;
            assert!(table.insert(mix(key), place_of(key, round)).is_ok_and(|was| was.is_some()));
            if round % 3 == 0 {
                assert!(table.remove(passing(round / 3)).is_some());
            }
        }
        done.store(true, Ordering::Relaxed);
    });
}
