//! The races and faults that a push must outlast. [`Run::check`] follows each step.
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use straightway_artifacts::KeepError;
use straightway_mirrors::push::{PushError, Reference};
use straightway_testing::random_bytes;

use super::client::{Form, Push, digest, new_upload};
use super::{BLOB_WAIT, Event, Run, Step};
use crate::node::pushes::PushStep;
use crate::run::{AFTERMATH, NOTICE_TIME};
use crate::scenario::setting::Setting;
use crate::scenario::{Activation, Setup};
use crate::world::builds::Artifact::{self, Build, Sbom, Signature};
use crate::world::builds::{BUILDS, digest_of};
use crate::world::catalog::{Repository, sha256};
use crate::{ONE_TEST, offline_site};

const MEMBERS: [usize; 2] = [1, 3];

#[test]
fn a_blob_that_head_has_confirmed_outlasts_the_removal_of_its_images() {
    for_each_site(false, |mut run| {
        for form in [Form::Put, Form::Patch] {
            let next = Push { form, ..push(Build(2), "b") };
            run.passes(&[pushed(Build(0), "a"), Step::Abandon(next, 1)]);
            run.passes(&[Step::Run(Event::Delete(1, Build(0)))]);
            run.site.flood();
            let manifest = Build(2).content().manifests.remove(0);
            run.send(2, PushStep::Manifest(Reference::Tag("b".into()), manifest)).expect("a push");
            run.model.add(next);
            run.passes(&[Step::Run(Event::Delete(0, Build(2)))]);
        }
    });
}

#[test]
fn each_form_of_upload_outlasts_a_busy_cache_between_its_requests() {
    for_each_site(false, |mut run| {
        for (form, distance) in [(Form::Put, 1), (Form::Patch, 5), (Form::Chunks, 6)] {
            let large = Push { form, ..push(Build(BUILDS - 1), "a") };
            run.passes(&[Step::Interrupt(large, distance, None, Event::Flood)]);
            run.passes(&[Step::Run(Event::Delete(0, large.artifact))]);
        }
    });
}

#[test]
fn a_platform_that_was_pushed_again_waits_for_its_new_index() {
    for_each_site(false, |mut run| {
        run.passes(&[pushed(Build(1), "a"), pushed(Build(0), "b")]);
        run.passes(&[Step::Interrupt(push(Build(3), "c"), 1, None, Event::Prune(0))]);
    });
}

#[test]
fn retention_takes_old_builds_with_their_platforms_and_attachments() {
    for_each_site(true, |mut run| {
        run.passes(&[pushed(Build(0), "v1"), pushed(Sbom(1), ""), pushed(Build(1), "a")]);
        run.passes(&[pushed(Signature(1, 0), ""), pushed(Signature(1, 1), "")]);
        run.passes(&[pushed(Build(2), "b"), pushed(Build(1), "c"), pushed(Build(3), "latest")]);
        assert!(run.model.has(Signature(1, 1)) && !run.model.has(Build(2)));
        run.passes(&[pushed(Build(2), "latest")]);
        assert!(!run.model.has(Sbom(1)) && run.model.has(Build(0)));
        let [shared, own] = [0, 1].map(|it| digest_of(&Build(1).content().manifests[it]));
        assert!(run.download(0, &format!("manifests/{shared}")).is_ok());
        assert_eq!(run.download(0, &format!("manifests/{own}")), Err(404));
        let deletions = [0, 2, 3].map(|number| Step::Run(Event::Delete(0, Build(number))));
        run.passes(&deletions);
        assert_eq!(run.kept_bytes(), 0);
    });
}

#[test]
fn a_removed_tag_no_longer_makes_its_earlier_builds_newer() {
    for_each_site(false, |mut run| {
        run.passes(&[pushed(Build(0), "a"), pushed(Build(2), "b")]);
        run.passes(&[pushed(Build(0), "c"), pushed(Build(3), "c")]);
        run.passes(&[Step::Run(Event::Delete(0, Build(3))), Step::Run(Event::Prune(1))]);
        assert_eq!([0, 2].map(|number| run.model.has(Build(number))), [false, true]);
    });
}

#[test]
fn a_prune_that_is_killed_takes_its_builds_with_their_tags_or_neither() {
    for_each_site(false, |mut run| {
        run.passes(&[pushed(Build(0), "a"), pushed(Build(2), "b")]);
        let mut events = 1..;
        while run.model.has(Build(0)) {
            run.passes(&[Step::KillPrune(0, events.next().expect("a number"))]);
        }
    });
}

#[test]
fn retention_spares_a_release_that_another_route_also_serves() {
    for_each_site(true, |mut run| {
        run.site.edits.insert(Setting::OpenRoutes);
        run.site.activate(Activation::Reload).expect("a reload");
        run.passes(&[pushed(Build(0), "v1"), pushed(Build(1), "a"), pushed(Build(2), "b")]);
        run.passes(&[pushed(Build(3), "c")]);
        assert!(run.model.has(Build(0)) && !run.model.has(Build(1)));
    });
}

#[test]
fn a_referrer_with_a_tag_displaces_no_build() {
    for_each_site(true, |mut run| {
        run.passes(&[pushed(Build(0), "a"), pushed(Build(2), "b"), pushed(Sbom(2), "")]);
        let sbom = Sbom(2).content().manifests.remove(0);
        run.send(1, PushStep::Manifest(Reference::Tag("sbom".into()), sbom)).expect("a push");
        run.site.timeline.pass(NOTICE_TIME);
        assert!(
            ["a", "b", "sbom"]
                .iter()
                .all(|tag| run.download(2, &format!("manifests/{tag}")).is_ok())
        );
    });
}

#[test]
fn prune_without_untag_leaves_a_platform_that_was_a_build() {
    for_each_site(false, |mut run| {
        run.passes(&[Step::Abandon(push(Build(1), "latest"), 1)]);
        let platform = Build(1).content().manifests.remove(0);
        let names = [digest_of(&platform), Build(1).digest()].map(|it| format!("manifests/{it}"));
        run.send(1, PushStep::Manifest(Reference::Tag("latest".into()), platform)).expect("a push");
        for build in [1, 0] {
            run.take(pushed(Build(build), "latest")).expect("a push");
        }
        run.end(run.begin_prune(2, false)).expect("a prune");
        run.site.timeline.pass(NOTICE_TIME);
        assert_eq!(names.map(|name| run.download(0, &name).is_ok()), [true, false]);
    });
}

#[test]
fn a_version_without_a_tag_counts_after_a_day() {
    let _alone = ONE_TEST.lock();
    let mut run = Run::start(1, true);
    run.passes(&[Step::Abandon(push(Build(1), "a"), 1), pushed(Build(0), "b")]);
    let platform = format!("manifests/{}", digest_of(&Build(1).content().manifests[0]));
    run.passes(&[pushed(Build(2), "c")]);
    assert!(run.download(0, &platform).is_ok());
    run.site.timeline.pass(Duration::from_hours(25));
    run.passes(&[pushed(Build(2), "latest")]);
    assert_eq!(run.download(0, &platform), Err(404));
}

#[test]
fn a_referrer_is_deleted_alone_and_a_platform_not_at_all() {
    for_each_site(false, |mut run| {
        run.passes(&[pushed(Build(1), "a"), pushed(Sbom(1), ""), pushed(Signature(1, 0), "")]);
        let platform = Reference::Digest(digest(&Build(1).content().manifests[0]));
        let refusal = run.send(1, PushStep::Delete(platform));
        assert!(matches!(refusal, Err(KeepError::Push(PushError::Listed(..)))), "{refusal:?}");
        run.passes(&[Sbom(1), Signature(1, 0)].map(|it| Step::Run(Event::Delete(2, it))));
    });
}

#[test]
fn pushing_again_repairs_a_lost_layer_or_its_name() {
    for_each_site(false, |mut run| {
        run.passes(&[pushed(Build(1), "a")]);
        let layer = sha256(&Build(1).content().blobs[1]);
        for is_name in [false, true] {
            for index in 0..run.site.machines.len() {
                let is_lost =
                    |key: &String| key.contains(&layer) && key.contains("/blobs/") == is_name;
                run.site.lose_keys(index, run.site.keys(index).into_iter().filter(is_lost));
            }
            run.site.timeline.pass(NOTICE_TIME);
            assert!(run.check_wholeness().is_err());
            let check = PushStep::CheckManifest(Reference::Tag("a".into()));
            assert!(!run.send(1, check).expect("an answer"));
            run.take(pushed(Build(1), "a")).expect("a push");
            run.site.timeline.pass(Duration::from_mins(2));
            run.check().expect("a whole image");
        }
    });
}

#[test]
fn a_route_that_has_got_credentials_takes_pushes_on_its_earlier_layers() {
    for_each_site(false, |mut run| {
        run.passes(&[pushed(Build(0), "a")]);
        run.site.edits.insert(Setting::CredentialsFile);
        run.site.activate(Activation::Reload).expect("a reload");
        run.take(pushed(Build(2), "b")).expect("a push");
        run.check_wholeness().expect("whole images");
    });
}

#[test]
fn a_failed_push_leaves_no_hold_at_any_member() {
    let _alone = ONE_TEST.lock();
    for members in MEMBERS {
        let run = Run::start_as(Setup { is_offline: false, ..offline_site(members) }, false);
        let blob = |seed, len| Bytes::from(random_bytes(seed, len));
        let put =
            |pick, bytes: Bytes| run.send(pick, PushStep::Put(new_upload(), digest(&bytes), bytes));
        let assert_free = || {
            run.site.timeline.pass(NOTICE_TIME);
            assert_eq!(run.kept_bytes(), 0);
        };
        for pick in 0..3 {
            put(pick, blob(pick as u64, 50_000)).expect("room");
        }
        assert!(put(0, blob(9, 30 << 20)).is_err_and(|error| error.is_out_of_space()));
        assert_free();
        for is_cancelled in [false, true] {
            let upload = new_upload();
            for pick in [1, 2] {
                run.send(pick, PushStep::Patch(upload, blob(pick as u64, 50_000))).expect("room");
            }
            let wrong = PushStep::Put(upload, digest(b"other"), Bytes::new());
            let end = run.send(0, if is_cancelled { PushStep::Cancel(upload) } else { wrong });
            assert_eq!(end.is_ok(), is_cancelled);
            assert_free();
        }
        put(0, blob(5, 50_000)).expect("room");
        // The lease must be renewed on time, so that only the wait can end it.
        for _ in 0..20 {
            run.site.timeline.pass(Duration::from_mins(2));
        }
        assert!(run.kept_bytes() > 0);
        run.site.timeline.pass(BLOB_WAIT / 2);
        run.site.timeline.pass(AFTERMATH);
        assert_free();
    }
}

#[test]
fn a_mount_takes_only_what_is_stored_for_all() {
    for_each_site(false, |run| {
        let image = Repository::Image;
        let layer = image.version(0).files().last().expect("a layer");
        let mount = || run.send(1, PushStep::Mount(digest(&layer.bytes), image.path()));
        assert!(!mount().expect("an answer"));
        run.site.download(0, image.version(0)).expect("a pull");
        run.site.timeline.pass(NOTICE_TIME);
        assert!(!run.send(2, PushStep::Check(digest(&layer.bytes))).expect("an answer"));
        assert!(mount().expect("an answer"));
        run.site.timeline.pass(NOTICE_TIME);
        run.site.flood();
        assert!(run.send(2, PushStep::Check(digest(&layer.bytes))).expect("an answer"));
    });
}

#[test]
fn another_site_serves_a_backup_of_pushed_images() {
    let _alone = ONE_TEST.lock();
    let mut near = Run::start(3, false);
    near.passes(&[pushed(Build(1), "a"), pushed(Build(3), "a"), pushed(Sbom(1), "")]);
    near.passes(&[pushed(Signature(3, 0), "")]);
    let backup = near.end(near.spawn(0, |node| async move { node.back_up(BTreeSet::new()).await }));
    let bytes = backup.expect("a backup").bytes;
    let mut far = Run::start_as(offline_site(1), false);
    far.end(far.spawn(0, |node| async move { node.publish(bytes).await })).expect("an import");
    far.model = near.model.clone();
    far.passes(&[Step::Run(Event::Flood), Step::Run(Event::Delete(0, Build(3)))]);
}

fn push(artifact: Artifact, tag: &'static str) -> Push {
    Push { artifact, tag, form: Form::Put, first_member: 0 }
}

fn pushed(artifact: Artifact, tag: &'static str) -> Step {
    Step::Run(Event::Push(push(artifact, tag)))
}

fn for_each_site(has_retention: bool, test: impl Fn(Run)) {
    let _alone = ONE_TEST.lock();
    for members in MEMBERS {
        println!("{members} members");
        test(Run::start(members, has_retention));
    }
}

impl Run {
    #[track_caller]
    fn passes(&mut self, steps: &[Step]) {
        if let Err(failure) = self.take_all(steps) {
            panic!("{failure}");
        }
    }
}
