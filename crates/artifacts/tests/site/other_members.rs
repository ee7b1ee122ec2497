//! What a member concludes from the answer of another one.
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::{HeaderMap, HeaderValue, Method};
use straightway_artifacts::warm::Transport as _;
use straightway_cache::Purge;
use straightway_proxy::{HIDDEN_FAILURE_HEADER, WARM_HEADER};

use crate::node::routes::NAME_LIFETIME;
use crate::scenario::{Command, HoldTime, Setup, Target};
use crate::site::Site;
use crate::world::catalog::{Repository, Version};
use crate::world::time::Task;
use crate::{ONE_TEST, offline_site};

#[test]
fn a_file_does_not_count_as_absent_if_the_call_to_its_owner_fails() {
    let _alone = ONE_TEST.lock();
    let site = Site::start(offline_site(3)).expect("a cluster");
    site.timeline.pass(Duration::from_secs(2));
    let path = &Repository::Model.version(0).files()[0].path;
    let can_serve = |index: usize| {
        let asking = site.machines[index]
            .spawn(|node| async move { node.can_serve(Repository::Model, path).await });
        site.finish(asking).expect("an end")
    };
    assert_eq!([0, 1, 2].map(can_serve), [Some(false); 3]);
    site.network.drops_requests.store(true, Ordering::Relaxed);
    let answers = [0, 1, 2].map(can_serve);
    assert!(answers.iter().flatten().count() <= 1, "only the owner can know: {answers:?}");
}

#[test]
fn withdrawn_content_from_another_member_is_no_outage_for_warm() {
    let _alone = ONE_TEST.lock();
    let model = Repository::Model;
    // One of them is the owner.
    for loser in 0..3 {
        let site = Site::start(Setup { is_offline: false, ..offline_site(3) }).expect("a cluster");
        site.succeeds(0, Command::Warm(Target::Tag(model), HoldTime::Forever));
        site.service.state().withdrawn.insert(model.version(0));
        site.timeline.pass(2 * NAME_LIFETIME);
        for index in 0..3 {
            site.lose_keys(
                loser,
                site.keys(loser).into_iter().filter(|key| key.contains(&model.tag_path())),
            );
            let asking = site.machines[index].spawn(|node| async move {
                let mut fields = HeaderMap::new();
                fields.insert(WARM_HEADER, HeaderValue::from_static("?1"));
                let path = model.at_node(&model.tag_path());
                let reply = node.send(Method::GET, &path, fields).await.expect("a reply");
                (reply.status().as_u16(), reply.headers().get(HIDDEN_FAILURE_HEADER).cloned())
            });
            assert_eq!(site.finish(asking), Some((200, None)), "at {index}, lost by {loser}");
        }
    }
}

#[test]
fn a_kept_file_is_served_while_its_holders_have_yet_to_apply_a_purge() {
    let _alone = ONE_TEST.lock();
    for repository in [Repository::Package, Repository::Large] {
        let version = repository.version(0);
        let (site, purging) = site_with_lagging_holders(version);
        let pulling = pull_largest_file(&site, version);
        site.timeline.pass(Duration::from_millis(300));
        site.network.holds_log_at.send_replace([].into());
        assert_eq!(site.finish(pulling), Some(Ok(true)), "{version:?}");
        assert_eq!(site.finish(purging), Some(true));
    }
}

#[test]
fn a_download_waits_only_briefly_for_holders_that_never_apply_a_purge() {
    let _alone = ONE_TEST.lock();
    // The owner of a slice answers for it, as far as that member may serve at all.
    for (repository, answer) in [(Repository::Package, Err(504)), (Repository::Large, Ok(true))] {
        let version = repository.version(0);
        let (site, _purging) = site_with_lagging_holders(version);
        // The second download comes when the purge has had its time.
        for limit_ms in [6000, 500] {
            let mut pulling = pull_largest_file(&site, version);
            let limit = Duration::from_millis(limit_ms);
            assert!(
                site.timeline.run_until(limit, || pulling.has_ended()),
                "{version:?} {limit:?}"
            );
            assert_eq!(pulling.output(), Some(answer), "{version:?}");
            site.timeline.pass(Duration::from_secs(1));
        }
    }
}

/// The first member lacks the bodies of `version`, and has applied a purge that the others have not. Also returns that purge.
fn site_with_lagging_holders(version: Version) -> (Site, Task<bool>) {
    let site = Site::start(offline_site(3)).expect("a cluster");
    site.import(version);
    site.timeline.pass(Duration::from_secs(5));
    let is_striped = version.repository == Repository::Large;
    site.lose_keys(0, if is_striped { site.slices(0) } else { site.keys(0).into_iter().collect() });
    site.network.holds_log_at.send_replace([2, 3].into());
    let purging = site.machines[0].spawn(|node| async move {
        node.purge(Purge::Key("http://other/file".to_owned())).await.is_ok()
    });
    site.timeline.pass(Duration::from_millis(100));
    (site, purging)
}

/// The task tells whether the first member has sent the right bytes.
fn pull_largest_file(site: &Site, version: Version) -> Task<Result<bool, u16>> {
    site.machines[0].spawn(|node| async move {
        let file = version.files().iter().max_by_key(|it| it.bytes.len()).expect("a file");
        node.download(version.repository, &file.path, None).await.map(|it| it == file.bytes)
    })
}
