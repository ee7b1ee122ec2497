//! Updates that list an old version which the site removes.
use std::collections::BTreeSet;

use bytes::Bytes;
use straightway_artifacts::commands::ExportRequest;
use straightway_testing::rounds;

use crate::node::commands::Outcome;
use crate::run::OVERTAKING_LIMIT;
use crate::scenario::{Command, HoldTime, Interruption, Setup, Step, Target};
use crate::site::{Site, TASK_LIMIT};
use crate::world::catalog::Repository;
use crate::{ONE_TEST, bundles, offline_site, passes};

/// More events than any update has.
const MAX_EVENTS: u32 = 1000;

/// The steps after which a site keeps versions 0 and 1.
fn first_update(repository: Repository) -> Vec<Step> {
    vec![
        Step::Run(0, Command::Import(repository.version(0), Some(HoldTime::Forever))),
        Step::Run(0, Command::UpdateKept(repository.version(1))),
    ]
}

/// Runs `overtaking` while `update` stands still after some events. Returns the outcome of the update, or `None` if it has fewer events.
fn overtake(
    site: &Site,
    update: Command,
    bundle: Option<Bytes>,
    events: u32,
    overtaking: Command,
) -> Option<Outcome> {
    let network = site.network.clone();
    let breakpoint = &site.network.breakpoint;
    breakpoint.arm(events);
    let mut updating = site.machines[0].spawn(|node| async move {
        network.breakpoint.watch(Box::pin(node.run(update, bundle))).await
    });
    site.timeline.run_until(TASK_LIMIT, || breakpoint.is_hit() || updating.has_ended());
    breakpoint.arm(0);
    let is_overtaken = !updating.has_ended();
    let machine = site.machines.last().expect("a machine");
    let mut running = machine.spawn(|node| node.run(overtaking, None));
    site.timeline.run_until(OVERTAKING_LIMIT, || running.has_ended());
    breakpoint.release();
    let outcome = site.finish(running).expect("an end");
    assert!(matches!(outcome, Outcome::Done(_)), "{overtaking:?} after {events}: {outcome:?}");
    let outcome = site.finish(updating).expect("an end");
    is_overtaken.then_some(outcome)
}

#[test]
fn an_update_skips_the_version_that_was_removed_before_it() {
    for repository in Repository::WITH_KEPT_UPDATES {
        let mut steps = first_update(repository);
        steps.push(Step::Run(0, Command::Remove(repository.version(0))));
        steps.push(Step::Run(0, Command::UpdateKept(repository.version(2))));
        passes(offline_site(1), steps);
    }
}

#[test]
fn an_rm_during_an_update_breaks_no_invariant() {
    for repository in Repository::WITH_KEPT_UPDATES.into_iter().take(rounds(1, usize::MAX)) {
        for (members, events) in [(1, 8), (3, 30)] {
            let update = Command::UpdateKept(repository.version(2));
            let remove = Interruption::Run(1, Command::Remove(repository.version(0)));
            let mut steps = first_update(repository);
            steps.push(Step::Interrupt(0, update, events, remove));
            passes(offline_site(members), steps);
        }
    }
}

#[test]
fn an_old_version_stays_removed_wherever_rm_overtakes_an_update() {
    let _alone = ONE_TEST.lock();
    bundles::prepare_for(&first_update(Repository::Model));
    let old = Repository::Model.version(0);
    let new = Repository::Model.version(1);
    let update = Command::UpdateKept(new);
    for members in [1, 3] {
        let site = Site::start(offline_site(members)).expect("a site");
        // The update chooses its versions and takes its lease within the first events, so each of those is tried.
        for events in (1..10).chain((10..MAX_EVENTS).step_by(rounds(48, 1))) {
            site.import(old);
            site.import(new);
            let bundle = bundles::for_command(update);
            let Some(outcome) = overtake(&site, update, bundle, events, Command::Remove(old))
            else {
                break;
            };
            let case = format!("after {events} events among {members}: {outcome:?}");
            assert!(site.download(0, old).is_err(), "{case}");
            assert_eq!(site.download(0, new), Ok(()), "{case}");
            if let Outcome::Failed(why) = outcome {
                assert!(why.contains("repeat"), "{case}");
            }
        }
    }
}

#[test]
fn the_release_of_a_lock_refuses_the_update_that_would_renew_it() {
    let _alone = ONE_TEST.lock();
    let site = Site::start(Setup { is_offline: false, ..offline_site(1) }).expect("a site");
    let keep = Command::Warm(Target::Lock(0), HoldTime::Forever);
    let release = Command::Release(Target::Lock(0));
    let update = Command::UpdateKept(Repository::Package.version(0));
    site.succeeds(0, keep);
    let export = |since| {
        let request = ExportRequest { kept: true, since, ..ExportRequest::default() };
        let exporting = site.machines[0].spawn(|node| async move { node.export_as(request).await });
        site.finish(exporting).expect("an end").expect("an export")
    };
    let bundle = Some(export(export(BTreeSet::new()).files).bytes);
    // The first import shows that the site has not missed a bundle.
    let importing = site.machines[0].spawn(|node| node.run(update, bundle.clone()));
    assert!(matches!(site.finish(importing), Some(Outcome::Done(_))));
    let mut outcomes = (1..MAX_EVENTS).map_while(|events| {
        site.succeeds(0, keep);
        overtake(&site, update, bundle.clone(), events, release)
    });
    assert!(
        outcomes.any(|outcome| matches!(outcome, Outcome::Failed(why) if why.contains("released")))
    );
}
