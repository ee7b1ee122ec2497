//! What `history NAME` finds after the name is gone.
use futures_util::future::join_all;
use straightway_artifacts::history::HistoryAction::{self, Imported, Purged, Removed};

use crate::scenario::{Command, Setup};
use crate::site::Site;
use crate::world::catalog::Repository;
use crate::{ONE_TEST, offline_site};

fn actions(site: &Site, index: usize, name: String) -> Vec<HistoryAction> {
    let reading = site.machines[index].spawn(|node| async move { node.history(name).await });
    let list = site.finish(reading).expect("an end");
    for change in &list.changes {
        assert_eq!(change.client.as_deref(), Some("192.0.2.7"));
    }
    list.changes.iter().rev().map(|change| change.action).collect()
}

#[test]
fn the_history_tells_who_took_pulled_and_kept_versions_also_after_a_kill() {
    let _alone = ONE_TEST.lock();
    let version = Repository::Image.version(0);
    for members in [1, 3] {
        let setup = Setup { is_offline: false, ..offline_site(members) };
        let mut site = Site::start(setup).expect("a site");
        for command in [Command::RemoveAll(Repository::Image), Command::Purge(version)] {
            site.download(0, version).expect("a pull");
            site.timeline.rest();
            site.succeeds(0, command);
        }
        site.import(version);
        site.succeeds(0, Command::PurgeAll);
        let last = members - 1;
        site.kill(last);
        site.start_machine(last).expect("a start");
        for name in [Repository::Image.name(), version.name()] {
            assert_eq!(actions(&site, last, name), [Removed, Purged, Imported, Purged]);
        }
        assert_eq!(actions(&site, last, "docker:other/image".to_owned()), []);
        let reading = site.machines[last]
            .spawn(|node| async move { node.history("docker:other/image".to_owned()).await });
        let wider_purge = site.finish(reading).expect("an end").wider_purge;
        assert_eq!(wider_purge.and_then(|purge| purge.target).as_deref(), Some("all"));
    }
}

#[test]
fn each_of_several_purges_at_a_time_has_its_entry_after_a_kill() {
    let _alone = ONE_TEST.lock();
    let mut site = Site::start(Setup { is_offline: false, ..offline_site(1) }).expect("a site");
    for version in Repository::Image.versions() {
        site.download(0, version).expect("a pull");
    }
    site.timeline.rest();
    let purging = site.machines[0].spawn(|node| async move {
        let mut purges = Vec::new();
        for version in Repository::Image.versions() {
            let purge = node.purge(node.prefix_of(version));
            purges.push(async move { purge.await.expect("a purge") });
        }
        join_all(purges).await.len()
    });
    let count = site.finish(purging).expect("an end");
    site.kill(0);
    site.start_machine(0).expect("a start");
    assert_eq!(actions(&site, 0, String::new()), vec![Purged; count]);
}
