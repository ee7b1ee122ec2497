//! `rm` of pulled artifacts while a member is away, and members without a majority.
use std::time::Duration;

use straightway_cache::Purge;

use crate::node::commands::Outcome;
use crate::node::routes::NAME_LIFETIME;
use crate::scenario::{Command, HoldTime, Setup, Step, Target};
use crate::site::Site;
use crate::world::catalog::{Repository, Version};
use crate::{ONE_TEST, bundles, offline_site, passes};

fn settle(site: &Site) {
    site.timeline.run_until(Duration::from_secs(5), || false);
}

/// A cluster whose service is down, after a client has pulled these versions at its last member.
fn site_with(versions: &[Version]) -> Site {
    let site = Site::start(Setup { is_offline: false, ..offline_site(3) }).expect("a cluster");
    for version in versions {
        assert_eq!(site.download(2, *version), Ok(()));
    }
    settle(&site);
    site.service.state().is_down = true;
    site
}

fn run_without_last_member(site: &mut Site, commands: &[Command]) {
    site.kill(2);
    settle(site);
    for command in commands {
        site.succeeds(0, *command);
    }
    site.start_machine(2).expect("a start");
    settle(site);
}

#[test]
fn a_member_that_was_away_removes_all_that_only_it_has_known_of() {
    let _alone = ONE_TEST.lock();
    let kinds = [Repository::Model, Repository::Image, Repository::Package];
    let versions: Vec<_> = kinds.into_iter().flat_map(Repository::versions).collect();
    let mut site = site_with(&versions);
    run_without_last_member(&mut site, &kinds.map(Command::RemoveAll));
    for machine in &site.machines {
        let listing = machine.spawn(|node| async move { node.response_keys().await });
        assert_eq!(site.finish(listing), Some(Vec::new()));
    }
}

#[test]
fn other_versions_and_the_files_that_they_share_outlast_such_a_removal() {
    let _alone = ONE_TEST.lock();
    let going = [
        Repository::Model.version(0),
        Repository::Model.version(2),
        Repository::Package.version(0),
    ];
    let staying = [
        Repository::Model.version(1),
        Repository::Sibling.version(2),
        Repository::Package.version(1),
    ];
    let mut site = site_with(&[going, staying].concat());
    run_without_last_member(&mut site, &going.map(Command::Remove));
    for index in 0..3 {
        assert_eq!(going.map(|version| site.download(index, version).is_ok()), [false; 3]);
        assert_eq!(staying.map(|version| site.download(index, version)), [Ok(()); 3]);
    }
}

#[test]
fn a_removed_image_does_not_return_with_the_member_that_has_had_its_manifest() {
    let _alone = ONE_TEST.lock();
    let versions: Vec<_> = Repository::Image.versions().collect();
    let mut site = site_with(&versions);
    site.kill(2);
    for version in &versions {
        assert_eq!(
            site.run(0, Command::Remove(*version)),
            Outcome::Failed("parts may stay".to_owned())
        );
    }
    site.start_machine(2).expect("a start");
    settle(&site);
    let listing = site.machines[2].spawn(|node| async move { node.response_keys().await });
    let keys = site.finish(listing).expect("an end");
    assert!(!keys.iter().any(|key| key.contains("/manifests/")), "{keys:?}");
}

#[test]
fn a_tag_of_a_removed_version_goes_although_a_kept_version_has_had_its_path() {
    let _alone = ONE_TEST.lock();
    let image = Repository::Image;
    // One of them owns the tag, and alone knows that it has moved.
    for absent in 0..3 {
        let mut site =
            Site::start(Setup { is_offline: false, ..offline_site(3) }).expect("a cluster");
        let tagged = |site: &Site| {
            let asking = site.machines[absent]
                .spawn(|node| async move { node.download(image, &image.tag_path(), None).await });
            image.tagged_by(&site.finish(asking).expect("an end").ok()?)
        };
        let stored_digests = |site: &Site| {
            let reading = site.machines[absent]
                .spawn(|node| async move { node.digests_at(&image.tag_path()).await });
            site.finish(reading).expect("an end")
        };
        site.succeeds(0, Command::Warm(Target::Tag(image), HoldTime::Forever));
        let kept_digest = stored_digests(&site).pop().expect("a replica of the tag");
        site.service.state().tags.insert(image, 2);
        site.timeline.pass(2 * NAME_LIFETIME);
        tagged(&site);
        site.timeline.rest();
        assert_eq!(tagged(&site), Some(image.version(2)));
        site.service.state().is_down = true;
        site.kill(absent);
        settle(&site);
        let outcome = site.run((absent + 1) % 3, Command::Remove(image.version(2)));
        site.start_machine(absent).expect("a start");
        settle(&site);
        let digests = stored_digests(&site);
        assert!(
            digests.iter().all(|digest| *digest == kept_digest),
            "after {outcome:?}, member {absent} has {digests:?} and not only {kept_digest}"
        );
        assert_ne!(tagged(&site), Some(image.version(2)));
        assert_eq!(site.download(absent, image.version(0)), Ok(()));
    }
}

#[test]
fn a_member_without_a_majority_refuses_each_kind_of_purge() {
    let _alone = ONE_TEST.lock();
    let mut site = Site::start(offline_site(3)).expect("a cluster");
    site.set_cut_off(2, true);
    settle(&site);
    let purging = site.machines[2].spawn(|node| async move {
        [
            node.purge(Purge::Key("object".to_owned())).await,
            node.purge(Purge::All).await,
            node.purge_softly(Purge::All).await,
        ]
    });
    for outcome in site.finish(purging).expect("an end") {
        // A wait for the log ends with another error.
        let refusal = outcome.expect_err("a refusal").to_string();
        assert!(refusal.contains("cannot reach a majority"), "{refusal}");
    }
}

#[test]
fn an_import_needs_no_member_that_has_just_failed() {
    let import = Command::Import(Repository::Own.version(1), Some(HoldTime::Forever));
    for member in 0..3 {
        passes(offline_site(3), vec![Step::Kill(member), Step::Run(0, import)]);
    }
}

#[test]
fn a_member_without_a_majority_answers_at_once() {
    let imports = [Repository::Model, Repository::Own, Repository::Image, Repository::Package]
        .map(|kind| Step::Run(0, Command::Import(kind.version(0), Some(HoldTime::Forever))));
    passes(offline_site(3), [&imports[..], &[Step::LoseMajority(false)]].concat());
}

#[test]
fn an_own_version_that_it_does_not_know_is_absent_only_if_it_may_serve() {
    let [staying, going] = [1, 2].map(|number| Repository::Own.version(number));
    let import = |version| Step::Run(0, Command::Import(version, Some(HoldTime::Forever)));
    let removal = Step::Run(0, Command::Remove(going));
    let losses = [false, true].map(Step::LoseMajority);
    passes(offline_site(3), [&[import(staying), import(going), removal], &losses[..]].concat());
}

#[test]
fn on_request_it_serves_what_is_kept_until_it_learns_of_a_removal() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[
        Repository::Large,
        Repository::Own,
        Repository::Image,
        Repository::Package,
        Repository::Model,
    ]);
    let mut site = Site::start(offline_site(3)).expect("a cluster");
    let kept = [Repository::Large, Repository::Own, Repository::Image, Repository::Package]
        .map(|kind| kind.version(0));
    let unkept = Repository::Model.version(0);
    for version in kept {
        site.import(version);
    }
    site.succeeds(0, Command::Import(unkept, None));
    for _ in 0..3 {
        assert_eq!(site.download(2, unkept), Ok(()));
    }
    site.set_cut_off(2, true);
    settle(&site);
    assert_eq!(kept.map(|version| site.download(2, version)), [Err(503); 4]);
    let refusal = site.run(2, Command::Remove(kept[0]));
    assert!(
        matches!(&refusal, Outcome::Failed(why) if why.contains("cannot reach a majority")),
        "{refusal:?}"
    );

    site.machines[2].node().expect("a running node").set_serve_without_majority(true);
    site.succeeds(0, Command::Remove(kept[0]));
    assert_eq!(kept.map(|version| site.download(2, version)), [Ok(()); 4]);
    for version @ Version { repository, .. } in kept {
        let asking = site.machines[2].spawn(|node| async move {
            node.download(repository, &repository.tag_path(), None).await
        });
        let body = site.finish(asking).expect("an end");
        assert_eq!(body.map(|body| repository.tagged_by(&body)), Ok(Some(version)));
    }
    assert_eq!(site.download(2, unkept), Err(503));

    site.set_cut_off(2, false);
    settle(&site);
    assert_eq!(site.download(2, kept[0]), Err(504));
}
