//! Slices without a head under kept stems.
use std::collections::BTreeSet;
use std::time::Duration;

use crate::imports::sites_with;
use crate::scenario::Command;
use crate::site::Site;
use crate::world::catalog::{Repository, Version};
use crate::world::key_collection::KEY_COLLECTION;
use crate::{ONE_TEST, bundles, offline_site};

const LARGE: Version = Version { repository: Repository::Large, number: 0 };
const MOMENT: Duration = Duration::from_secs(2);

fn all_slices(site: &Site) -> BTreeSet<String> {
    site.present().into_iter().flat_map(|index| site.slices(index)).collect()
}

fn lose_head(site: &Site, index: usize) {
    let keys = site.keys(index).into_iter();
    site.lose_keys(index, keys.filter(|key| key.ends_with(&LARGE.files()[1].digest)));
}

fn lease(site: &Site) {
    site.lease(LARGE.repository, &LARGE.files()[1]);
}

#[test]
fn a_new_keep_frees_the_slices_of_a_killed_import_but_not_those_of_a_running_one() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Large]);
    for members in [1, 3] {
        let mut site = Site::start(offline_site(members)).expect("a site");
        let importer = members - 1;
        let bundle = bundles::for_command(Command::Import(LARGE, None)).expect("a bundle");
        let _import =
            site.machines[importer].spawn(|node| async move { node.import_half(bundle).await });
        site.timeline.run_until(MOMENT, || false);
        let sent = all_slices(&site);
        lease(&site);
        assert_eq!(all_slices(&site), sent);

        site.kill(importer);
        site.start_machine(importer).expect("a start");
        site.timeline.pass(MOMENT);
        assert!(!all_slices(&site).is_empty());
        lease(&site);
        assert_eq!(all_slices(&site), BTreeSet::new(), "{members} members");
    }
}

#[test]
fn a_new_keep_waits_for_the_keys_that_are_collected_after_the_crash() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Large]);
    let mut site = Site::start(offline_site(1)).expect("a node");
    let bundle = bundles::for_command(Command::Import(LARGE, None)).expect("a bundle");
    let _import = site.machines[0].spawn(|node| async move { node.import_half(bundle).await });
    site.timeline.run_until(MOMENT, || false);
    site.kill(0);
    let delay = KEY_COLLECTION.lock();
    site.start_machine(0).expect("a start");
    let leasing = site.begin_lease(LARGE.repository, &LARGE.files()[1]);
    site.timeline.run_until(MOMENT, || false);
    assert!(!site.slices(0).is_empty(), "the keys were not missing");

    drop(delay);
    site.finish(leasing).expect("an end").expect("a lease");
    assert_eq!(site.slices(0), BTreeSet::new());
}

#[test]
fn slices_stay_while_another_member_has_their_head_or_is_away() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Large]);
    let mut site = sites_with(3, LARGE).find(|site| !site.slices(2).is_empty()).expect("a slice");
    (0..2).for_each(|index| lose_head(&site, index));
    let slices = |site: &Site| [0, 1].map(|index| site.slices(index));
    let stored = slices(&site);
    lease(&site);
    assert_eq!(slices(&site), stored);

    site.kill(2);
    site.timeline.pass(MOMENT);
    lease(&site);
    assert_eq!(slices(&site), stored);
}

#[test]
fn the_slices_of_a_kept_file_without_a_head_stay_until_a_whole_body_replaces_them() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Large]);
    let site = Site::start(offline_site(1)).expect("a node");
    site.import(LARGE);
    let stored = site.slices(0);
    assert!(!stored.is_empty());
    lose_head(&site, 0);
    lease(&site);
    assert_eq!(site.slices(0), stored);

    site.import(LARGE);
    site.timeline.pass(Duration::from_hours(1));
    let has_one_body = || site.slices(0).len() == stored.len();
    assert!(site.timeline.run_until(Duration::from_mins(1), has_one_body));
    assert_eq!(site.download(0, LARGE), Ok(()));
}
