//! Health, `ls` and `verify` agree with a client about losses that no file's body shows.
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::time::Duration;

use straightway_artifacts::commands::{CheckState, VerifyReport};

use crate::cluster::link::LongWork;
use crate::scenario::{Command, HoldTime, Setup, Step, Target};
use crate::site::Site;
use crate::world::catalog::{Repository, Version};
use crate::world::service::OPERATOR_LOGIN;
use crate::{ONE_TEST, offline_site, passes};

/// Longer than the pause between two scans for lost files.
const SCAN_TIME: Duration = Duration::from_secs(40);

/// A site that keeps `targets`, and whose service is down.
fn site_in_outage(members: usize, targets: &[Target]) -> Site {
    let site = Site::start(Setup { is_offline: false, ..offline_site(members) }).expect("a site");
    for target in targets {
        site.succeeds(0, Command::Warm(*target, HoldTime::Forever));
    }
    site.timeline.pass(SCAN_TIME);
    site.service.state().is_down = true;
    site
}

fn lose_everywhere(site: &Site, parts_of_keys: &[&str]) {
    for index in site.present() {
        let is_lost = |key: &String| parts_of_keys.iter().any(|part| key.contains(part));
        site.lose_keys(index, site.keys(index).into_iter().filter(is_lost));
    }
    site.timeline.pass(SCAN_TIME);
}

/// Whether health and `ls` find `version` in order.
fn verdicts(site: &Site, version: Version) -> [bool; 2] {
    let looking = site.machines[0].spawn(move |node| async move {
        let rows = node.list(version.repository).await.expect("a list");
        [!node.health().losses.contains(&version), rows[&version].is_complete]
    });
    site.finish(looking).expect("an end")
}

fn verify(site: &Site, version: Version) -> VerifyReport {
    let running =
        site.machines[0].spawn(move |node| async move { node.verify(version.name()).await });
    site.finish(running).expect("an end").expect("a report")
}

#[test]
fn a_lost_page_of_a_list_is_named_unless_the_record_stands_in() {
    let _alone = ONE_TEST.lock();
    let version = Repository::Model.version(0);
    let site = site_in_outage(1, &[Target::Tag(version.repository)]);
    // The entry of the largest file opens the record.
    for (lost, is_served) in [("cursor=", true), (&*version.files()[1].path, false)] {
        lose_everywhere(&site, &[lost]);
        let listing = site.machines[0]
            .spawn(move |node| async move { node.lists_files(version, None).await });
        assert_eq!(site.finish(listing), Some(is_served), "{lost}");
        assert_eq!(verdicts(&site, version), [is_served; 2], "{lost}");
    }
}

#[test]
fn a_tag_that_leads_nowhere_is_named_although_all_files_are_served() {
    let _alone = ONE_TEST.lock();
    let model = Repository::Model;
    let version = model.version(0);
    let site = site_in_outage(1, &[Target::Tag(model)]);
    // The entry of the largest file opens the record, which would resolve the branch.
    lose_everywhere(&site, &[&version.files()[1].path, "/revision/", "/org/model#"]);
    assert_eq!(site.download(0, version), Ok(()));
    assert_eq!(verdicts(&site, version), [false; 2]);
    let advice = verify(&site, version).artifacts.remove(0).advice.unwrap_or_default();
    assert!(advice.contains("its tag main leads nowhere"), "{advice}");
}

#[test]
fn each_member_accepts_the_proof_of_another_commit() {
    let _alone = ONE_TEST.lock();
    let gated = Repository::Gated;
    let [other, version] = [0, 1].map(|number| gated.version(number));
    let site = site_in_outage(3, &[other, version].map(Target::Exact));
    let path = &version.files()[1].path;
    lose_everywhere(&site, &[path, "/main/weights"]);
    assert_eq!(verdicts(&site, version), [true; 2]);
    // In a larger cluster, some members have no entry of the other commit.
    site.network.holds_copies.send_replace(true);
    site.lose_keys(2, site.keys(2).into_iter().filter(|key| key.contains(other.revision())));
    let pulling = site.machines[2].spawn(move |node| async move {
        node.download(gated, path, Some(OPERATOR_LOGIN)).await.map(drop)
    });
    assert_eq!(site.finish(pulling), Some(Ok(())));
}

#[test]
fn each_member_names_a_file_that_a_rescue_has_lost() {
    let import =
        |number| Command::Import(Repository::Large.version(number), Some(HoldTime::Forever));
    // The second version has room for one replica. Each export is followed by a look at the health of the next member.
    for founder in 0..3 {
        let imports = [0, 2].map(|number| Step::Run(0, import(number)));
        let exports = [Step::Run(1, Command::ExportKept); 2];
        passes(offline_site(3), [&imports[..], &[Step::Rescue(founder, 0)], &exports].concat());
    }
}

#[test]
fn verify_fails_if_a_member_cannot_read_its_replicas() {
    let _alone = ONE_TEST.lock();
    let version = Repository::Package.version(0);
    let site = site_in_outage(2, &[Target::Exact(version)]);
    site.network.fails_read_backs.store(true, Ordering::Relaxed);
    let report = verify(&site, version);
    let ledger = report.ledger.as_ref().expect("a finding");
    assert_eq!([report.artifacts[0].state, ledger.state], [CheckState::Unchecked; 2]);
    assert!(!report.sound);
}

#[test]
fn a_scan_ends_without_a_panic_when_its_node_stops() {
    let _alone = ONE_TEST.lock();
    let mut site = Site::start(offline_site(2)).expect("a cluster");
    site.network.holds_work.send_replace(Some(LongWork::Scan));
    let (sender, panics) = mpsc::channel();
    std::panic::set_hook(Box::new(move |panic| drop(sender.send(panic.to_string()))));
    let _scan = site.machines[0].spawn(|node| async move { node.scans_all(|| ()).await });
    site.timeline.pass(Duration::from_secs(2));
    site.kill(0);
    site.timeline.rest();
    drop(std::panic::take_hook());
    assert_eq!(panics.try_recv().ok(), None);
}
