//! Changes that take longer to apply than the log waits.
use std::sync::atomic::Ordering;

use crate::scenario::Command;
use crate::site::Site;
use crate::world::catalog::Repository;
use crate::{ONE_TEST, bundles, offline_site};

#[test]
fn a_removal_that_outlasts_the_timeout_of_the_log_succeeds_on_all_members() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Own]);
    let site = Site::start(offline_site(3)).expect("a cluster");
    let version = Repository::Own.version(0);
    site.import(version);
    site.network.next_entry_is_late.store(true, Ordering::Relaxed);
    site.succeeds(0, Command::Remove(version));
    assert!((0..3).all(|index| site.download(index, version).is_err()));
}
