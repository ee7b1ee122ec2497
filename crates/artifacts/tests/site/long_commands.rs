//! Commands on large versions outlast leases and the usual timeouts.
use std::sync::mpsc;
use std::time::Duration;

use serde_json::json;
use straightway_artifacts::warm::Keeper as _;
use tokio::sync::oneshot;

use crate::cluster::link::LongWork;
use crate::node::commands::Outcome;
use crate::scenario::{Command, HoldTime, Setup};
use crate::site::Site;
use crate::world::catalog::Repository;
use crate::world::time::Task;
use crate::{ONE_TEST, bundles, offline_site};

/// They give a scan 300 ms more, and each member a quarter of that.
const MANY_KEYS: u64 = 300;
const OVERTIME: Duration = Duration::from_millis(40);

fn outlast_a_lease<T>(site: &Site, task: &mut Task<T>) {
    assert!(
        !site.timeline.run_until(Duration::from_mins(8), || task.has_ended()),
        "it is not held"
    );
    site.network.holds_work.send_replace(None);
}

#[test]
fn a_keep_renews_its_clients_lease_while_it_looks_up_the_files() {
    let _alone = ONE_TEST.lock();
    let site = Site::start(Setup { is_offline: false, ..offline_site(2) }).expect("a cluster");
    let version = Repository::Package.version(0);
    let file = &version.files()[0];
    let lease = site
        .finish(site.begin_lease(version.repository, file))
        .expect("an end")
        .expect("a lease")
        .lease;
    assert_eq!(site.download(0, version), Ok(()));
    let path = version.repository.at_node(&file.path);
    let keep = json!({ "name": path, "forever": true, "files": [{ "path": path }] });
    let request =
        serde_json::from_value(json!({ "lease": lease, "keeps": [keep] })).expect("a request");
    site.network.holds_work.send_replace(Some(LongWork::Lookup));
    let mut keeping = site.machines[0].spawn(|node| async move { node.make(request).await });
    outlast_a_lease(&site, &mut keeping);
    site.finish(keeping).expect("an end").expect("a keep");
}

#[test]
fn an_import_renews_its_lease_while_its_bundle_arrives() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Large]);
    let site = Site::start(offline_site(1)).expect("a node");
    let bundle = bundles::for_command(Command::Import(Repository::Large.version(0), None))
        .expect("a bundle");
    let (hold, released) = oneshot::channel::<()>();
    let mut importing = site.machines[0].spawn(|node| async move {
        node.import_with_pause(bundle, async { drop(released.await) }).await
    });
    outlast_a_lease(&site, &mut importing);
    drop(hold);
    site.finish(importing).expect("an end").expect("an import");
}

#[test]
fn an_import_renews_its_lease_while_its_commit_enters_the_log() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Own]);
    let site = Site::start(offline_site(2)).expect("a cluster");
    let import = Command::Import(Repository::Own.version(0), Some(HoldTime::Forever));
    site.network.holds_work.send_replace(Some(LongWork::Commit));
    let mut importing =
        site.machines[0].spawn(|node| node.run(import, bundles::for_command(import)));
    outlast_a_lease(&site, &mut importing);
    let outcome = site.finish(importing).expect("an end");
    assert!(matches!(outcome, Outcome::Done(_)), "{outcome:?}");
}

fn site_with_keys(members: usize, keys: u64) -> Site {
    let site = Site::start(offline_site(members)).expect("a site");
    site.timeline.pass(Duration::from_secs(2));
    let storing = site.machines[0].spawn(|node| async move { node.store_others(keys).await });
    site.finish(storing).expect("an end");
    site
}

#[test]
fn a_scan_gets_more_time_at_a_site_with_many_keys() {
    let _alone = ONE_TEST.lock();
    let ends_in_time = [0, MANY_KEYS].map(|keys| {
        let site = site_with_keys(1, keys);
        let (hold, released) = mpsc::channel::<()>();
        let scan = site.machines[0]
            .spawn(|node| async move { node.scans_all(move || _ = released.recv()).await });
        site.timeline.pass(Duration::from_mins(2) + OVERTIME);
        drop(hold);
        site.finish(scan).expect("an end")
    });
    assert_eq!(ends_in_time, [false, true]);
}

#[test]
fn a_member_gets_more_time_for_a_scan_at_a_site_with_many_keys() {
    let _alone = ONE_TEST.lock();
    let answers_in_time = [0, MANY_KEYS].map(|keys| {
        let site = site_with_keys(2, keys);
        site.network.holds_work.send_replace(Some(LongWork::Scan));
        let scan = site.machines[0].spawn(|node| async move { node.scans_all(|| ()).await });
        site.timeline.pass(Duration::from_secs(15) + OVERTIME);
        site.network.holds_work.send_replace(None);
        site.finish(scan).expect("an end")
    });
    assert_eq!(answers_in_time, [false, true]);
}
