//! A model test: generated origins, clients and trouble, with the origin as the oracle. [`mirror`] runs them behind a mirror.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `MODEL_SEED` | 0 | the seed of the first scenario; each further one has the next |
//! | `MODEL_SCENARIOS` | 30 to 500 | the number of scenarios of each test |
//! | `MODEL_REPEATS` | 1 | the runs of each scenario, to find a race again |
//! | `MODEL_FAILURES` | 1 | the number of failures after which the test stops |
//! | `MODEL_SHRINK` | 60 | the seconds after which a failing scenario is not made smaller any more |
#![expect(clippy::expect_used, reason = "a test fails by a panic")]

mod buckets;
mod clients;
mod cluster;
mod content;
mod driver;
mod fills;
mod found;
mod gaps;
mod history;
mod installs;
mod kept;
mod mirror;
mod oracle;
mod origin;
mod partial;
#[cfg(target_os = "linux")]
mod ranges;
mod reasons;
mod records;
mod run;
mod scenario;
mod shrink;
mod slices;
mod tally;
mod threads;

use history::History;
use oracle::{Violation, judge};
use run::Bench;
use scenario::Scenario;
use straightway_testing::rounds;
use tally::{Situation, Tally};

/// Runs of a smaller scenario before it counts as passing, because the threads of the cache can change the order of events.
const TRIES: usize = 2;
/// Runs of each scenario that has shown a fault, because some faults are races.
const REPEATS: usize = 20;
const SCENARIOS: u64 = 500;
const FILL_SCENARIOS: u64 = 80;
/// The scenarios of [`gaps`] and of [`cluster`] behind a mirror. A route gets twice as many.
const SHORT_SERIES: u64 = 60;

#[test]
fn every_client_gets_what_the_origin_would_give_it() {
    run_series(Scenario::generate, rounds(SCENARIOS / 4, SCENARIOS)).check(&[]);
}

#[test]
fn fills_give_every_client_what_the_origin_would_give_it() {
    let expected = [fills::SITUATIONS.as_slice(), &[Situation::ChangeBetweenRanges]].concat();
    run_series(fills::generate, rounds(FILL_SCENARIOS / 2, FILL_SCENARIOS)).check(&expected);
}

#[test]
fn crashes_and_lost_slices_never_join_two_versions() {
    run_series(gaps::generate, 2 * SHORT_SERIES).check(&gaps::SITUATIONS);
}

#[test]
fn every_member_gives_its_clients_what_the_origin_would() {
    run_series(cluster::generate, rounds(40, 2 * SHORT_SERIES)).check(&cluster::SITUATIONS);
}

fn run_series(generate: fn(u64) -> Scenario, count: u64) -> Tally {
    let first = variable("MODEL_SEED", 0);
    let count = variable("MODEL_SCENARIOS", count);
    let mut bench = Bench::new();
    let mut tally = Tally::default();
    let mut failed = Vec::new();
    let repeats = variable("MODEL_REPEATS", 1);
    for seed in (0..count * repeats).map(|run| first + run / repeats) {
        let scenario = generate(seed);
        let history = bench.run(&scenario);
        let verdict = judge(&scenario, &history, &tally);
        tally.end_run(fills::situations(&history));
        if let Err(violation) = verdict {
            report(&mut bench, seed, scenario, (violation, history));
            failed.push(seed);
            if failed.len() as u64 >= variable("MODEL_FAILURES", 1) {
                break;
            }
        }
    }
    assert!(
        failed.is_empty(),
        "seeds {failed:?} failed; repeat one with MODEL_SEED and MODEL_SCENARIOS=1"
    );
    tally
}

#[test]
fn scenarios_that_have_shown_faults_pass() {
    let mut bench = Bench::new();
    for (name, scenario) in found::scenarios() {
        for _ in 0..rounds(REPEATS / 10, REPEATS) {
            let history = bench.run(&scenario);
            let verdict = judge(&scenario, &history, &Tally::default());
            assert!(verdict.is_ok(), "{name}: {verdict:?}\n{history}");
        }
    }
}

/// Shrinks a failing scenario, and prints it with its last failing run.
fn report(bench: &mut Bench, seed: u64, scenario: Scenario, mut failure: (Violation, History)) {
    let rule = failure.0.rule;
    println!("seed {seed}: {rule}");
    let shrunk = shrink::shrink(scenario, |candidate| {
        (0..TRIES).any(|_| {
            let history = bench.run(candidate);
            let violation = judge(candidate, &history, &Tally::default())
                .err()
                .filter(|other| other.rule == rule);
            violation.map(|violation| failure = (violation, history)).is_some()
        })
    });
    let Scenario { resource, store, has_ttl, link, faults, steps, .. } = shrunk;
    println!("  {resource:?}\n  store: {store:?}, ttl: {has_ttl}, {link:?}, faults: {faults:?}");
    for step in steps {
        println!("  {step:?}");
    }
    println!("  failed client: {:?}\n{}", failure.0.client, failure.1);
}

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
}
