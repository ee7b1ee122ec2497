//! Downloads by Xet in seeded trouble. None completes with a wrong byte, and a new one completes once the trouble has ended.
mod client;
mod named;
mod scenario;
mod trouble;

use std::panic::catch_unwind;
use std::sync::Arc;
use std::time::Duration;

use client::{Progress, XetDownload};
use futures_util::future::{join, join_all};
use scenario::{ClientHabits, SiteEvent, XetScenario, XetStep};
use straightway_testing::{Random, rounds};
use trouble::Troublemaker;

use super::settle;
use super::site::{Fault, Site};
use crate::variable;

#[test]
fn seeded_downloads_complete_only_right_files() {
    let first = variable("MODEL_SEED", 0);
    let repeats = variable("MODEL_REPEATS", 1);
    let runs = 0..variable("MODEL_SCENARIOS", rounds(4, 40)) * repeats;
    let failed: Vec<_> = runs
        .map(|run| first + run / repeats)
        .filter(|seed| catch_unwind(|| run(&XetScenario::generate(*seed), *seed)).is_err())
        .take(variable("MODEL_FAILURES", 1).try_into().expect("a count"))
        .collect();
    assert!(
        failed.is_empty(),
        "seeds {failed:?} failed; repeat one with MODEL_SEED and MODEL_SCENARIOS=1"
    );
}

#[test]
fn named_scenarios_complete_only_right_files() {
    for (name, scenario) in named::scenarios() {
        println!("{name}");
        run(&scenario, 0);
    }
}

/// `seed` chooses the order of the terms, and the member for each request.
fn run(scenario: &XetScenario, seed: u64) {
    let XetScenario { file, members, slice_len, clients, .. } = scenario;
    println!("seed {seed}: {members} members, slices of {slice_len}, {file:?}, {clients:?}");
    Site::run_with(*file, *members, *slice_len, async |site| {
        let mut random = Random::new(seed);
        Box::pin(play_steps(site, scenario, &mut random)).await;
        Box::pin(assert_recovery(site, scenario, &mut random)).await;
    });
}

async fn play_steps(site: &Arc<Site>, scenario: &XetScenario, random: &mut Random) {
    let mut troublemaker = Troublemaker::new(site).await;
    let mut begin = |habits: &ClientHabits| XetDownload::new(site, *habits, random.next_u64());
    let mut downloads: Vec<_> = scenario.clients.iter().map(&mut begin).collect();
    let ending = [
        XetStep::Event(SiteEvent::Hub(Fault::Never)),
        XetStep::Finish,
        XetStep::Event(SiteEvent::Return),
    ];
    for step in scenario.steps.iter().chain(&ending) {
        println!("  {step:?}");
        let outcomes = match *step {
            XetStep::Fetch => join_all(downloads.iter_mut().map(XetDownload::advance)).await,
            XetStep::Finish => join_all(downloads.iter_mut().map(XetDownload::finish)).await,
            XetStep::FetchDuring(delay_ms, event) => {
                let trouble = async {
                    // Pause: it places the event among the requests, on the clock of the test.
                    tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                    troublemaker.apply(event).await;
                };
                join(join_all(downloads.iter_mut().map(XetDownload::advance)), trouble).await.0
            }
            XetStep::Event(event) => {
                troublemaker.apply(event).await;
                continue;
            }
        };
        for (client, progress) in outcomes.into_iter().enumerate() {
            if progress != Progress::Running {
                downloads[client] = begin(&scenario.clients[client]);
            }
        }
    }
}

async fn assert_recovery(site: &Site, scenario: &XetScenario, random: &mut Random) {
    // After wrong bytes, renewed tokens are refused for two minutes of the real clock.
    let habits = ClientHabits { renews_token: false, ..scenario.clients[0] };
    // A wrong slice or checksum may be left, and it takes a download to reveal it.
    let attempts = if scenario.has_faulty_hub() { 2 } else { 1 };
    for attempt in 1..=attempts {
        println!("  attempt {attempt} after the trouble");
        settle(site).await;
        if XetDownload::new(site, habits, random.next_u64()).finish().await == Progress::Complete {
            return;
        }
    }
    panic!("no download completes although the trouble has ended");
}
