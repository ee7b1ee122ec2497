//! Where imports store their files, and what they make of those that are stored already.
use std::sync::atomic::Ordering;
use std::time::Duration;

use straightway_testing::random_bytes;

use crate::node::commands::Outcome;
use crate::node::machine::Machine;
use crate::scenario::{Command, Setup, Variety};
use crate::site::Site;
use crate::world::catalog::{Repository, Version, sha256};
use crate::{ONE_TEST, bundles, offline_site};

const MOMENT: Duration = Duration::from_secs(2);
/// More than a member claims for all other files of [`site_that_awaits_a_file`].
const AWAITED_BYTES: usize = 2 << 20;

/// New sites that have imported a version without a keep. Its slices have other owners in each, because keys contain the service's port.
pub(crate) fn sites_with(members: usize, version: Version) -> impl Iterator<Item = Site> {
    (0..12).map(move |_| {
        let site = Site::start(offline_site(members)).expect("a cluster");
        site.succeeds(0, Command::Import(version, None));
        site
    })
}

/// Imports an own model without a keep.
fn import_files(site: &Site, index: usize, files: &[Vec<u8>]) {
    let version = Repository::Own.version(0);
    let bundle = bundles::with_files(version, files);
    let import =
        site.machines[index].spawn(|node| node.run(Command::Import(version, None), Some(bundle)));
    let outcome = site.finish(import);
    assert!(matches!(outcome, Some(Outcome::Done(_))), "{outcome:?}");
}

/// Leaves an `import --keep` waiting in the middle of its bundle.
fn import_half(site: &Site, version: Version) {
    let bundle = bundles::for_command(Command::Import(version, None)).expect("a bundle");
    let _import = site.machines[0].spawn(|node| async move { node.import_half(bundle).await });
    site.timeline.run_until(MOMENT, || false);
}

#[test]
fn an_import_without_a_keep_fills_at_most_half_of_a_small_member() {
    const FILES_THAT_FIT: u64 = 24;
    let _alone = ONE_TEST.lock();
    let setup = Setup { variety: Variety::OneLarge, ..offline_site(2) };
    let site = Site::start(setup).expect("a cluster");
    let room = site.machines[1].node().expect("a running node").largest_possible();
    let len = usize::try_from(room / FILES_THAT_FIT).expect("a small number");
    // The small member owns about half of them, which would just fit.
    let files: Vec<_> = (0..32).map(|seed| random_bytes(seed, len)).collect();
    import_files(&site, 0, &files);
    let bodies = site.keys(1).iter().filter(|key| key.contains("#sha256:")).count();
    assert!(bodies as u64 <= FILES_THAT_FIT / 2, "it has {bodies} files");
}

#[test]
fn an_import_relies_on_the_file_of_another_member_only_after_a_read_back() {
    let _alone = ONE_TEST.lock();
    let mut site = Site::start(offline_site(3)).expect("a cluster");
    // So many that each member owns some.
    let files: Vec<_> = (0..32).map(|seed| random_bytes(seed, 20_000)).collect();
    let bodies_after_imports = |site: &Site, index| {
        import_files(site, index, &files);
        site.keys(index).iter().filter(|key| key.contains("#sha256:")).count()
    };
    site.kill(2);
    bodies_after_imports(&site, 0);
    site.start_machine(2).expect("a start");
    site.timeline.pass(MOMENT);
    assert_eq!(bodies_after_imports(&site, 2), 0);
    site.network.fails_read_backs.store(true, Ordering::Relaxed);
    assert_ne!(bodies_after_imports(&site, 2), 0);
}

#[test]
fn an_import_with_a_keep_first_moves_the_stored_files_to_their_holders() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Large]);
    let version = Repository::Large.version(0);
    // Nothing has to move if the owners of all slices happen to be holders.
    let has_moved = sites_with(5, version).any(|site| {
        let counts = || (0..5).map(|index| site.slices(index).len());
        let all: usize = counts().sum();
        import_half(&site, version);
        counts().filter(|count| *count == all).count() == 3
    });
    assert!(has_moved);
}

#[test]
fn it_first_drops_a_body_that_lacks_slices_unless_an_absent_member_may_have_them() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Large]);
    let version = Repository::Large.version(0);
    for is_absent in [false, true] {
        let is_spread = |site: &Site| (1..3).all(|index| !site.slices(index).is_empty());
        let mut site = sites_with(3, version).find(is_spread).expect("slices on both members");
        let earlier = site.slices(1);
        let lost = site.slices(2).pop_first().expect("a slice");
        if is_absent {
            site.kill(2);
            site.timeline.pass(MOMENT);
        } else {
            site.lose_keys(2, [lost]);
        }
        import_half(&site, version);
        assert_eq!(site.slices(1).is_disjoint(&earlier), !is_absent);
    }
}

#[test]
fn warming_with_a_keep_first_moves_even_a_body_that_lacks_slices() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Large]);
    let version = Repository::Large.version(0);
    let has_moved = sites_with(5, version).any(|site| {
        let counts = || (0..5).map(|index| site.slices(index).len());
        let loser = counts().position(|count| count > 1).expect("more slices than members");
        site.lose_keys(loser, site.slices(loser).pop_first());
        let all: usize = counts().sum();
        site.lease(version.repository, &version.files()[1]);
        counts().filter(|count| *count == all).count() == 3
    });
    assert!(has_moved);
}

/// Five members that have moved the stored files of an import, and the key of a file that has yet to arrive.
fn site_that_awaits_a_file() -> (Site, String) {
    let site = Site::start(offline_site(5)).expect("a cluster");
    // So many that some lie on members that are not to hold them.
    let mut files: Vec<_> = (0..30).map(|seed| random_bytes(seed, 20_000)).collect();
    import_files(&site, 0, &files);
    let stored_digest = sha256(&files[0]);
    let mut keys = (0..5).flat_map(|index| site.keys(index));
    let stored_key = keys.find(|key| key.ends_with(&stored_digest)).expect("a body");
    // Larger than all others together, so half of the bundle cannot contain it.
    let arriving = random_bytes(99, AWAITED_BYTES);
    let arriving_key = stored_key.replace(&stored_digest, &sha256(&arriving));
    files.push(arriving);
    let bundle = bundles::with_files(Repository::Own.version(0), &files);
    let _import = site.machines[0].spawn(|node| async move { node.import_half(bundle).await });
    site.timeline.run_until(MOMENT, || false);
    assert!(site.timeline.run_until(10 * MOMENT, || protectors(&site, &stored_key) == 3));
    (site, arriving_key)
}

fn protectors(site: &Site, key: &str) -> usize {
    site.machines.iter().filter_map(Machine::node).filter(|node| node.protects(key)).count()
}

#[test]
fn after_such_a_move_all_members_still_protect_a_file_that_has_yet_to_arrive() {
    let _alone = ONE_TEST.lock();
    let (site, key) = site_that_awaits_a_file();
    assert_eq!(protectors(&site, &key), 5);
}

#[test]
fn a_member_that_stood_in_for_the_holders_of_such_a_file_frees_its_room_when_they_return() {
    let _alone = ONE_TEST.lock();
    let (mut site, key) = site_that_awaits_a_file();
    let claimants = |site: &Site| {
        let claimed = |index: usize| site.machines[index].node().expect("a node").kept_bytes();
        (0..5).filter(|index| claimed(*index) >= AWAITED_BYTES as u64).collect::<Vec<_>>()
    };
    let holders = claimants(&site);
    assert_eq!(holders.len(), 3);
    // The first one may be the importer.
    for index in &holders[1..] {
        site.set_cut_off(*index, true);
    }
    assert!(site.timeline.run_until(10 * MOMENT, || claimants(&site).len() == 4));
    for index in &holders[1..] {
        site.set_cut_off(*index, false);
    }
    site.timeline.run_until(10 * MOMENT, || claimants(&site) == holders);
    assert_eq!(claimants(&site), holders);
    assert_eq!(protectors(&site, &key), 5);
}

#[test]
fn an_import_drops_no_body_that_another_one_has_completed_since_its_census() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Large]);
    let version = Repository::Large.version(0);
    let site = sites_with(3, version).find(|site| !site.slices(2).is_empty()).expect("a slice");
    site.lose_keys(2, site.slices(2).pop_first());
    let hold = &site.network.holds_lists_for;
    hold.send_replace(site.machines[0].cluster.as_ref().map(|member| member.id));
    import_half(&site, version);
    site.succeeds(1, Command::Import(version, None));
    assert_ne!(hold.receiver_count(), 0, "no census is waiting");
    hold.send_replace(None);
    site.timeline.pass(MOMENT);
    assert_eq!(site.download(1, version), Ok(()));
}
