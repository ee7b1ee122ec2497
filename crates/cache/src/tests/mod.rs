//! The fault simulator: the real cache, with its threads, over a simulated disk.
//!
//! A seed decides the settings, the operations and the faults of a run ([`run`]). A [`model`] says which versions each
//! key may have. Every write and flush of the run is also a crash point: the disk as a crash there would leave it is
//! recovered and compared with the model ([`crash`]). In [`two_disks`], one of two disks vanishes and returns.
//!
//! **Replay.** The driver does one operation at a time and, on Linux, waits until the cache's threads sleep ([`idle`]).
//! The operations and faults of a seed are always the same. The order of writes is not, where two threads work at the
//! same time, and a fault that is armed for the n-th write then hits another one. So a failure prints all steps, and a
//! replay tries its seed several times.
mod checkpoints;
mod crash;
mod disk;
mod eviction;
mod failed_reads;
mod faults;
mod fetches;
mod found;
mod idle;
mod keeps;
mod kept_objects;
mod medium;
mod mending;
mod model;
mod reads;
mod run;
mod two_disks;
mod world;
mod writes;

use run::RunTotals;
use straightway_testing::rounds;

/// Attempts to repeat the failure of a seed.
const REPLAYS: u64 = 20;

fn setting(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().expect("a number"))
}

/// `SIM_SEED` alone replays that seed. With `SIM_CRASHES`, seeds from there on run until that many crash points are checked.
#[test]
fn the_cache_keeps_its_promises_under_faults() {
    let mut totals = RunTotals::default();
    match (setting("SIM_SEED"), setting("SIM_CRASHES")) {
        (first, Some(crashes)) => {
            let mut seed = first.unwrap_or(0);
            while totals.crash_points < crashes {
                run::run(seed, 1, &mut totals);
                seed += 1;
            }
        }
        (Some(seed), None) => (0..REPLAYS).for_each(|_| run::run(seed, 1, &mut totals)),
        (None, None) => (0..rounds(2, 4)).for_each(|seed| run::run(seed, 48, &mut totals)),
    }
    println!("{totals:?}");
    assert!(totals.hits > 0 && totals.crash_points > 0 && totals.restarts > 0, "{totals:?}");
}
