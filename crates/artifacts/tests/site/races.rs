//! Orders of overlapping commands that a seed meets only by chance.
use std::time::Duration;

use crate::cluster::link::LongWork;
use crate::node::commands::Outcome;
use crate::scenario::transfer::{Medium, TransferWay};
use crate::scenario::{Command, HoldTime, Interruption, Step, Target};
use crate::site::Site;
use crate::world::catalog::Repository;
use crate::{ONE_TEST, bundles, offline_site, passes};

#[test]
fn a_keep_fails_if_the_import_that_it_builds_on_is_removed_before_its_commit() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Package]);
    let site = Site::start(offline_site(2)).expect("a cluster");
    let version = Repository::Package.version(0);
    site.import(version);
    let held_work = &site.network.holds_work;
    held_work.send_replace(Some(LongWork::Commit));
    let warm = Command::Warm(Target::Exact(version), HoldTime::Forever);
    let keeping = site.machines[0].spawn(|node| node.run(warm, None));
    site.timeline.run_until(Duration::from_secs(2), || false);
    site.succeeds(1, Command::Remove(version));
    held_work.send_replace(None);
    let outcome = site.finish(keeping).expect("an end");
    assert!(matches!(&outcome, Outcome::Failed(why) if why.contains("removed")), "{outcome:?}");
    site.timeline.rest();
    assert!(site.download(0, version).is_err());
}

#[test]
fn a_removal_of_leftovers_takes_all_or_nothing_of_the_import_that_overtakes_it() {
    let forever = Some(HoldTime::Forever);
    // Around these events, the unfinished import has stored the files, but no record. At its own event, `rm` waits for its scan.
    let cases = [
        (Repository::Image, 1, 9..16, 2),
        (Repository::Package, 1, 11..15, 2),
        (Repository::Image, 3, 31..33, 6),
        (Repository::Model, 1, 10..15, 2),
    ];
    for (repository, members, import_events, removal_event) in cases {
        let [kept, removed] = [0, 2].map(|number| repository.version(number));
        for events in import_events {
            let import = Interruption::Run(1, Command::Import(removed, forever));
            let steps = vec![
                Step::Use(TransferWay { medium: Medium::Folder, verifies_exports: true }),
                Step::Run(0, Command::Import(kept, forever)),
                Step::Interrupt(0, Command::Import(removed, None), events, Interruption::Leave),
                Step::Interrupt(0, Command::Remove(removed), removal_event, import),
            ];
            passes(offline_site(members), steps);
        }
    }
}
