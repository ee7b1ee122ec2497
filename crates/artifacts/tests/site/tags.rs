//! No command undoes the operator's choice of a tag or a removal, whether that comes at the same time or came long ago.
use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use straightway_mirrors::bundle::EarlierFile;
use straightway_testing::{rounds, skips_long_test};

use crate::node::commands::Outcome;
use crate::node::start::Node;
use crate::run::OVERTAKING_LIMIT;
use crate::scenario::{Command, HoldTime, Setup, Target};
use crate::site::{Site, TASK_LIMIT};
use crate::world::catalog::{Repository, Tag, Version};
use crate::{ONE_TEST, bundles, offline_site};

const MODEL: Repository = Repository::Model;

type Work = fn(Arc<Node>) -> BoxFuture<'static, ()>;

/// Runs `overtaking` while `work` stands still after some events. Returns false if `work` has fewer events.
fn overtake(site: &Site, work: Work, events: u32, overtaking: Command) -> bool {
    let network = site.network.clone();
    let breakpoint = &site.network.breakpoint;
    breakpoint.arm(events);
    let mut first =
        site.machines[0].spawn(|node| async move { network.breakpoint.watch(work(node)).await });
    site.timeline.run_until(TASK_LIMIT, || breakpoint.is_hit() || first.has_ended());
    breakpoint.arm(0);
    let is_overtaken = !first.has_ended();
    let machine = site.machines.last().expect("a machine");
    let mut second = machine.spawn(|node| node.run(overtaking, None));
    site.timeline.run_until(OVERTAKING_LIMIT, || second.has_ended());
    breakpoint.release();
    let outcome = site.finish(second).expect("an end");
    assert!(matches!(outcome, Outcome::Done(_)), "after {events} events: {outcome:?}");
    site.finish(first).expect("an end");
    is_overtaken
}

fn keep_main(node: Arc<Node>) -> BoxFuture<'static, ()> {
    async move { node.keep_by_tag(MODEL.version(1)).await }.boxed()
}

fn main_of(site: &Site) -> Option<Version> {
    let reading = site.machines[0]
        .spawn(|node| async move { node.download(MODEL, &MODEL.tag_path(), None).await });
    MODEL.tagged_by(&site.finish(reading).expect("an end").ok()?)
}

fn rollback_outlasts(work: Work) {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[MODEL]);
    let [good, bad] = [0, 1].map(|number| MODEL.version(number));
    let site = Site::start(offline_site(2)).expect("a site");
    site.import(good);
    site.import(bad);
    for events in (3..1000).step_by(rounds(5, 1)) {
        site.succeeds(0, Command::Tag(bad, Tag::Default));
        if !overtake(&site, work, events, Command::Tag(good, Tag::Default)) {
            return;
        }
        assert_eq!(main_of(&site), Some(good), "after {events} events");
    }
}

#[test]
fn a_rollback_outlasts_the_keep_of_its_branch_that_it_overtakes() {
    rollback_outlasts(keep_main);
}

#[test]
fn a_rollback_outlasts_the_choice_of_files_that_it_overtakes() {
    rollback_outlasts(|node| async move { node.choose(MODEL.version(1)).await }.boxed());
}

#[test]
fn a_branch_is_kept_again_although_its_earlier_keep_ends_meanwhile() {
    if skips_long_test() {
        return;
    }
    let _alone = ONE_TEST.lock();
    let site = Site::start(Setup { is_offline: false, ..offline_site(2) }).expect("a site");
    site.service.state().tags.insert(MODEL, 1);
    site.succeeds(0, Command::Warm(Target::Tag(MODEL), HoldTime::Forever));
    for events in 1..1000 {
        site.finish(site.machines[0].spawn(keep_main)).expect("an end");
        if !overtake(&site, keep_main, events, Command::Release(Target::Tag(MODEL))) {
            return;
        }
    }
}

#[test]
fn an_update_restores_no_version_whose_removal_the_history_has_forgotten() {
    let _alone = ONE_TEST.lock();
    let site = Site::start(offline_site(1)).expect("a site");
    let [other, removed] = [0, 1].map(|number| Repository::Own.version(number));
    let steps = site.machines[0].spawn(|node| async move {
        let import = |bundle| {
            node.clone().run(Command::Import(other, Some(HoldTime::Forever)), Some(bundle))
        };
        for version in [other, removed] {
            import(bundles::with_files(version, &[b"shared".to_vec()])).await;
        }
        let full = node.back_up(BTreeSet::new()).await.expect("a bundle");
        let update = node.back_up(full.files).await.expect("an update");
        node.remove_long_ago(removed).await;
        import(update.bytes).await
    });
    assert_eq!(site.finish(steps), Some(Outcome::Done([(other, 1)].into())));
}

/// Imports an update that only lists a version with the default tag, at a site that never had it and whose history has a gap.
fn missed_version_arrives(states_earlier_tags: bool) {
    let _alone = ONE_TEST.lock();
    let [first, missed, removed] = [0, 1, 2].map(|number| Repository::Own.version(number));
    let import = Command::Import(first, Some(HoldTime::Forever));
    let bundle = |version| Some(bundles::with_files(version, &[b"shared".to_vec()]));
    let source = Site::start(offline_site(1)).expect("a site");
    let export = source.machines[0].spawn(move |node| async move {
        for version in [first, missed] {
            node.clone().run(import, bundle(version)).await;
        }
        let mut since = node.back_up(BTreeSet::new()).await.expect("a bundle").files;
        if !states_earlier_tags {
            since = since
                .into_iter()
                .map(|file| EarlierFile { tags: BTreeSet::new(), ..file })
                .collect();
        }
        node.back_up(since).await.expect("an update").bytes
    });
    let update = source.finish(export);
    let site = Site::start(offline_site(1)).expect("a site");
    let steps = site.machines[0].spawn(move |node| async move {
        // The last import has the tag, so the second order leaves the site without it.
        for version in if states_earlier_tags { [removed, first] } else { [first, removed] } {
            node.clone().run(import, bundle(version)).await;
        }
        node.remove_long_ago(removed).await;
        node.run(import, update).await
    });
    assert_eq!(site.finish(steps), Some(Outcome::Done([(first, 1), (missed, 1)].into())));
}

#[test]
fn a_gap_in_the_history_does_not_leave_a_tag_behind() {
    missed_version_arrives(true);
}

#[test]
fn a_gap_in_the_history_does_not_hide_a_new_tag() {
    missed_version_arrives(false);
}
