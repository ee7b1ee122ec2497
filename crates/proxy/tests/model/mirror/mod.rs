//! The same scenarios behind a mirror, whose service has redirects, digests, an index and users without access.
//!
//! The variables of the plain model choose the seeds. Each version of the resource has a path that never changes. Clients from abroad
//! ask for the path that moves with the versions, which is the index if the service has one.
mod oracle;
mod scenario;
mod service;

use std::sync::Arc;

use crate::history::History;
use crate::oracle::Violation;
use crate::run::Bench;
use crate::scenario::Scenario;
use crate::shrink::shrink;
use crate::{TRIES, variable};
use scenario::Mirror;
use service::Service;

#[test]
fn every_client_gets_what_the_service_promises_it() {
    let (first, count) = (variable("MODEL_SEED", 0), variable("MODEL_SCENARIOS", 500));
    let repeats = variable("MODEL_REPEATS", 1);
    let (mut bench, mut failed) = (Bench::new(), Vec::new());
    for seed in (0..count * repeats).map(|run| first + run / repeats) {
        let (mirror, scenario) = Mirror::generate(seed);
        let Some(mut failure) = run(&mut bench, mirror, &scenario) else { continue };
        let rule = failure.0.rule;
        let shrunk = shrink(scenario, |candidate| {
            let same = (0..TRIES)
                .find_map(|_| run(&mut bench, mirror, candidate).filter(|new| new.0.rule == rule));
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
}

/// `None`: the run keeps all rules.
fn run(bench: &mut Bench, mirror: Mirror, scenario: &Scenario) -> Option<(Violation, History)> {
    let service = Arc::new(Service::new(mirror, scenario.resource));
    let history = bench.run_on(scenario, &|run, addresses| service.stage(run, addresses));
    let violation = oracle::judge(mirror, scenario, &history, &service.log.lock()).err()?;
    Some((violation, history))
}
