//! One scenario for each kind of trouble of a single node, because the fixed seeds are too few to have them all.
use straightway_testing::{rounds, skips_long_test};

use crate::scenario::setting::Setting;
use crate::scenario::{
    Activation, Command, HoldTime, Metadata, Setup, Step, Stretch, Target, Variety,
};
use crate::site::Site;
use crate::world::catalog::{Repository, Tag, Version};
use crate::world::service::OPERATOR_LOGIN;
use crate::{ONE_TEST, bundles, offline_site, passes};

fn keep(version: Version) -> Command {
    Command::Import(version, Some(HoldTime::Forever))
}

fn online_node() -> Setup {
    Setup { is_offline: false, ..offline_site(1) }
}

fn with_own_model(setup: Setup, steps: impl IntoIterator<Item = Step>) {
    let first = Step::Run(0, keep(Repository::Own.version(0)));
    passes(setup, [first].into_iter().chain(steps).collect());
}

#[test]
fn a_login_hides_nothing_and_health_names_what_a_rule_hides() {
    let settings = [Setting::CredentialsFile, Setting::DenyAll];
    with_own_model(online_node(), settings.map(|setting| Step::Edit(setting, Activation::Reload)));
}

#[test]
fn no_setting_hides_a_kept_version_in_silence() {
    if skips_long_test() {
        return;
    }
    let kinds = [Repository::Model, Repository::Image, Repository::Package];
    let warms = kinds.map(|kind| Command::Warm(Target::Tag(kind), HoldTime::Forever));
    let imports = kinds.map(|kind| keep(kind.version(0)));
    for setting in Setting::ALL {
        for (setup, commands) in [(online_node(), warms), (offline_site(1), imports)] {
            let edits =
                [Activation::Reload, Activation::Restart].map(|how| Step::Edit(setting, how));
            with_own_model(
                setup,
                commands.map(|command| Step::Run(0, command)).into_iter().chain(edits),
            );
        }
    }
}

#[test]
fn an_empty_mount_point_gets_no_keep_and_frees_no_name() {
    let unmount = Step::Unmount(1, Some(keep(Repository::Own.version(2))));
    for disks in 1..=rounds(2, 3) {
        with_own_model(Setup { disks, ..online_node() }, [unmount]);
    }
}

#[test]
fn a_repair_after_a_wiped_stretch_only_replaces_lost_files() {
    let [earlier, later] = [0, 2].map(|number| Repository::Own.version(number));
    let steps = [
        Step::Run(0, keep(later)),
        Step::Wipe(0, Stretch { bytes: 4 << 20, version: None, choice: 2 }),
        Step::Run(0, Command::Repair(later)),
        Step::Run(0, Command::Repair(earlier)),
        Step::Run(0, Command::Remove(earlier)),
        Step::Run(0, Command::Repair(earlier)),
        Step::Rehearse(0, earlier),
    ];
    with_own_model(Setup { variety: Variety::Roomy, ..offline_site(1) }, steps);
}

#[test]
fn either_copy_of_the_metadata_is_enough_and_health_reports_the_loss_of_both() {
    let wipes =
        (0..2).flat_map(|copy| Metadata::ALL.map(|metadata| Step::WipeCopy(0, metadata, copy)));
    with_own_model(online_node(), wipes.chain([Step::LoseIndex(0)]));
}

#[test]
fn the_scrubber_mends_one_copy_of_the_ledger_before_the_other_one_fails() {
    with_own_model(offline_site(1), (0..rounds(1, 2)).map(Step::DecayLedger));
}

#[test]
fn a_node_that_keeps_nothing_scrubs_its_ledger_too() {
    let import = Step::Run(0, Command::Import(Repository::Own.version(0), None));
    passes(online_node(), vec![import, Step::DecayLedger(0)]);
}

#[test]
fn a_removal_spares_a_name_only_while_a_damaged_version_needs_it() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Model]);
    let site = Site::start(offline_site(1)).expect("a node");
    let [lender, damaged] = [0, 1].map(|number| Repository::Model.version(number));
    site.import(lender);
    site.import(damaged);
    let keys_of = |version: Version| {
        site.keys(0).into_iter().filter(move |key| key.contains(&version.files()[1].path))
    };
    site.lose_keys(0, keys_of(damaged));
    site.succeeds(0, Command::Remove(lender));
    assert_eq!(site.download(0, damaged), Ok(()));
    site.succeeds(0, Command::Remove(damaged));
    assert_eq!(keys_of(lender).next(), None);
}

#[test]
fn a_removal_spares_no_name_for_an_own_version_that_cannot_use_it() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Own]);
    let site = Site::start(offline_site(1)).expect("a node");
    let [removed, damaged] = [0, 1].map(|number| Repository::Own.version(number));
    site.import(removed);
    site.import(damaged);
    let keys_of = |version: Version| {
        site.keys(0).into_iter().filter(move |key| key.contains(&version.files()[1].path))
    };
    site.lose_keys(0, keys_of(damaged));
    site.succeeds(0, Command::Remove(removed));
    assert_eq!(keys_of(removed).next(), None);
    site.succeeds(0, Command::Repair(damaged));
    assert_eq!(site.download(0, damaged), Ok(()));
}

#[test]
fn an_import_is_listed_after_the_later_pages_of_the_hubs_list_are_evicted() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Model]);
    let site = Site::start(online_node()).expect("a node");
    let version = Repository::Model.version(0);
    site.import(version);
    let is_listed = || {
        site.finish(
            site.machines[0].spawn(|node| async move { node.lists_files(version, None).await }),
        )
    };
    assert_eq!(is_listed(), Some(true));
    site.timeline.rest();
    site.service.state().is_down = true;
    let later_page = site.keys(0).into_iter().find(|key| key.contains("cursor="));
    site.lose_keys(0, [later_page.expect("a stored page")]);
    assert_eq!(is_listed(), Some(true));
    site.service.state().withdrawn.insert(version);
    assert_eq!(is_listed(), Some(true), "after the hub has withdrawn the commit");
}

#[test]
fn a_keep_of_the_hubs_version_takes_the_branch_from_an_import() {
    let model = Repository::Model;
    let [of_hub, imported] = [0, 1].map(|number| model.version(number));
    let cases = [
        (Target::Exact(of_hub), Command::Prune(model)),
        (Target::Tag(model), Command::Remove(of_hub)),
    ];
    for (target, removal) in cases {
        let commands = [keep(imported), Command::Warm(target, HoldTime::Forever), removal];
        let steps = commands.map(|command| Step::Run(0, command));
        passes(online_node(), steps.into_iter().chain([Step::TryBackup(0)]).collect());
    }
}

#[test]
fn a_version_outlasts_one_of_its_tags_and_a_backup_has_the_others() {
    for repository in Repository::WITH_KEPT_UPDATES.into_iter().rev().take(rounds(1, usize::MAX)) {
        let first = repository.version(0);
        let commands = [
            Command::ImportStable(repository),
            Command::ReleaseStable(first),
            Command::ImportStable(repository),
            Command::RemoveStable(first),
            Command::UpdateStable(repository),
            Command::Tag(first, Tag::Default),
        ];
        let steps = commands.map(|command| Step::Run(0, command));
        passes(offline_site(1), steps.into_iter().chain([Step::TryBackup(0)]).collect());
    }
}

#[test]
fn a_gated_version_is_complete_by_the_proof_of_another_commit() {
    let _alone = ONE_TEST.lock();
    let site = Site::start(online_node()).expect("a node");
    let [other, version] = [0, 1].map(|number| Repository::Gated.version(number));
    for kept in [other, version] {
        site.succeeds(0, Command::Warm(Target::Exact(kept), HoldTime::Forever));
    }
    site.service.state().is_down = true;
    let path = &version.files()[1].path;
    let is_lost = |key: &String| key.contains(path) || key.contains("/main/weights");
    site.lose_keys(0, site.keys(0).into_iter().filter(is_lost));
    let looking = site.machines[0].spawn(|node| async move {
        let body = node.download(Repository::Gated, path, Some(OPERATOR_LOGIN)).await;
        let rows = node.list(Repository::Gated).await.expect("a list");
        (body.is_ok(), rows[&version].is_complete)
    });
    assert_eq!(site.finish(looking), Some((true, true)));
}
