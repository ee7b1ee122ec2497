//! An operator denies versions and sets `min_age`, while members hold hot, kept, imported and own ones.
use std::collections::BTreeSet;

use memchr::memmem;

use crate::run::AFTERMATH;
use crate::scenario::setting::Setting;
use crate::scenario::{Activation, Command, HoldTime, Setup, Target};
use crate::site::Site;
use crate::world::catalog::{Repository, integrity};
use crate::world::releases::{Build, Kind};
use crate::{ONE_TEST, bundles, offline_site};

/// With four members, one holds no replica.
const MEMBERS: [usize; 2] = [1, 4];
/// After this many downloads through a member, it has a copy and remembers its answer.
const HOT_DOWNLOADS: usize = 4;

/// A version of an npm package, as a client meets it.
struct Offer {
    page_path: String,
    file_path: String,
    integrity: String,
}

#[test]
fn a_denial_holds_at_once_spares_nothing_and_deletes_nothing() {
    let _alone = ONE_TEST.lock();
    for members in MEMBERS {
        let (mut site, offers) = stocked_site(members);
        let keys =
            |site: &Site| -> BTreeSet<_> { (0..members).flat_map(|it| site.keys(it)).collect() };
        let stored = keys(&site);
        toggle(&mut site, Setting::DenyVersions);
        assert_offered(&site, &offers, [true, false, false, false, true]);
        site.service.state().is_down = true;
        assert_offered(&site, &offers, [true, false, false, false, true]);
        assert!(keys(&site).is_superset(&stored));
        toggle(&mut site, Setting::DenyVersions);
        assert_offered(&site, &offers, [true; 5]);
    }
}

#[test]
fn min_age_spares_kept_imported_and_own_versions() {
    let _alone = ONE_TEST.lock();
    for members in MEMBERS {
        let (mut site, offers) = stocked_site(members);
        toggle(&mut site, Setting::MinAge);
        assert_offered(&site, &offers, [false, true, true, true, true]);
        site.service.state().is_down = true;
        assert_offered(&site, &offers, [false, true, true, true, true]);
        toggle(&mut site, Setting::Offline);
        assert_offered(&site, &offers, [false, true, true, true, true]);
    }
}

#[test]
fn a_denied_image_is_refused_behind_its_tag_until_that_moves() {
    let _alone = ONE_TEST.lock();
    let image = Repository::Image;
    for members in MEMBERS {
        let mut site =
            Site::start(Setup { is_offline: false, ..offline_site(members) }).expect("a site");
        let assert_refusal = |site: &Site, path: &str, expected: Option<u16>| {
            for machine in site.machines.iter().cycle().take(HOT_DOWNLOADS * members) {
                let path = path.to_owned();
                let download = machine.spawn(|node| async move { node.download_at(&path).await });
                assert_eq!(site.finish(download).expect("an end").err(), expected);
            }
        };
        let tag = image.tag_path();
        assert_refusal(&site, &tag, None);
        toggle(&mut site, Setting::DenyImage(0));
        for is_down in [true, false] {
            site.service.state().is_down = is_down;
            assert_refusal(&site, &tag, Some(403));
            assert_refusal(&site, &image.version(0).files()[0].path, Some(403));
        }
        site.service.state().tags.insert(image, 1);
        site.timeline.pass(AFTERMATH);
        site.succeeds(0, Command::Warm(Target::Tag(image), HoldTime::Forever));
        assert_refusal(&site, &tag, None);
        toggle(&mut site, Setting::Offline);
        assert_refusal(&site, &tag, None);
        toggle(&mut site, Setting::DenyImage(1));
        assert_refusal(&site, &tag, Some(403));
    }
}

#[test]
fn members_name_each_other_until_all_have_reloaded_their_rules() {
    let _alone = ONE_TEST.lock();
    let mut site = Site::start(Setup { is_offline: false, ..offline_site(3) }).expect("a site");
    let named_counts = |site: &Site| -> Vec<usize> {
        let ask = |index: usize| {
            let machine = &site.machines[index];
            let asking = machine.spawn(|node| async move { node.members_with_other_rules().await });
            site.finish(asking).expect("an end").len()
        };
        site.present().into_iter().map(ask).collect()
    };
    assert_eq!(named_counts(&site), [0, 0, 0]);
    site.edits.insert(Setting::DenyVersions);
    site.kill(0);
    assert_eq!(named_counts(&site), [0, 0]);
    site.start_machine(0).expect("a start");
    site.timeline.pass(AFTERMATH);
    assert_eq!(named_counts(&site), [2, 1, 1]);
    site.activate(Activation::Reload).expect("a reload");
    assert_eq!(named_counts(&site), [0, 0, 0]);
}

/// Returns a site with a pulled, a kept and an imported version of the package, and two own versions.
fn stocked_site(members: usize) -> (Site, Vec<Offer>) {
    let package = Repository::Package;
    bundles::prepare(&[package]);
    let mut site =
        Site::start(Setup { is_offline: false, ..offline_site(members) }).expect("a site");
    toggle(&mut site, Setting::OwnNames);
    site.succeeds(0, Command::Warm(Target::Exact(package.version(1)), HoldTime::Forever));
    site.succeeds(0, Command::Import(package.version(2), None));
    let mut offers = Vec::new();
    for version in package.versions() {
        let file = &version.files()[0];
        offers.push(Offer {
            page_path: package.at_node(&format!("/{}", package.path())),
            file_path: package.at_node(&file.path),
            integrity: integrity(file),
        });
    }
    for release in Kind::Npm.releases() {
        let bundle = bundles::own_release(release, Build::First);
        let publishing = site.machines[0].spawn(|node| async move { node.publish(bundle).await });
        site.finish(publishing).expect("an end").expect("a publication");
        let file = release.file(Build::First);
        offers.push(Offer {
            page_path: Kind::Npm.at_node(&release.page_path()),
            file_path: Kind::Npm.at_node(&file.path),
            integrity: integrity(&file),
        });
    }
    for _ in 0..HOT_DOWNLOADS {
        assert_offered(&site, &offers, [true; 5]);
    }
    (site, offers)
}

/// Lets no time pass after the reload.
fn toggle(site: &mut Site, setting: Setting) {
    if !site.edits.remove(&setting) {
        site.edits.insert(setting);
    }
    site.activate(Activation::Reload).expect("a reload");
}

/// Checks that each member lists and serves the expected versions, and neither lists nor serves the others.
#[track_caller]
fn assert_offered(site: &Site, offers: &[Offer], expected: [bool; 5]) {
    for machine in &site.machines {
        for (offer, is_expected) in offers.iter().zip(expected) {
            let [page, file] = [&offer.page_path, &offer.file_path].map(|path| {
                let path = path.clone();
                let download = machine.spawn(|node| async move { node.download_at(&path).await });
                site.finish(download).expect("an end")
            });
            let is_listed =
                page.map(|page| memmem::find(&page, offer.integrity.as_bytes()).is_some());
            assert_eq!(
                (is_listed, file.err()),
                (Ok(is_expected), (!is_expected).then_some(403)),
                "{} at machine {} of {}",
                offer.file_path,
                machine.number,
                site.machines.len()
            );
        }
    }
}
