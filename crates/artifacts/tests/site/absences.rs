//! `rm` of pulled artifacts while a member is away, and members without a majority.
use std::time::Duration;

use crate::node::commands::Outcome;
use crate::scenario::{Command, HoldTime, Setup, Step};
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
fn on_request_it_serves_what_is_kept_until_it_learns_of_a_removal() {
    let _alone = ONE_TEST.lock();
    bundles::prepare();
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
