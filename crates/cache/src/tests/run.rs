//! One run: its settings, its steps, and the checks at its end.
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use straightway_testing::{PATIENCE, Random, wait_until};

use super::disk::FaultEffect;
use super::keeps::NAMES;
use super::medium::{Crash, below};
use super::world::World;
use super::writes::FOLDERS;
use crate::{Purge, RawDiskCache};

/// Steps in a run.
const STEPS: usize = 200;
/// Lines of the history in the report of a failure.
const REPORTED: usize = 4000;
/// Entries of an index that is too small for all keys.
const FEW_ENTRIES: u64 = 32;

/// Counts of the cases that the runs have covered.
#[derive(Debug, Default)]
pub(super) struct RunTotals {
    pub(super) runs: u64,
    pub(super) crash_points: u64,
    pub(super) restarts: u64,
    pub(super) hits: u64,
}

/// The kinds of trouble in a run. Each run leaves out some, because one kind may hide the effects of another.
#[derive(Debug)]
struct Trouble {
    crashes: &'static [Crash],
    /// One in this many steps ends in a crash.
    crash_every: u64,
    effects: Vec<FaultEffect>,
    flips_data: bool,
    /// The copy of the metadata in which bits flip.
    flipped_side: Option<usize>,
    shrinks_index: bool,
    keeps: bool,
}

impl Trouble {
    fn new(random: &mut Random) -> Self {
        use FaultEffect::{
            DropPages, FlushError, FlushStall, NoSpace, ReadError, WriteError, WriteStall,
        };
        let all = [ReadError, WriteError, NoSpace, FlushError, WriteStall, FlushStall];
        let mut effects = vec![DropPages];
        effects.extend(all.into_iter().filter(|_| random.one_in(3)));
        Self {
            crashes: random.one_of(&[&[Crash::Kill][..], &[Crash::Kill, Crash::Power]]),
            crash_every: random.one_of(&[6, 15, 60]),
            effects,
            flips_data: random.one_in(2),
            flipped_side: random.one_in(3).then(|| below(random, 2)),
            shrinks_index: random.one_in(4),
            keeps: !random.one_in(4),
        }
    }
}

/// Runs a seed, and checks one in `stride` of its crash points. Panics with a report if a promise is broken.
pub(super) fn run(seed: u64, stride: u64, totals: &mut RunTotals) {
    let mut random = Random::new(seed);
    // From 8 MiB on, the journal is long enough for several starts without a checkpoint.
    let size = random.one_of(&[2, 2, 4, 8]) << 20;
    let keys = (0..random.one_of(&[12, 48])).map(|n| format!("{}{n}", FOLDERS[n % FOLDERS.len()]));
    let mut world = World::new(seed, size, keys.collect());
    world.stride = stride;
    world.builder.verify_ahead = random.one_of(&[0, 64 << 20]);
    world.builder.metadata_cache = random.one_of(&[4096, 1 << 20]);
    let trouble = Trouble::new(&mut random);
    // By the seed, so that the fixed seeds have each: no frames, too few, and enough.
    world.memory = [0, 4 << 20, 16 << 20][(seed % 3) as usize];
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        world.start(None);
        // Each step has its own numbers, so that its outcome does not change the steps after it.
        (0..STEPS).for_each(|_| step(&mut world, &trouble, &mut Random::new(random.next_u64())));
        recovers(&mut world, &mut random);
    }));
    if let Err(panic) = outcome {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let what = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
        println!("{}", world.history[world.history.len().saturating_sub(REPORTED)..].join("\n"));
        panic!(
            "seed {seed}: {what}\n{size} bytes, {trouble:?}\n\
             replay: SIM_SEED={seed} cargo t --lib promises_under_faults"
        );
    }
    totals.runs += 1;
    totals.crash_points += world.crash_points;
    totals.restarts += world.restarts;
    totals.hits += world.hits;
}

fn step(world: &mut World, trouble: &Trouble, random: &mut Random) {
    let crash = random.one_in(trouble.crash_every).then(|| random.one_of(trouble.crashes));
    let cut = crash.filter(|_| random.one_in(2)).map(|crash| (crash, below(random, 9)));
    let after = &mut Random::new(random.next_u64());
    let any_key = world.any_key(random);
    // Other steps often meet the key of a running fetch.
    let key = &match &world.fetching {
        Some(call) if random.one_in(3) => call.version.key.clone(),
        _ => any_key,
    };
    world.clock.advance(1);
    match random.below(110) {
        0..25 => world.store(key, random, cut),
        25..29 => world.store_together(random, cut),
        29..39 => world.upload_slowly(key, random, cut),
        39..44 => world.renew(key, random, cut),
        44..48 => world.remove(key, cut),
        48..50 => world.discard(key, cut),
        50..55 => world.purge(key, random, cut),
        55..59 => world.checkpoint(random.one_in(2), random),
        59..63 => world.follow(random),
        63..66 => world.list(random),
        66..72 => world.arm(world.any_fault(&trouble.effects, random)),
        72..74 => world.disk.drop_pages(),
        74 => world.disk.release(),
        75 if crash.is_none() => reopen(world, random),
        76..80 if trouble.flips_data => world.flip_data(key, random),
        80 if trouble.flips_data => {
            world.flip_followed(random);
            world.follow(random);
        }
        81..84 => {
            trouble.flipped_side.into_iter().for_each(|side| world.flip_metadata(side, random));
        }
        84..92 => world.read(key, random),
        92..96 if trouble.keeps => world.change_keep(random, cut),
        100..110 => world.fetch(key, random),
        _ => drop(world.read_whole(key)),
    }
    if let Some(crash) = crash {
        world.crash(crash, cut.map_or(8, |(_, share)| share));
        restart(world, trouble, after);
    }
    world.settle();
}

/// Starts the cache after a crash. Faults and further crashes may hit the recovery.
fn restart(world: &mut World, trouble: &Trouble, random: &mut Random) {
    loop {
        if trouble.shrinks_index {
            world.builder.index_memory = random.one_in(2).then_some(FEW_ENTRIES * 18);
        }
        let fault = random.one_in(4).then(|| world.any_fault(&trouble.effects, random));
        world.start(fault);
        if !random.one_in(4) {
            break;
        }
        world.crash(random.one_of(trouble.crashes), below(random, 9));
    }
    world.check_keeps();
    if random.one_in(2) {
        world.list(random);
    }
    if random.one_in(2) {
        readable(world);
    }
}

/// Reads all keys, and returns those that have an object.
fn readable(world: &mut World) -> Vec<String> {
    world.keys.clone().into_iter().filter(|key| world.read_whole(key)).collect()
}

/// Closes or kills the cache between two operations, and starts it again. That loses nothing on a sound disk.
fn reopen(world: &mut World, random: &mut Random) {
    let counters = world.cache().engine().catalog.counters.clone();
    let evictions = counters.snapshot().evictions;
    let before = readable(world);
    if random.one_in(2) {
        world.close();
    } else {
        world.crash(Crash::Kill, 8);
    }
    world.start(None);
    let after = readable(world);
    let may_lose = world.is_damaged
        || world.disk.errors() > 0
        || world.builder.index_memory.is_some()
        || counters.snapshot().evictions + world.cache().stats().evictions > evictions;
    assert!(may_lose || before == after, "a restart changed {before:?} to {after:?}");
}

/// Once the faults have ended, stores succeed, all space can be used again, and no pin is left.
fn recovers(world: &mut World, random: &mut Random) {
    const LEN: usize = 30_000;
    world.note("the faults end".to_owned());
    world.disk.heal();
    world.uploads.clear();
    world.fetching = None;
    world.followers.clear();
    world.readers.clear();
    world.list(random);
    readable(world);
    world.check_keeps();
    world.stride = u64::MAX;
    let info = world.cache().info().clone();
    let fitting = info.capacity / LEN as u64;
    // The larger disks take too long to fill in every run.
    if fitting < 100 || random.one_in(4) {
        let deadline = Instant::now() + PATIENCE;
        // Hot and kept objects would keep their space. The first flush after a failed one may still be refused.
        let empty = async |cache: &RawDiskCache| {
            for name in NAMES {
                cache.release(name).await?;
            }
            cache.purge(Purge::All).await
        };
        while world.drive(empty(world.cache())).is_err() {
            assert!(Instant::now() < deadline, "purges fail although the faults have ended");
        }
        let keys: Vec<String> = (0..fitting).map(|number| format!("new/{number}")).collect();
        for key in &keys {
            // A busy machine may delay the reclaimer for longer than a store waits.
            while !world.store_plain(key, LEN) {
                assert!(Instant::now() < deadline, "stores fail although the faults have ended");
            }
        }
        let kept = keys.iter().filter(|key| world.read_whole(key)).count() as u64;
        assert!(
            kept >= fitting / 4 || info.index_slots < 2 * fitting,
            "only {kept} of {fitting} new objects are kept"
        );
    }
    wait_until("the release of all pins", || world.cache().zero_copy_stats_now().pins_held == 0);
    wait_until("the end of all reclaiming and writing", || {
        let segments = &world.cache().engine().catalog.segments;
        let space = segments.space.lock();
        space
            .map
            .segments()
            .all(|segment| !segment.is_draining && !segments.pins.is_pinned(segment.first_region))
    });
}
