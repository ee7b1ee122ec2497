//! Exports that must succeed. The oracle lets any export fail, because it may lack content.
use std::collections::BTreeSet;

use straightway_artifacts::warm::KeepTime;

use crate::node::commands::Outcome;
use crate::scenario::{Command, Setup, Target};
use crate::site::Site;
use crate::world::catalog::Repository;
use crate::{ONE_TEST, offline_site};

#[test]
fn an_image_to_which_only_its_tag_leads_is_exported() {
    let _alone = ONE_TEST.lock();
    let site = Site::start(Setup { is_offline: false, ..offline_site(1) }).expect("a node");
    let machine = &site.machines[0];
    let warming = machine.spawn(|node| async move {
        node.warm(Target::Tag(Repository::Image), Some(KeepTime::Forever)).await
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
