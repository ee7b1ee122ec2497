//! Imports that overlap with a client's download or another import of the same files.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use straightway_testing::rounds;

use crate::node::commands::Outcome;
use crate::node::machine::Machine;
use crate::scenario::{Command, HoldTime, Interruption, Setup, Step, Target};
use crate::site::{Site, TASK_LIMIT};
use crate::world::catalog::Repository;
use crate::world::service::LateAnswer;
use crate::{ONE_TEST, bundles, offline_site, passes};

fn online_site(members: usize) -> Setup {
    Setup { is_offline: false, ..offline_site(members) }
}

fn run(site: &Site, command: Command) {
    let running = site.machines[0].spawn(|node| node.run(command, bundles::for_command(command)));
    let outcome = site.finish(running).expect("an end");
    assert!(matches!(outcome, Outcome::Done(_)), "{command:?}: {outcome:?}");
}

fn sliced_bodies(site: &Site) -> Vec<BTreeMap<String, BTreeSet<u64>>> {
    let nodes = site.machines.iter().filter_map(|machine| machine.node());
    nodes.map(|node| node.kept_sliced_bodies()).collect()
}

#[test]
fn an_import_outlasts_the_download_that_it_has_overtaken() {
    for members in [1, 3] {
        let repositories = [Repository::Image, Repository::Large, Repository::Package];
        let count = if members == 1 { 3 } else { rounds(1, 3) };
        for repository in repositories.into_iter().take(count) {
            for answer in [LateAnswer::Status(403), LateAnswer::BrokenFile] {
                let step = Step::Overtake(0, 1, repository.version(0), answer);
                passes(online_site(members), vec![step]);
            }
        }
    }
}

#[test]
fn a_download_that_is_overtaken_while_it_probes_for_ranges_replaces_no_head() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Large]);
    let site = Site::start(online_site(3)).expect("a cluster");
    let version = Repository::Large.version(0);
    site.service.state().late_answer = Some(LateAnswer::SlowFile);
    let pulling = site.machines[0].spawn(|node| async move {
        node.download(version.repository, &version.files()[1].path, None).await
    });
    site.timeline.pass(Duration::from_millis(200));

    run(&site, Command::Import(version, Some(HoldTime::Forever)));
    let imported = sliced_bodies(&site);
    site.service.state().end_delay();
    assert!(site.finish(pulling).expect("an end").expect("a file") == version.files()[1].bytes);
    site.timeline.rest();
    assert_eq!(sliced_bodies(&site), imported);
}

#[test]
fn no_slices_stay_of_an_import_that_is_overtaken_and_then_cut_off() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Large]);
    let site = Site::start(offline_site(3)).expect("a cluster");
    let import = Command::Import(Repository::Large.version(0), Some(HoldTime::Forever));
    let bundle = bundles::for_command(import).expect("a bundle");
    let first = site.machines[1].spawn(|node| async move { node.import_half(bundle).await });
    site.timeline.pass(Duration::from_secs(1));
    run(&site, import);
    let has_strays = || sliced_bodies(&site).iter().flatten().any(|(_, numbers)| numbers.len() > 1);
    assert!(has_strays(), "the first import has sent no slice");

    first.abort();
    assert!(site.timeline.run_until(TASK_LIMIT, || !has_strays()));
}

#[test]
fn the_slices_of_an_import_complete_those_under_the_head_of_a_broken_download() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Large]);
    let site = Site::start(online_site(3)).expect("a cluster");
    let version = Repository::Large.version(0);
    let weights = &version.files()[1];
    let download = |machine: &Machine| {
        machine.spawn(
            |node| async move { node.download(version.repository, &weights.path, None).await },
        )
    };
    site.service.state().late_answer = Some(LateAnswer::BrokenFile);
    let broken = download(&site.machines[0]);
    site.timeline.pass(Duration::from_millis(200));
    site.service.state().is_down = true;
    site.service.state().end_delay();
    assert!(site.finish(broken).expect("an end").is_err());

    // Without a keep, no member has the whole file.
    run(&site, Command::Import(version, None));
    for machine in &site.machines {
        assert!(site.finish(download(machine)).expect("an end").expect("a file") == weights.bytes);
    }
}

#[test]
fn the_keep_of_a_commit_does_not_take_a_branch_back_from_an_import() {
    let import = |number, time| Command::Import(Repository::Model.version(number), Some(time));
    let keep = Command::Warm(Target::Exact(Repository::Model.version(1)), HoldTime::Minute);
    // Around these, the import commits between the keep's reading of the tags and its commit.
    for events in 1..4 {
        let overlap =
            Step::Interrupt(0, keep, events, Interruption::Run(0, import(0, HoldTime::Forever)));
        passes(offline_site(1), vec![Step::Run(0, import(1, HoldTime::Minute)), overlap]);
    }
}
