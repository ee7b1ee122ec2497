//! Which objects stay when space runs out.
//!
//! The policy adapts, so one lost or late ghost can change all later evictions. So that runs repeat, the secret of the hashes is
//! fixed, no sorted keys are written, and the reclaimer works only between the stores. `SIM_SEED` sets another secret, for which the
//! bounds need not hold.
use std::ops::Range;
use std::time::Instant;

use bytes::Bytes;
use straightway_buffer::Reason;
use straightway_testing::{PATIENCE, random_bytes};

use super::world::World;

const SIZE: usize = 64 << 20;
const OBJECT: usize = 500 << 10;

fn world() -> World {
    let seed = std::env::var("SIM_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let mut world = World::new(seed, SIZE as u64, Vec::new());
    world.start_without_sorted_keys();
    world
}

/// Stores an object that fits into the free space, and only then lets the reclaimer free space for the next one.
fn store_and_reclaim(world: &World, key: &str, bytes: Bytes) {
    let catalog = &world.cache().engine().catalog;
    let no_eviction = catalog.keeps.eviction_lock.lock();
    world.drive(world.cache().store(key, bytes)).expect("stored");
    drop(no_eviction);
    let deadline = Instant::now() + PATIENCE;
    while catalog.segments.is_low_on_space() {
        assert!(Instant::now() < deadline, "no space was freed after {key}");
        // The reclaimer stops after a few turns, even if its copies have taken the freed space.
        catalog.free_ahead_if_low();
        std::thread::yield_now();
    }
    // No crash is checked, and the events hold all written bytes.
    drop(world.disk.take_events());
}

fn store(world: &World, name: &str, keys: Range<usize>) {
    let bytes = Bytes::from(vec![7; OBJECT]);
    for key in keys {
        store_and_reclaim(world, &format!("{name}/{key}"), bytes.clone());
    }
}

/// Stores twice the size of the file, and reads nothing.
fn scan(world: &World) {
    store(world, "scan", 0..2 * SIZE / OBJECT);
}

/// Uses objects, and counts those that exist.
fn used(world: &World, name: &str, keys: Range<usize>) -> usize {
    let touch = |key: &String| world.drive(world.cache().touch(key)).expect("looked up");
    keys.map(|key| format!("{name}/{key}")).filter(touch).count()
}

#[test]
fn hot_objects_side_by_side_survive_a_scan() {
    let world = world();
    store(&world, "hot", 0..60);
    for _ in 0..3 {
        used(&world, "hot", 0..60);
    }
    scan(&world);
    assert_eq!(used(&world, "hot", 0..60), 60);
    let stats = world.cache().stats();
    assert!(stats.reinsertions < 20, "their segments were spared: {stats:?}");
}

#[test]
fn hot_objects_between_cold_ones_are_copied_and_counted() {
    let world = world();
    for key in 0..8 {
        store(&world, "hot", key..key + 1);
        store(&world, "cold", 9 * key..9 * key + 9);
    }
    for _ in 0..3 {
        used(&world, "hot", 0..8);
    }
    scan(&world);
    assert_eq!(used(&world, "hot", 0..8), 8);
    let stats = world.cache().stats();
    assert!(stats.reinsertions >= 4, "{stats:?}");
}

#[test]
fn an_object_of_which_one_range_is_read_stays_whole() {
    let world = world();
    store(&world, "cold", 0..3);
    let bytes = Bytes::from(random_bytes(1, 12 << 20));
    store_and_reclaim(&world, "video", bytes.clone());
    let object = world.drive(world.cache().open("video")).expect("opened").expect("a hit");
    world.drive(object.read(0..1000, Reason::Relocate)).expect("read");
    drop(object);
    scan(&world);
    assert!(world.drive(world.cache().lookup("video")).expect("read") == Some(bytes));
}

#[test]
fn a_key_that_returns_after_its_eviction_survives_a_scan() {
    let world = world();
    store(&world, "back", 0..10);
    store(&world, "cold", 0..SIZE / OBJECT);
    assert_eq!(used(&world, "back", 0..10), 0);
    store(&world, "back", 0..10);
    scan(&world);
    assert_eq!(used(&world, "back", 0..10), 10);
}

#[test]
fn objects_that_were_used_long_ago_give_way_to_new_ones() {
    const LAG: usize = 25;
    let world = world();
    for key in 0..SIZE / OBJECT {
        store(&world, "old", key..key + 1);
        used(&world, "old", key..key + 1);
    }
    // Each new object is asked for once more, after a fifth of the file.
    let mut late_hits = 0;
    for key in LAG..200 {
        store(&world, "new", key..key + 1);
        let again = key - LAG..key - LAG + 1;
        if used(&world, "new", again.clone()) == 0 {
            store(&world, "new", again);
        } else if key >= 150 {
            late_hits += 1;
        }
    }
    println!("{late_hits} of 50");
    assert!(late_hits >= 35);
}

/// Asks for objects in turn, stores the missing ones, and counts the hits.
fn pull(world: &World, name: &str, keys: Range<usize>) -> usize {
    let mut hits = 0;
    for key in keys {
        if used(world, name, key..key + 1) == 1 {
            hits += 1;
        } else {
            store(world, name, key..key + 1);
        }
    }
    hits
}

#[test]
fn a_loop_that_is_larger_than_the_cache_has_hits_and_gives_way_to_the_next_one() {
    const KEYS: usize = SIZE / OBJECT * 9 / 8;
    let world = world();
    for name in ["first", "second"] {
        let mut hits = Vec::new();
        for _ in 0..5 {
            hits.push(pull(&world, name, 0..KEYS));
        }
        println!("{name}: {hits:?} of {KEYS}");
        assert!(hits[3] + hits[4] >= 2 * KEYS * 35 / 100);
    }
}
