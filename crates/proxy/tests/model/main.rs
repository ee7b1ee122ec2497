//! A model test: generated origins, clients and trouble, with the origin as the oracle. [`mirror`] runs them behind a mirror.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `MODEL_SEED` | 0 | the seed of the first scenario; each further one has the next |
//! | `MODEL_SCENARIOS` | 500 | the number of scenarios |
//! | `MODEL_REPEATS` | 1 | the runs of each scenario, to find a race again |
//! | `MODEL_FAILURES` | 1 | the number of failures after which the test stops |
#![expect(clippy::expect_used, reason = "a test fails by a panic")]

mod clients;
mod content;
mod found;
mod history;
mod mirror;
mod oracle;
mod origin;
mod reasons;
mod run;
mod scenario;
mod shrink;

use history::History;
use oracle::{Violation, judge};
use run::Bench;
use scenario::Scenario;

/// Runs of a smaller scenario before it counts as passing, because the threads of the cache can change the order of events.
const TRIES: usize = 2;
/// Runs of each scenario that has shown a fault, because some faults are races.
const REPEATS: usize = 20;

#[test]
fn every_client_gets_what_the_origin_would_give_it() {
    let (first, count) = (variable("MODEL_SEED", 0), variable("MODEL_SCENARIOS", 500));
    let mut bench = Bench::new();
    let mut failed = Vec::new();
    let repeats = variable("MODEL_REPEATS", 1);
    for seed in (0..count * repeats).map(|run| first + run / repeats) {
        let scenario = Scenario::generate(seed);
        let history = bench.run(&scenario);
        if let Err(violation) = judge(&scenario, &history) {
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
}

#[test]
fn scenarios_that_have_shown_faults_pass() {
    let mut bench = Bench::new();
    for (name, scenario) in found::scenarios() {
        for _ in 0..REPEATS {
            let history = bench.run(&scenario);
            let verdict = judge(&scenario, &history);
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
            let violation = judge(candidate, &history).err().filter(|other| other.rule == rule);
            violation.map(|violation| failure = (violation, history)).is_some()
        })
    });
    let Scenario { resource, store, has_ttl, faults, steps } = shrunk;
    println!("  {resource:?}\n  store: {store:?}, ttl: {has_ttl}, faults: {faults:?}");
    for step in steps {
        println!("  {step:?}");
    }
    println!("  failed client: {:?}\n{}", failure.0.client, failure.1);
}

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
}
