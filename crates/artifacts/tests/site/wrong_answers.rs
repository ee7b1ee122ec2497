//! A service answers with something else than the kept content.
use straightway_testing::rounds;

use crate::node::routes::NAME_LIFETIME;
use crate::scenario::setting::Setting;
use crate::scenario::{Activation, Command, HoldTime, Reaction, Setup, Step, Target};
use crate::site::Site;
use crate::world::catalog::Repository;
use crate::world::service::{OPERATOR_LOGIN, Rebuild};
use crate::{ONE_TEST, offline_site, passes};

const PURGE: Reaction = Reaction::PurgeSoftly(0);

fn online_site(members: usize) -> Setup {
    Setup { is_offline: false, ..offline_site(members) }
}

fn after_keep(repository: Repository, step: Step) {
    let keep = Step::Run(0, Command::Warm(Target::Tag(repository), HoldTime::Forever));
    for members in [1, 3].into_iter().take(rounds(1, 2)) {
        passes(online_site(members), vec![keep, step]);
    }
}

#[test]
fn a_kept_tarball_outlasts_another_build() {
    for rebuild in Rebuild::ALL.into_iter().take(rounds(1, 3)) {
        after_keep(
            Repository::Package,
            Step::Republish(Repository::Package.version(0), rebuild, PURGE),
        );
    }
}

#[test]
fn a_version_that_was_kept_before_the_route_got_a_login_outlasts_other_bytes() {
    let repositories = [Repository::Package, Repository::Image, Repository::Model];
    for version in repositories.map(|repository| repository.version(2)) {
        for rebuild in Rebuild::ALL.into_iter().take(rounds(1, 3)) {
            let steps = vec![
                Step::Run(0, Command::Import(version, Some(HoldTime::Forever))),
                Step::Edit(Setting::CredentialsFile, Activation::Reload),
                Step::Republish(version, rebuild, PURGE),
            ];
            passes(online_site(1), steps);
        }
    }
}

#[test]
fn a_kept_commit_outlasts_other_bytes_at_the_hub() {
    after_keep(
        Repository::Model,
        Step::Republish(Repository::Model.version(0), Rebuild::Bytes, PURGE),
    );
}

#[test]
fn a_kept_layer_outlasts_other_bytes_at_the_registry() {
    let image = Repository::Image;
    after_keep(image, Step::Republish(image.version(0), Rebuild::Bytes, PURGE));
}

#[test]
fn a_pulled_layer_that_an_import_has_kept_outlasts_other_bytes_at_the_registry() {
    let imported = Repository::Image.version(1);
    let steps = vec![
        Step::Run(0, Command::Warm(Target::Tag(Repository::Image), HoldTime::Minute)),
        Step::Run(0, Command::UpdateKept(imported)),
        Step::Republish(imported, Rebuild::Both, PURGE),
    ];
    passes(online_site(1), steps);
}

#[test]
fn a_private_tarball_outlasts_a_build_of_another_media_type() {
    let _alone = ONE_TEST.lock();
    let site = Site::start(online_site(1)).expect("a node");
    site.service.state().tarball_login = Some(OPERATOR_LOGIN);
    let package = Repository::Package;
    let tarball = &package.version(0).files()[0];
    let gets_kept_bytes = || {
        site.finish(site.machines[0].spawn(|node| async move {
            node.download(package, &package.tag_path(), Some(OPERATOR_LOGIN)).await?;
            node.download(package, &tarball.path, Some(OPERATOR_LOGIN))
                .await
                .map(|body| body == tarball.bytes)
        }))
    };
    assert_eq!(gets_kept_bytes(), Some(Ok(true)));
    site.timeline.rest();
    site.keep_tarball(0, package.version(0));
    site.service.state().republished = Some((&tarball.path, Rebuild::Both));
    site.timeline.pass(2 * NAME_LIFETIME);
    assert_eq!(gets_kept_bytes(), Some(Ok(true)));
}

#[test]
fn a_maintenance_page_hides_no_imported_package_then_or_in_a_later_outage() {
    let import = Command::Import(Repository::Package.version(0), Some(HoldTime::Forever));
    passes(online_site(1), vec![Step::Run(0, import), Step::Maintenance(0, PURGE)]);
}

#[test]
fn a_maintenance_page_hides_no_kept_version() {
    for repository in [Repository::Model, Repository::Image, Repository::Package] {
        after_keep(repository, Step::Maintenance(0, PURGE));
    }
}

#[test]
fn a_used_up_allowance_hides_no_kept_model() {
    for repository in [Repository::Sibling, Repository::Xet] {
        after_keep(repository, Step::UseUpAllowance(0));
    }
}

#[test]
fn a_maintenance_page_hides_no_branch_that_a_removal_has_uncovered() {
    let later = Repository::Model.version(2);
    let commands = [
        Command::Warm(Target::Tag(Repository::Model), HoldTime::Forever),
        Command::Import(later, Some(HoldTime::Forever)),
        Command::Remove(later),
    ];
    let steps = commands.map(|command| Step::Run(0, command));
    passes(online_site(2), steps.into_iter().chain([Step::Maintenance(1, PURGE)]).collect());
}

#[test]
fn the_head_of_a_kept_page_stays_short_in_a_long_outage() {
    let _alone = ONE_TEST.lock();
    let site = Site::start(online_site(3)).expect("a cluster");
    site.succeeds(0, Command::Warm(Target::Tag(Repository::Package), HoldTime::Forever));
    for _ in 0..12 {
        for machine in &site.machines {
            let asking = machine.spawn(|node| async move { node.status_lines_of_page().await });
            let lines = site.finish(asking).expect("an end");
            assert!(lines <= 8, "{lines} lines");
        }
        site.service.state().is_down = true;
        site.timeline.pass(4 * NAME_LIFETIME);
    }
}
