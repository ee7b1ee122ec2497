//! `prune`: what it takes, and what it leaves beside other commands and faults.
use std::time::Duration;

use straightway_artifacts::commands::{PruneReason, PruneRequest};
use straightway_testing::rounds;

use crate::scenario::{Command, HoldTime, Interruption, Setup, Step, Target};
use crate::site::Site;
use crate::world::catalog::Repository;
use crate::{ONE_TEST, bundles, offline_site, passes};

fn reasons(site: &Site, keep_last: Option<usize>, unused_for_ms: Option<u64>) -> Vec<PruneReason> {
    let request =
        PruneRequest { keep_last, unused_for_ms, remove: true, ..PruneRequest::default() };
    let pruning = site.machines[0].spawn(|node| async move { node.prune(request).await });
    let report = site.finish(pruning).expect("an end").expect("a report");
    report.versions.iter().map(|version| version.reason).collect()
}

#[test]
fn prune_leaves_the_version_of_a_rollback_with_the_files_that_it_shares() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Model, Repository::Own, Repository::Image]);
    for members in [1, 3] {
        let site = Site::start(offline_site(members)).expect("a site");
        for repository in [Repository::Model, Repository::Own, Repository::Image] {
            for number in [0, 1, 2, 1] {
                site.import(repository.version(number));
            }
            site.succeeds(members - 1, Command::Prune(repository));
            site.timeline.pass(Duration::from_secs(2));
            let served = [0, 1, 2].map(|at| site.download(0, repository.version(at)).is_ok());
            assert_eq!(served, [false, true, false], "{repository:?} among {members}");
        }
    }
}

#[test]
fn prune_leaves_what_a_lock_holds() {
    let _alone = ONE_TEST.lock();
    let site = Site::start(Setup { is_offline: false, ..offline_site(1) }).expect("a site");
    site.succeeds(0, Command::Warm(Target::Lock(2), HoldTime::Forever));
    let found = reasons(&site, Some(0), None);
    assert!(found.contains(&PruneReason::Lock) && !found.contains(&PruneReason::Old), "{found:?}");
}

#[test]
fn prune_takes_what_no_member_has_served_lately() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Model]);
    let site = Site::start(offline_site(3)).expect("a site");
    let versions = [0, 1, 2].map(|number| Repository::Model.version(number));
    for version in versions {
        site.import(version);
    }
    site.timeline.pass(Duration::from_secs(200));
    assert_eq!(site.download(1, versions[0]), Ok(()));
    let found = reasons(&site, None, Some(100_000));
    let served = versions.map(|version| site.download(0, version).is_ok());
    assert_eq!(served, [true, false, true], "{found:?}");
}

#[test]
fn prune_does_not_take_unknown_pulls_for_none() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Model]);
    let mut site = Site::start(offline_site(3)).expect("a site");
    let old = Repository::Model.version(0);
    site.import(old);
    site.import(Repository::Model.version(1));
    assert!(reasons(&site, None, Some(86_400_000)).contains(&PruneReason::Arrived));
    site.timeline.pass(Duration::from_secs(5));
    site.kill(2);
    site.timeline.pass(Duration::from_secs(5));
    assert!(reasons(&site, None, Some(0)).contains(&PruneReason::MemberAway));
    assert_eq!(site.download(0, old), Ok(()));
    assert!(reasons(&site, Some(1), None).contains(&PruneReason::Old));
}

#[test]
fn a_connected_site_prunes_by_count_while_a_member_is_away() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Model]);
    let mut site = Site::start(Setup { is_offline: false, ..offline_site(3) }).expect("a site");
    site.service.state().is_down = true;
    let versions = [0, 1].map(|number| Repository::Model.version(number));
    for version in versions {
        site.import(version);
    }
    site.timeline.pass(Duration::from_secs(5));
    site.kill(2);
    site.timeline.pass(Duration::from_secs(5));
    site.succeeds(0, Command::Prune(Repository::Model));
    site.start_machine(2).expect("a start");
    site.timeline.pass(Duration::from_secs(5));
    assert_eq!(versions.map(|version| site.download(2, version).is_ok()), [false, true]);
}

/// A full table of pulls would take tens of megabytes at each member.
#[test]
fn freeing_an_image_after_a_member_is_back_asks_for_no_pulls() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Image]);
    let mut site = Site::start(Setup { is_offline: false, ..offline_site(3) }).expect("a site");
    site.service.state().is_down = true;
    for number in [0, 1] {
        site.import(Repository::Image.version(number));
    }
    site.timeline.pass(Duration::from_secs(5));
    site.kill(2);
    site.timeline.pass(Duration::from_secs(5));
    site.succeeds(0, Command::Prune(Repository::Image));
    site.network.key_scans.lock().clear();
    site.start_machine(2).expect("a start");
    site.timeline.pass(Duration::from_secs(5));
    // The hub has the same origin, so its models could share the image's blobs.
    let expected = ["docker", "huggingface"].map(|kind| (kind.to_owned(), false));
    assert_eq!(*site.network.key_scans.lock(), expected.into());
    assert_eq!(site.download(2, Repository::Image.version(1)), Ok(()));
}

#[test]
fn a_rollback_or_a_kill_during_a_prune_breaks_no_invariant() {
    let import =
        |number| Command::Import(Repository::Model.version(number), Some(HoldTime::Forever));
    for events in [20, 60, 2].into_iter().take(rounds(1, 3)) {
        for how in [Interruption::Run(0, import(0)), Interruption::Kill(1)] {
            let imports = [0, 1, 2].map(|number| Step::Run(0, import(number)));
            let prune = Step::Interrupt(1, Command::Prune(Repository::Model), events, how);
            passes(offline_site(3), imports.into_iter().chain([prune]).collect());
        }
    }
}
