//! Exports that must succeed. The oracle lets any export fail, because it may lack content.
use std::collections::BTreeSet;

use straightway_artifacts::commands::ExportRequest;
use straightway_artifacts::warm::KeepDuration;
use straightway_testing::rounds;

use crate::node::commands::Outcome;
use crate::scenario::{Command, HoldTime, Interruption, Setup, Step, Target};
use crate::site::Site;
use crate::world::catalog::Repository;
use crate::{ONE_TEST, bundles, offline_site, passes};

#[test]
fn an_image_to_which_only_its_tag_leads_is_exported() {
    let _alone = ONE_TEST.lock();
    let site = Site::start(Setup { is_offline: false, ..offline_site(1) }).expect("a node");
    let machine = &site.machines[0];
    let warming = machine.spawn(|node| async move {
        node.warm(Target::Tag(Repository::Image), Some(KeepDuration::Forever)).await
    });
    site.finish(warming).expect("an end").expect("a keep");
    let export = || {
        let exporting = machine.spawn(|node| async move {
            node.export(Repository::Image.name(), BTreeSet::new()).await
        });
        site.finish(exporting).expect("an end").expect("a bundle").bytes
    };
    let whole = export();
    let purge = Command::Purge(Repository::Image.version(0));
    let outcome = site.finish(machine.spawn(|node| node.run(purge, None))).expect("an end");
    assert!(matches!(outcome, Outcome::Done(_)), "{outcome:?}");
    assert!(export() == whole, "the bundle has changed");
}

#[test]
fn an_update_of_keeps_does_not_bring_back_a_version_that_a_cluster_has_removed() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Own]);
    let site = Site::start(offline_site(3)).expect("a cluster");
    let [old, new] = [0, 1].map(|number| Repository::Own.version(number));
    site.import(old);
    site.import(new);
    let export = |since| {
        let request = ExportRequest { kept: true, since, ..ExportRequest::default() };
        let exporting = site.machines[1].spawn(|node| async move { node.export_as(request).await });
        site.finish(exporting).expect("an end")
    };
    let whole = export(BTreeSet::new()).expect("a bundle");
    let update = export(whole.files).expect("an update").bytes;
    site.succeeds(0, Command::Remove(old));
    let command = Command::Update(new, Some(HoldTime::Forever));
    let importing = site.machines[2].spawn(|node| node.run(command, Some(update)));
    let outcome = site.finish(importing).expect("an end");
    assert!(matches!(&outcome, Outcome::Done(kept) if kept.keys().eq([&new])), "{outcome:?}");
    assert!(site.download(0, old).is_err());
    assert_eq!(site.download(0, new), Ok(()));
}

#[test]
fn an_export_of_keeps_names_a_lost_version() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Own, Repository::Image]);
    let site = Site::start(offline_site(1)).expect("a node");
    let lost = Repository::Own.version(0);
    site.import(lost);
    site.lose_keys(0, site.keys(0));
    site.import(Repository::Image.version(0));
    let request = ExportRequest { kept: true, ..ExportRequest::default() };
    let exporting = site.machines[0].spawn(|node| async move { node.export_as(request).await });
    let error = site.finish(exporting).expect("an end").expect_err("a refusal").to_string();
    assert!(error.contains(lost.revision()), "{error}");
}

#[test]
fn a_version_that_is_kept_during_an_export_of_keeps_is_not_taken_without_its_files() {
    let import = |time| Command::Import(Repository::Model.version(0), time);
    // Around these, the export waits for its scan of the models.
    for events in 2..5 {
        let keep = Interruption::Run(0, import(Some(HoldTime::Forever)));
        let export = Step::Interrupt(0, Command::ExportKept, events, keep);
        passes(offline_site(1), vec![Step::Run(0, import(None)), export]);
    }
}

#[test]
fn an_export_borrows_from_another_version_only_what_clients_get_from_it() {
    let _alone = ONE_TEST.lock();
    // The two versions of each have the same last file.
    let repositories = [
        Repository::Own,
        Repository::Xet,
        Repository::Model,
        Repository::Sibling,
        Repository::Image,
    ];
    for repository in repositories.into_iter().take(rounds(3, usize::MAX)) {
        bundles::prepare(&[repository]);
        let versions = [0, 1].map(|number| repository.version(number));
        for place in 0.. {
            let site = Site::start(offline_site(1)).expect("a node");
            for version in versions {
                site.import(version);
            }
            let mut keys = site.keys(0);
            keys.sort();
            let Some(lost) = keys.get(place) else { break };
            site.lose_keys(0, [lost.clone()]);
            for version in versions {
                let exporting = site.machines[0].spawn(|node| async move {
                    node.export(version.name(), BTreeSet::new()).await.map(drop)
                });
                let export = site.finish(exporting).expect("an end");
                let download = site.download(0, version);
                assert_eq!(
                    export.is_ok(),
                    download.is_ok(),
                    "{version:?} without {lost}: {export:?}, {download:?}"
                );
            }
        }
    }
}
