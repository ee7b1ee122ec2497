//! What each kind must do that is kept by a lock. [`Run::check`] follows each step.
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use straightway_artifacts::warm::{KeepDuration, WarmTarget};

use super::refresh::Refresher;
use super::{Run, Step, lock_of, prepare_bundles};
use crate::node::commands::{Bundle, targets_in};
use crate::node::routes::NAME_LIFETIME;
use crate::run::AFTERMATH;
use crate::scenario::setting::Setting;
use crate::scenario::{Activation, CatchUp, Setup};
use crate::world::catalog::{Repository, sha256};
use crate::world::packages::{LockKind, Package};
use crate::world::service::HeldPart;
use crate::{ONE_TEST, offline_site};

/// Longer than the pause between two scans for lost files.
const SCAN_TIME: Duration = Duration::from_secs(40);

#[test]
fn deliveries_add_up_until_rm_unlists_a_version() {
    for_each_kind(|kind, [old, new, _]| {
        let mut near = Run::start(kind, connected_site(1));
        let mut far = Run::start(kind, offline_site(1));
        near.passes(&[Step::Keep(0, old)]);
        let first = deliver(&near, &mut far, None);
        near.passes(&[Step::Keep(0, new)]);
        let update = deliver(&near, &mut far, Some(first));
        let has_payload = |package: Package| {
            let (_, payload) = package.files().pop().expect("a file");
            memchr::memmem::find(&update.bytes, &payload).is_some()
        };
        assert_eq!([old, new].map(has_payload), [false, true]);
        // The rows travel on from a site that has never seen the service's index.
        deliver(&far, &mut Run::start(kind, offline_site(1)), None);
        far.passes(&[Step::Restart, Step::Flood, Step::Remove(0, new), Step::Remove(0, old)]);
    });
}

#[test]
fn a_written_index_is_made_once_for_each_change() {
    for_each_kind(|kind, [old, new, _]| {
        // Cargo's index is a page of its package. The search for conda's base URLs copies the start of an index.
        if matches!(kind, LockKind::Cargo | LockKind::Conda) {
            return;
        }
        let Some(path) = kind.index_path() else { return };
        prepare_bundles(kind);
        let mut run = Run::start(kind, offline_site(1));
        let index = |run: &Run| {
            let path = kind.root() + path;
            let reading = run.spawn(0, |node| async move {
                Ok(node.pieces(Repository::Image, &path, None).await.expect("an index").remove(0))
            });
            run.end(reading).expect("an answer")
        };
        run.passes(&[Step::Import(0, old)]);
        let first = index(&run);
        run.take(Step::Flood).expect("a flood");
        // `first` holds its buffer, so a new copy would have another address.
        assert_eq!(index(&run).as_ptr(), first.as_ptr());
        run.passes(&[Step::Import(0, new)]);
        assert_ne!(index(&run), first);
    });
}

#[test]
fn a_changed_asset_leaves_the_kept_one_for_outages() {
    let _alone = ONE_TEST.lock();
    let [kept, imported] = [0, 1].map(|number| Package(LockKind::GitHub, number));
    prepare_bundles(LockKind::GitHub);
    for members in [1, 4] {
        let mut run = Run::start(LockKind::GitHub, connected_site(members));
        run.passes(&[Step::Keep(0, kept), Step::Import(1, imported), Step::Replace(kept)]);
        run.passes(&[Step::Kill(1), Step::Replace(imported), Step::Flood, Step::Replace(kept)]);
    }
}

#[test]
fn a_denial_takes_only_its_version_from_each_member() {
    for_each_kind(|kind, [old, new, _]| {
        prepare_bundles(kind);
        let mut near = Run::start(kind, connected_site(2));
        near.passes(&[Step::Keep(0, new), Step::Deny(new), Step::Withdraw(old), Step::Deny(old)]);
        let mut far = Run::start(kind, offline_site(1));
        far.passes(&[Step::ImportBoth(0, old, new), Step::Deny(new)]);
    });
}

#[test]
fn a_soft_purge_of_a_package_shows_its_change_at_each_member_at_once() {
    for_each_kind(|kind, [_, new, _]| {
        let steps = [Step::Keep(0, new), Step::Refresh(1, new), Step::Refresh(2, new)];
        Run::start(kind, connected_site(3)).passes(&steps);
        let mut private = Run::start(kind, connected_site(1));
        private.make_private();
        private.passes(&steps[..2]);
    });
}

#[test]
fn no_client_gets_an_answer_that_a_soft_purge_has_overtaken() {
    overtake_with(Refresher::SoftPurge);
}

#[test]
fn no_client_gets_an_answer_that_an_import_has_overtaken() {
    overtake_with(Refresher::Import);
}

#[test]
fn no_client_gets_an_answer_that_an_upload_has_overtaken() {
    overtake_with(Refresher::Upload);
}

fn overtake_with(refresher: Refresher) {
    for_each_kind(|kind, [_, new, unkept]| {
        prepare_bundles(kind);
        for members in [1, 3] {
            let mut run = Run::start(kind, connected_site(members));
            run.passes(&[
                Step::Keep(0, new),
                Step::Overtake(1, unkept, refresher, HeldPart::Head),
                Step::Overtake(2, unkept, refresher, HeldPart::Body),
            ]);
        }
    });
}

#[test]
fn min_age_takes_the_young_crates_that_nobody_keeps() {
    let _alone = ONE_TEST.lock();
    let [_, young, youngest] = [0, 1, 2].map(|number| Package(LockKind::Cargo, number));
    prepare_bundles(LockKind::Cargo);
    for members in [1, 4] {
        let mut run = Run::start(LockKind::Cargo, connected_site(members));
        run.passes(&[Step::Pull(0, youngest), Step::MinAge, Step::Keep(1, young), Step::MinAge]);
        run.passes(&[Step::Import(2, youngest), Step::Kill(0), Step::MinAge]);
    }
}

#[test]
fn no_member_leads_latest_to_a_denied_release() {
    let _alone = ONE_TEST.lock();
    let kind = LockKind::GitHub;
    let [old, new] = [0, 1].map(|number| Package(kind, number));
    let latest = kind.root() + "shop/tool/releases/latest/download/tool.bin";
    for members in [1, 4] {
        let mut run = Run::start(kind, connected_site(members));
        let target = kind.root() + &new.files().pop().expect("a file").0;
        run.site.service.state().redirects.insert(latest.clone(), target);
        run.warm(0, latest.clone(), KeepDuration::Forever).expect("a keep");
        for (is_down, denied) in [(false, old), (false, new), (true, old), (true, new)] {
            run.site.service.state().is_down = is_down;
            run.site.edits.insert(Setting::DenyLocked(denied));
            run.site.activate(Activation::Reload).expect("a reload");
            // Each member is asked until it remembers its answer.
            for pick in 0..4 * members {
                let path = latest.clone();
                let download =
                    run.spawn(pick, |node| async move { Ok(node.download_at(&path).await) });
                let status = run.end(download).expect("an answer").err();
                assert_eq!(status, (denied == new).then_some(403), "{denied:?}, down: {is_down}");
            }
            run.site.edits.remove(&Setting::DenyLocked(denied));
        }
    }
}

#[test]
fn a_lock_is_exported_only_with_its_own_hashes() {
    for_each_kind(|kind, [locked, imported, _]| {
        prepare_bundles(kind);
        let mut run = Run::start(kind, connected_site(4));
        run.passes(&[Step::Keep(0, locked), Step::Export(1, locked)]);
        run.passes(&[Step::Import(2, imported), Step::Export(3, imported)]);
    });
}

#[test]
fn a_private_mirror_behind_an_open_one_delivers_its_rows() {
    for_each_kind(|kind, [_, new, _]| {
        let mut near = Run::start(kind, connected_site(2));
        let mut far = Run::start(kind, offline_site(1));
        near.make_private();
        far.make_private();
        near.passes(&[Step::Keep(0, new), Step::Export(1, new)]);
        deliver(&near, &mut far, None);
    });
}

#[test]
fn a_lock_with_a_wrong_hash_keeps_nothing() {
    for_each_kind(|kind, [right, wrong, other]| {
        let Some((hash, other_hash)) = wrong.locked_hash().zip(other.locked_hash()) else { return };
        let mut run = Run::start(kind, connected_site(1));
        let lock = lock_of(&[right, wrong]).replace(&hash, &other_hash);
        // The second attempt finds the files in the cache.
        for _ in 0..2 {
            let refusal = run.warm(0, lock.clone(), KeepDuration::Forever).expect_err("a refusal");
            assert!(refusal.detail.contains("lock"), "{refusal}");
            assert_eq!(run.kept_names(0).expect("a list"), [""; 0]);
        }
        run.passes(&[Step::Keep(0, wrong)]);
    });
}

#[test]
fn a_lock_releases_only_the_versions_that_no_other_lock_holds() {
    for_each_kind(|kind, [old, new, _]| {
        let mut run = Run::start(kind, connected_site(1));
        run.passes(&[Step::Keep(0, old), Step::Keep(0, new), Step::Withdraw(old), Step::Restart]);
        run.passes(&[Step::Release(0, new), Step::Flood, Step::Release(0, old)]);
        assert_eq!(run.site.machines[0].node().expect("a node").kept_bytes(), 0);
    });
}

#[test]
fn a_version_that_has_lost_a_file_is_named_by_health_and_unlisted() {
    for_each_kind(|kind, [whole, lost, _]| {
        prepare_bundles(kind);
        let mut run = Run::start(kind, offline_site(1));
        run.passes(&[Step::ImportBoth(0, whole, lost)]);
        run.lose_last_file(lost);
        assert_eq!(run.losses(0), [lost.name()]);
        let view = run.view(0, kind.packages().collect()).expect("a view");
        assert_eq!(view.served, BTreeSet::from([whole]));
        assert!(kind.index_path().is_none() || view.listed.keys().eq([&whole]), "{view:?}");
        run.passes(&[Step::Import(0, lost)]);
        run.site.timeline.pass(SCAN_TIME);
        assert_eq!(run.losses(0), [""; 0]);
    });
}

#[test]
fn latest_leads_to_the_last_delivered_asset_that_the_node_still_has() {
    let _alone = ONE_TEST.lock();
    let kind = LockKind::GitHub;
    let near = Run::start(kind, connected_site(1));
    let far = Run::start(kind, offline_site(1));
    let [old, new] = [0, 1].map(|number| Package(kind, number));
    let asset = |release: Package| release.files().pop().expect("a file");
    let latest = kind.root() + "shop/tool/releases/latest/download/tool.bin";
    for release in [old, new] {
        let target = kind.root() + &asset(release).0;
        near.site.service.state().redirects.insert(latest.clone(), target);
        near.site.timeline.pass(2 * NAME_LIFETIME);
        near.warm(0, latest.clone(), KeepDuration::Forever).expect("a keep");
        let exporting = near.spawn(0, |node| async move { node.back_up(BTreeSet::new()).await });
        let bytes = near.end(exporting).expect("a bundle").bytes;
        let importing =
            far.spawn(0, |node| async move { node.import_with_pause(bytes, async {}).await });
        far.end(importing).expect("an import");
    }
    let leads_to = |release| {
        let path = latest.clone();
        let download = far.spawn(0, |node| async move { Ok(node.download_at(&path).await) });
        far.end(download).expect("an answer") == Ok(asset(release).1.to_vec())
    };
    assert!(leads_to(new));
    far.lose_last_file(new);
    assert!(leads_to(old));
}

#[test]
fn verify_advises_a_command_that_brings_a_lost_file_back() {
    for_each_kind(|kind, [lost, ..]| {
        let mut run = Run::start(kind, connected_site(1));
        run.take(Step::Keep(0, lost)).expect("a keep");
        run.site.service.state().is_down = true;
        run.lose_last_file(lost);
        let verifying = run.spawn(0, |node| async move { node.verify(lost.name()).await });
        let advice = run.end(verifying).expect("a report").artifacts.remove(0).advice;
        let advice = advice.expect("a loss");
        let (_, argument) = advice.split_once("straightway warm ").expect("a command");
        let argument = argument.to_owned();
        run.site.service.state().is_down = false;
        run.site.timeline.pass(AFTERMATH);
        let warming = run.spawn(0, |node| async move {
            let targets = match &*argument {
                "--file LOCK" => targets_in(&lock_of(&[lost]))?,
                name => vec![WarmTarget::read(name, &*node)?],
            };
            node.warm_targets(targets, None, None).await
        });
        run.end(warming).expect("a repair");
        run.site.timeline.pass(SCAN_TIME);
        run.check().expect("a sound node");
    });
}

#[test]
fn a_cluster_serves_its_keeps_without_any_one_member() {
    for_each_kind(|kind, [old, new, _]| {
        let mut near = Run::start(kind, connected_site(3));
        let mut far = Run::start(kind, offline_site(3));
        near.passes(&[Step::Keep(1, new)]);
        deliver(&near, &mut far, None);
        for run in [&mut near, &mut far] {
            for pick in 0..3 {
                run.passes(&[Step::Kill(pick)]);
                run.take(Step::Return(CatchUp::ByLog)).expect("a start");
            }
            run.passes(&[Step::Remove(2, old)]);
        }
    });
}

#[test]
fn versions_are_kept_only_once_all_members_can_read_their_records() {
    for_each_kind(|kind, [locked, imported, _]| {
        prepare_bundles(kind);
        let mut run = Run::start(kind, connected_site(3));
        let steps = [Step::Import(0, imported), Step::Keep(1, locked)];
        run.site.network.plays_older_release.store(true, Ordering::Relaxed);
        // A list of GitHub's addresses is kept by its paths instead.
        let refused = if kind == LockKind::GitHub { &steps[..1] } else { &steps };
        for step in refused {
            let refusal = run.take(*step).expect_err("a refusal").detail;
            assert!(refusal.contains("until all members run this release"), "{step:?}: {refusal}");
        }
        for index in 0..3 {
            assert!(run.site.keys(index).iter().all(|key| !key.contains("1.10")));
            assert_eq!(run.kept_names(index).expect("a list"), [""; 0]);
        }
        run.site.network.plays_older_release.store(false, Ordering::Relaxed);
        run.passes(&steps);
    });
}

#[test]
fn addresses_that_were_kept_as_paths_before_an_upgrade_are_released_by_their_list() {
    let _alone = ONE_TEST.lock();
    let release = Package(LockKind::GitHub, 0);
    let mut run = Run::start(release.0, connected_site(2));
    run.site.network.plays_older_release.store(true, Ordering::Relaxed);
    run.take(Step::Keep(0, release)).expect("a keep");
    let paths = release.files().into_iter().map(|(path, _)| release.0.root() + &path);
    assert_eq!(BTreeSet::from_iter(run.kept_names(0).expect("a list")), paths.collect());
    run.site.network.plays_older_release.store(false, Ordering::Relaxed);
    run.passes(&[Step::Release(1, release)]);
}

/// Runs `test` with the three versions of each kind.
fn for_each_kind(test: impl Fn(LockKind, [Package; 3])) {
    let _alone = ONE_TEST.lock();
    for kind in LockKind::ALL {
        println!("{kind:?}");
        test(kind, [0, 1, 2].map(|number| Package(kind, number)));
    }
}

pub(super) fn connected_site(members: usize) -> Setup {
    Setup { is_offline: false, ..offline_site(members) }
}

/// Carries all that `near` keeps to `far`, as an update if there is an `earlier` bundle.
#[track_caller]
fn deliver(near: &Run, far: &mut Run, earlier: Option<Bundle>) -> Bundle {
    let since = earlier.map_or_default(|bundle| bundle.files);
    let exporting = near.spawn(0, |node| async move { node.back_up(since).await });
    let bundle = near.end(exporting).expect("a bundle");
    assert_eq!(bundle.warnings, [""; 0]);
    let bytes = bundle.bytes.clone();
    let importing =
        far.spawn(0, |node| async move { node.import_with_pause(bytes, async {}).await });
    far.end(importing).expect("an import");
    far.holds.extend(near.kept().into_iter().map(|package| (package, None)));
    far.check().unwrap_or_else(|violation| panic!("{violation}"));
    bundle
}

impl Run {
    /// Takes a file from a single node, and waits until that has noticed.
    fn lose_last_file(&self, package: Package) {
        let (path, bytes) = package.files().pop().expect("a file");
        let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let parts = [decoded(&path), sha256(&bytes)];
        let is_lost = |key: &String| parts.iter().any(|part| decoded(key).contains(part));
        self.site.lose_keys(0, self.site.keys(0).into_iter().filter(is_lost));
        self.site.timeline.pass(SCAN_TIME);
    }

    #[track_caller]
    pub(super) fn passes(&mut self, steps: &[Step]) {
        if let Err(failure) = self.take_all(steps) {
            panic!("{failure}");
        }
    }
}
