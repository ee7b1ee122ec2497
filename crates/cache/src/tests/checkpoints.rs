//! When a cache with a large index writes checkpoints, and what is durable between them.
use std::time::{Duration, Instant};

use super::disk::{Fault, FaultEffect};
use super::medium::Crash;
use super::world::World;
use crate::durable::checkpoint;
use crate::durable::schedule::CheckpointSchedule;
use crate::format::layout::ENTRIES_PER_PAGE;
use crate::format::location::Location;

const INDEX_PAGES: u64 = 40;

/// A cache in which the test takes the place of the checkpoint thread.
struct ScheduledCache {
    world: World,
    schedule: CheckpointSchedule,
    now: Instant,
}

impl ScheduledCache {
    fn new() -> Self {
        let mut world = World::new(1, 32 << 20, Vec::new());
        world.stride = u64::MAX;
        world.start_without_sorted_keys();
        world.cache().engine().committer.journal.stop();
        assert!(world.store_plain("first", 1));
        let engine = world.cache().engine();
        let index = &engine.catalog.index;
        let location = index.find(engine.catalog.hash("first")).expect("indexed");
        for number in 1..INDEX_PAGES * ENTRIES_PER_PAGE {
            index.insert(number.wrapping_mul(0x9e37_79b9_7f4a_7c15), location).expect("room");
        }
        checkpoint::write(&engine.durable).expect("written");
        let now = Instant::now();
        Self { world, schedule: CheckpointSchedule::new(now), now }
    }

    /// Whether a checkpoint is written after this time. `None` after an error.
    fn writes_after(&mut self, minutes: u64) -> Option<bool> {
        self.now += Duration::from_mins(minutes);
        let cache = self.world.cache();
        let before = cache.stats().checkpoints;
        self.schedule.step(&cache.engine().durable, self.now).ok()?;
        Some(cache.stats().checkpoints > before)
    }

    fn hit(&self) {
        assert!(self.world.drive(self.world.cache().touch("first")).expect("looked up"));
    }

    fn fail_once(&mut self, effect: FaultEffect) {
        self.world.arm(Fault { effect, area: 0..u64::MAX, after: 0, times: 1 });
    }
}

#[test]
fn one_store_is_flushed_once_and_causes_no_checkpoint() {
    let mut cache = ScheduledCache::new();
    assert!(cache.world.store_plain("new", 1));
    assert_eq!(cache.writes_after(1), Some(false));
    cache.world.catch_up();
    assert_eq!(cache.writes_after(23 * 60), Some(false));
    assert!(cache.world.disk.take_events().is_empty());
    cache.world.lose_power(|_| true);
    cache.world.start_without_sorted_keys();
    assert!(cache.world.read_whole("new"));
}

#[test]
fn one_store_reaches_a_checkpoint_within_a_day() {
    let mut cache = ScheduledCache::new();
    assert!(cache.world.store_plain("new", 1));
    assert_eq!(cache.writes_after(24 * 60), Some(true));
    assert_eq!(cache.writes_after(10_000), Some(false));
}

#[test]
fn a_checkpoint_is_written_once_the_journal_has_cost_as_much() {
    let mut cache = ScheduledCache::new();
    let stores = (1..INDEX_PAGES).find(|number| {
        assert!(cache.world.store_plain(&number.to_string(), 1));
        cache.writes_after(1) == Some(true)
    });
    assert_eq!(stores, Some(INDEX_PAGES / 2 + 2));
    assert_eq!(cache.writes_after(1), Some(false));
}

#[test]
fn hits_alone_cause_a_late_checkpoint_that_keeps_their_marks() {
    let mut cache = ScheduledCache::new();
    cache.hit();
    assert_eq!(cache.writes_after(1), Some(false));
    assert_eq!(cache.writes_after(1), Some(true));
    assert_eq!(cache.writes_after(10_000), Some(false));
    cache.world.crash(Crash::Kill, 8);
    cache.world.start_without_sorted_keys();
    let catalog = &cache.world.cache().engine().catalog;
    assert_eq!(catalog.index.find(catalog.hash("first")).map(Location::use_count), Some(1));
}

#[test]
fn a_checkpoint_follows_a_failed_flush() {
    let mut cache = ScheduledCache::new();
    assert!(cache.world.store_plain("new", 1));
    cache.fail_once(FaultEffect::FlushError);
    assert!(cache.world.cache().engine().disk.flush().is_err());
    assert_eq!(cache.writes_after(1), Some(true));
    assert_eq!(cache.writes_after(1), Some(false));
}

#[test]
fn a_failed_checkpoint_is_repeated() {
    let mut cache = ScheduledCache::new();
    cache.hit();
    cache.fail_once(FaultEffect::WriteError);
    assert_eq!(cache.writes_after(2), None);
    assert_eq!(cache.writes_after(0), Some(true));
}
