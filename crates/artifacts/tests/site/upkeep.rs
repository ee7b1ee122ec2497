//! Damage that no client has met, and commands while a member is away.
use std::collections::BTreeSet;
use std::time::Duration;

use straightway_testing::rounds;

use crate::run::flip_body;
use crate::scenario::{Command, HoldTime, Setup, Step};
use crate::site::Site;
use crate::world::catalog::{Repository, Version};
use crate::{ONE_TEST, bundles, offline_site, passes};

const MINUTE: Duration = Duration::from_mins(1);
const DAY: Duration = Duration::from_hours(24);

fn losses(site: &Site) -> BTreeSet<Version> {
    site.machines[0].node().expect("a running node").health().losses
}

fn oldest_check(site: &Site) -> Duration {
    let asking = site.machines[0].spawn(|node| async move { node.oldest_check() });
    site.finish(asking).expect("an end")
}

#[test]
fn damage_is_named_soon_after_a_start_or_two_weeks_after_the_last_check() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Model, Repository::Large]);
    let mut site = Site::start(offline_site(1)).expect("a node");
    let [model, large] = [Repository::Model, Repository::Large].map(|kind| kind.version(0));
    site.import(model);
    site.import(large);
    site.damage(0, model, flip_body);
    site.timeline.pass(MINUTE);
    assert_eq!(losses(&site), [model].into());

    site.damage(0, large, flip_body);
    site.timeline.pass(13 * DAY);
    assert_eq!(losses(&site), [model].into(), "the restart has forgotten the checks");
    assert_eq!(oldest_check(&site).as_secs() / DAY.as_secs(), 13);
    site.timeline.pass(2 * DAY);
    site.timeline.pass(MINUTE);
    assert_eq!(losses(&site), [model, large].into());
    assert!(oldest_check(&site) < 2 * DAY);
}

#[test]
fn a_file_outlasts_the_damage_of_each_replica_in_turn() {
    let repositories = [Repository::Model, Repository::Image, Repository::Package];
    for repository in repositories.into_iter().take(rounds(1, 3)) {
        let version = repository.version(0);
        let import = Step::Run(0, Command::Import(version, Some(HoldTime::Forever)));
        passes(offline_site(3), vec![import, Step::Decay(version)]);
    }
}

#[test]
fn an_import_mends_each_replica_of_the_files_that_it_would_skip() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Model, Repository::Large, Repository::Package]);
    for members in [1, 3] {
        let repositories = [Repository::Model, Repository::Large, Repository::Package];
        for repository in repositories.into_iter().take(rounds(1, 3)) {
            let mut site = Site::start(offline_site(members)).expect("a site");
            let version = repository.version(0);
            site.import(version);
            (0..members).for_each(|index| site.damage(index, version, flip_body));
            site.timeline.pass(Duration::from_secs(2));
            site.import(version);

            let file = version.files().last().expect("a file");
            for machine in &site.machines {
                let failures = || machine.node().expect("a running node").checksum_failures();
                let before = failures();
                let download = machine
                    .spawn(|node| async move { node.download(repository, &file.path, None).await });
                let body = site.finish(download).expect("an end");
                assert!(body.is_ok_and(|body| body == file.bytes), "{version:?} of {members}");
                assert_eq!(failures(), before, "{version:?} of {members}");
            }
        }
    }
}

#[test]
fn an_export_without_a_member_takes_only_what_is_kept() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Model, Repository::Package]);
    let mut site = Site::start(Setup { is_offline: false, ..offline_site(3) }).expect("a cluster");
    let [kept, pulled] = [Repository::Model, Repository::Package].map(|kind| kind.version(0));
    site.import(kept);
    for machine in &site.machines {
        let pulling = machine.spawn(|node| async move {
            for path in [&pulled.repository.tag_path(), &pulled.files()[0].path] {
                for _ in 0..3 {
                    node.download(pulled.repository, path, None).await.expect("a file");
                }
            }
        });
        site.finish(pulling).expect("an end");
    }
    let export = |site: &Site, version: Version| {
        let exporting = site.machines[0]
            .spawn(|node| async move { node.export(version.name(), BTreeSet::new()).await });
        site.finish(exporting).expect("an end").map(|bundle| bundle.bytes)
    };
    let whole = export(&site, kept).expect("a bundle");
    export(&site, pulled).expect("a bundle");

    site.kill(2);
    site.timeline.pass(Duration::from_secs(5));
    assert!(export(&site, kept).expect("a bundle") == whole);
    let refusal = export(&site, pulled).map(drop).expect_err("a refusal").to_string();
    assert!(refusal.contains("does not answer"), "{refusal}");
}
