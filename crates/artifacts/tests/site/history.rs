//! What `history NAME` finds after the name is gone.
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
        assert_eq!(actions(&site, last, "docker:other/image".to_owned()), [Purged]);
    }
}
