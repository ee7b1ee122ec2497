//! The same scenarios behind a mirror, whose service has redirects, digests, an index and users without access.
//!
//! The variables of the plain model choose the seeds. Each version of the resource has a path that never changes. Clients from abroad
//! ask for the path that moves with the versions, which is the index if the service has one.
mod oracle;
mod scenario;
mod service;

use std::sync::Arc;

use crate::history::{History, State, Visit};
use crate::oracle::Violation;
use crate::run::Bench;
use crate::scenario::Scenario;
use crate::shrink::shrink;
use crate::tally::{Situation, Tally};
use crate::{FILL_SCENARIOS, SCENARIOS, SHORT_SERIES, TRIES, cluster, fills, gaps, variable};
use scenario::Mirror;
use service::Service;
use straightway_testing::rounds;

#[test]
fn every_client_gets_what_the_service_promises_it() {
    run_series(
        |seed| Mirror::generate(Scenario::generate(seed), seed),
        rounds(SCENARIOS / 4, SCENARIOS),
    )
    .check(&[]);
}

#[test]
fn fills_give_every_client_what_the_service_promises_it() {
    let expected = [fills::SITUATIONS.as_slice(), &[Situation::RenewedSignature]].concat();
    run_series(
        |seed| Mirror::generate_fill(fills::generate(seed), seed),
        rounds(FILL_SCENARIOS / 2, FILL_SCENARIOS),
    )
    .check(&expected);
}

#[test]
fn crashes_and_lost_slices_break_no_promise() {
    let generate = |seed| Mirror::generate_fill(gaps::generate(seed), seed);
    run_series(generate, SHORT_SERIES).check(&[Situation::LostSlice]);
}

#[test]
fn every_member_keeps_the_promises() {
    let generate = |seed| Mirror::generate(cluster::generate(seed), seed);
    run_series(generate, rounds(SHORT_SERIES / 2, SHORT_SERIES)).check(&cluster::SITUATIONS);
}

#[test]
fn every_client_gets_the_links_of_its_public_address() {
    let generate = |seed: u64| {
        let scenario =
            if seed.is_multiple_of(4) { cluster::generate(seed) } else { Scenario::generate(seed) };
        Mirror::generate_pages(scenario, seed)
    };
    run_series(generate, SHORT_SERIES).check(&[Situation::ConfirmedPublicCopy]);
}

#[test]
fn every_client_of_a_crowd_gets_one_whole_version_of_a_page() {
    run_series(Mirror::generate_crowds, rounds(SHORT_SERIES, 4 * SHORT_SERIES)).check(&[
        Situation::SharedPublicCopy,
        Situation::StreamedPublicCopy,
        Situation::AbandonedPublicCopy,
        Situation::OutdatedPublicCopy,
    ]);
}

fn run_series(generate: fn(u64) -> (Mirror, Scenario), count: u64) -> Tally {
    let first = variable("MODEL_SEED", 0);
    let count = variable("MODEL_SCENARIOS", count);
    let repeats = variable("MODEL_REPEATS", 1);
    let mut bench = Bench::new();
    let mut failed = Vec::new();
    let mut tally = Tally::default();
    for seed in (0..count * repeats).map(|run| first + run / repeats) {
        let (mirror, scenario) = generate(seed);
        let Some(mut failure) = run(&mut bench, mirror, &scenario, &mut tally) else { continue };
        let rule = failure.0.rule;
        let shrunk = shrink(scenario, |candidate| {
            let same = (0..TRIES).find_map(|_| {
                run(&mut bench, mirror, candidate, &mut Tally::default())
                    .filter(|new| new.0.rule == rule)
            });
            same.map(|same| failure = same).is_some()
        });
        println!("seed {seed}: {rule}\n  {mirror:?}\n  {shrunk:?}");
        println!("  failed client: {:?}\n{}", failure.0.client, failure.1);
        failed.push(seed);
        if failed.len() as u64 >= variable("MODEL_FAILURES", 1) {
            break;
        }
    }
    assert!(
        failed.is_empty(),
        "seeds {failed:?} failed; repeat one with MODEL_SEED and MODEL_SCENARIOS=1"
    );
    tally
}

/// `None`: the run keeps all rules.
fn run(
    bench: &mut Bench,
    mirror: Mirror,
    scenario: &Scenario,
    tally: &mut Tally,
) -> Option<(Violation, History)> {
    let service = Arc::new(Service::new(mirror, scenario.resource));
    let history = bench.run_on(scenario, &|run, addresses| service.stage(run, addresses));
    let log = service.log.lock();
    let verdict = oracle::judge(mirror, scenario, &history, &log, tally);
    let renewed = (!log.expired.is_empty()).then_some(Situation::RenewedSignature);
    let situations = fills::situations(&history).into_iter().chain(renewed);
    tally.end_run(situations.chain(public_situations(&history)));
    Some((verdict.err()?, history))
}

/// What has happened to the clients behind a reverse proxy.
fn public_situations(history: &History) -> impl Iterator<Item = Situation> {
    let public = || history.visits.iter().filter(|visit| visit.client.public_url.is_some());
    let waiters = || {
        public().filter(|visit| {
            matches!(&*visit.served, "miss" | "joined")
                && visit.state == State::Complete
                && visit.field("content-encoding").is_some()
        })
    };
    let address = |visit: &Visit| visit.buffer.as_ref().map(|buffer| buffer.as_ptr());
    let is_shared = |visit: &Visit| {
        visit.buffer.is_some()
            && waiters().any(|other| other.began < visit.began && address(other) == address(visit))
    };
    let is_abandoned = |visit: &Visit| {
        public().any(|other| {
            other.status == 0 && other.began < visit.began && other.ended < visit.answered
        })
    };
    let is_outdated = |visit: &Visit| {
        public().any(|other| other.version > visit.version && other.began < visit.answered)
    };
    let met = [
        (Situation::ConfirmedPublicCopy, public().any(|visit| visit.status == 304)),
        (Situation::SharedPublicCopy, waiters().any(is_shared)),
        (Situation::StreamedPublicCopy, waiters().any(|visit| visit.buffer.is_none())),
        (Situation::AbandonedPublicCopy, waiters().any(is_abandoned)),
        (Situation::OutdatedPublicCopy, waiters().any(is_outdated)),
    ];
    met.into_iter().filter_map(|(situation, is_met)| is_met.then_some(situation))
}
