//! Imports from a file or a folder, which read only the blobs that the site lacks.
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use straightway_testing::rounds;

use crate::node::commands::Outcome;
use crate::run::flip_body;
use crate::scenario::transfer::{Flaw, Medium, TransferWay};
use crate::scenario::{Command, HoldTime, Step};
use crate::site::Site;
use crate::world::catalog::Repository;
use crate::{ONE_TEST, bundles, offline_site, passes};

#[test]
fn a_repeated_import_opens_only_the_files_that_are_missing_or_damaged() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Own]);
    let mut site = Site::start(offline_site(1)).expect("a node");
    let version = Repository::Own.version(0);
    let flaw = Flaw::Unreadable(1);
    let weights = flaw.digest_in(version);
    let opened_by_import = |site: &Site, flaw: Option<Flaw>| {
        let node = site.machines[0].node().expect("a running node");
        node.transfers.lock().way.medium = Medium::File;
        node.transfers.lock().flaw = flaw.map(|flaw| (weights, flaw));
        let outcome = site.run(0, Command::Import(version, Some(HoldTime::Forever)));
        assert_eq!(matches!(outcome, Outcome::Done(_)), flaw.is_none(), "{outcome:?}");
        node.transfers.lock().opened()
    };
    let only_weights = BTreeSet::from([weights.to_owned()]);
    assert_eq!(opened_by_import(&site, Some(flaw)).len(), 2);
    assert_eq!(opened_by_import(&site, None), only_weights);
    site.damage(0, version, flip_body);
    assert_eq!(opened_by_import(&site, None), only_weights);
    assert_eq!(site.download(0, version), Ok(()));
}

#[test]
fn neither_a_digest_nor_a_seal_lets_a_flipped_bit_into_a_cluster() {
    let kinds = [Repository::Own, Repository::Large];
    for version in kinds.map(|kind| kind.version(0)).into_iter().take(rounds(1, 2)) {
        for medium in [Medium::File, Medium::Folder] {
            let steps = vec![
                Step::Use(TransferWay { medium, verifies_exports: false }),
                Step::ImportFlawed(0, version, Flaw::FlippedBit(1)),
                Step::ImportTwice(1, version),
            ];
            passes(offline_site(rounds(2, 3)), steps);
        }
    }
}

#[test]
fn a_bit_that_flips_between_members_fails_the_import_of_a_sealed_or_striped_file() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Own, Repository::Large]);
    for (repository, medium) in
        [(Repository::Own, Medium::Folder), (Repository::Large, Medium::File)]
    {
        let version = repository.version(0);
        let import = Command::Import(version, Some(HoldTime::Forever));
        // One of the two members may store the file itself.
        let is_refused = |importer: usize| {
            let site = Site::start(offline_site(2)).expect("a cluster");
            let node = site.machines[importer].node().expect("a running node");
            node.transfers.lock().way.medium = medium;
            site.network.damages_uploads.store(true, Ordering::Relaxed);
            if matches!(site.run(importer, import), Outcome::Done(_)) {
                return false;
            }
            site.network.damages_uploads.store(false, Ordering::Relaxed);
            site.succeeds(importer, import);
            assert_eq!(site.download(importer, version), Ok(()));
            true
        };
        assert!((0..2).any(is_refused), "{repository:?}");
    }
}
