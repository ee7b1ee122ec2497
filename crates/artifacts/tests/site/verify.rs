//! `verify`, after damage that the checksums show and after damage that only the digest shows.
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use straightway_artifacts::commands::{CheckState, VerifyReport};
use straightway_testing::rounds;

use crate::run::{falsify_body, flip_body};
use crate::scenario::{Command, Setup, Target};
use crate::site::Site;
use crate::world::catalog::{Repository, Version};
use crate::{ONE_TEST, bundles, offline_site};

const KINDS: [Repository; 4] =
    [Repository::Model, Repository::Large, Repository::Image, Repository::Package];
const MOMENT: Duration = Duration::from_secs(2);

#[track_caller]
fn verify(site: &Site, version: Version, expected: CheckState) -> VerifyReport {
    let running = site.machines[0].spawn(|node| async move { node.verify(version.name()).await });
    let report = site.finish(running).expect("an end").expect("a report");
    assert_eq!(report.artifacts[0].state, expected, "{version:?}: {report:?}");
    assert_eq!(report.sound, expected.is_intact());
    report
}

#[test]
fn the_one_sound_replica_mends_the_others_wherever_it_lies() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&KINDS);
    for version in KINDS.map(|kind| kind.version(0)).into_iter().take(rounds(2, KINDS.len())) {
        let mut site = Site::start(offline_site(3)).expect("a cluster");
        site.import(version);
        verify(&site, version, CheckState::Sound);
        for [flipped, falsified] in [[1, 2], [2, 0]] {
            site.damage(flipped, version, flip_body);
            site.damage(falsified, version, falsify_body);
            site.timeline.pass(MOMENT);
            let report = verify(&site, version, CheckState::Mended);
            let damaged = report.artifacts[0].files.iter().flat_map(|file| &file.damaged_on);
            assert_eq!(damaged.count(), 2, "{report:?}");
            verify(&site, version, CheckState::Sound);
        }
        site.kill(1);
        site.timeline.pass(MOMENT);
        assert_eq!(verify(&site, version, CheckState::Sound).missing_members.len(), 1);
        assert_eq!([0, 2].map(|index| site.download(index, version)), [Ok(()); 2]);
    }
}

#[test]
fn without_a_sound_copy_the_service_or_an_import_mends_a_file() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&KINDS);
    for version in KINDS.map(|kind| kind.version(0)) {
        let cases = [(1, true), (3, false), (1, false), (3, true)];
        let count = if version.repository == Repository::Model { 4 } else { rounds(2, 4) };
        for (members, is_offline) in cases.into_iter().take(count) {
            println!("{members} members, offline: {is_offline}");
            let mut site =
                Site::start(Setup { is_offline, ..offline_site(members) }).expect("a site");
            site.import(version);
            (0..members).for_each(|index| site.damage(index, version, falsify_body));
            site.timeline.pass(MOMENT);
            if is_offline {
                verify(&site, version, CheckState::Missing);
                assert!(site.download(0, version).is_err());
                site.import(version);
            } else {
                verify(&site, version, CheckState::Mended);
            }
            site.service.state().is_down = true;
            verify(&site, version, CheckState::Sound);
            assert_eq!(site.download(0, version), Ok(()));
        }
    }
}

#[test]
fn no_slice_is_dropped_while_an_absent_member_may_have_the_sound_one() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Large]);
    let version = Repository::Large.version(0);
    let mut site = Site::start(offline_site(3)).expect("a cluster");
    site.import(version);
    (0..2).for_each(|index| site.damage(index, version, falsify_body));
    site.timeline.pass(MOMENT);
    site.kill(2);
    verify(&site, version, CheckState::Damaged);
    site.start_machine(2).expect("a start");
    site.timeline.pass(MOMENT);
    verify(&site, version, CheckState::Mended);
}

#[test]
fn the_service_mends_the_documents_and_files_of_a_version_without_a_keep() {
    let _alone = ONE_TEST.lock();
    let version = Repository::Model.version(0);
    let setup = Setup { is_offline: false, ..offline_site(1) };
    let site = Site::start(setup).expect("a node");
    let warming =
        site.machines[0].spawn(|node| async move { node.warm(Target::Exact(version), None).await });
    site.finish(warming).expect("an end").expect("a model");
    site.timeline.pass(MOMENT);
    // A branch may have moved on, so it is left to the next client.
    let is_of_version = |key: &String| !key.contains("/revision/main");
    let keys =
        |site: &Site| site.keys(0).into_iter().filter(is_of_version).collect::<BTreeSet<_>>();
    let stored = keys(&site);
    for text in [&version.files()[1].bytes[..32], br#""sha":"#] {
        println!("damage in {}", text.escape_ascii());
        // While the node runs, because the listing after a start would find the damage before the check does.
        verify(&site, version, CheckState::Sound);
        let path = site.machines[0].cache_file();
        let file = File::options().write(true).open(&path).expect("a cache file");
        for place in memchr::memmem::find_iter(&fs::read(path).expect("a cache file"), text) {
            file.write_all_at(&[!text[0]], place as u64).expect("damage");
        }
        verify(&site, version, CheckState::Mended);
        assert_eq!(keys(&site), stored);
    }
}

#[test]
fn an_imported_image_with_two_tags_must_be_complete() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Image]);
    let image = Repository::Image;
    let version = image.version(0);
    let site = Site::start(Setup { is_offline: false, ..offline_site(1) }).expect("a node");
    site.service.state().tags.insert(image, version.number);
    site.succeeds(0, Command::Import(version, None));
    let path = image.tag_path().replace("latest", "stable");
    let pulling =
        site.machines[0].spawn(|node| async move { node.download(image, &path, None).await });
    site.finish(pulling).expect("an end").expect("a manifest");
    site.timeline.pass(MOMENT);
    let layer = &version.files()[2];
    site.lose_keys(0, site.keys(0).into_iter().filter(|key| key.contains(&layer.digest)));
    let running = site.machines[0].spawn(|node| async move { node.verify("docker:".into()).await });
    let report = site.finish(running).expect("an end").expect("a report");
    assert_eq!(report.artifacts[0].state, CheckState::Missing, "{report:?}");
}
