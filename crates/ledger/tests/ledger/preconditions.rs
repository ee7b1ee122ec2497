//! Commits that may renew an item or a hold, but must not restore it.
use straightway_ledger::{
    Action, Addition, Command, Effects, HoldSelector, LeaseId, LedgerError, Precondition, Purge,
};

use crate::kit::{Options as _, Site, adding, freed, id, item, lock, purging, renewing};

/// A site at which two locks hold a version for a day, and the lease of an update that knows one more file of it.
fn begin_update() -> (Site, LeaseId) {
    let held = ["l", "other"].map(|name| item("m@1", &["a"]).own().held(lock(name), Some(1)));
    let mut site = Site::with(1, held);
    let lease = site.lease(&item("m@1", &["a", "b"]));
    (site, lease)
}

fn commit_update(
    site: &mut Site,
    lease: LeaseId,
    precondition: Precondition,
) -> Result<Effects, LedgerError> {
    let addition = item("m@1", &["a", "b"]).held(lock("l"), Some(7));
    site.act(Action::Commit(Some(lease), renewing(addition, vec![precondition])))
}

#[test]
fn a_removed_version_stays_removed() {
    let (mut site, lease) = begin_update();
    site.remove("m@1");
    let outcome = commit_update(&mut site, lease, Precondition::Item(id("m@1")));
    assert!(matches!(outcome, Err(LedgerError::Gone(_))), "{outcome:?}");
    let effects = site.act(Action::EndLease(lease)).expect("a change");
    assert_eq!(freed(&effects), ["#a", "m@1/a"]);
}

#[test]
fn a_hold_is_renewed_unless_it_was_released() {
    for (released, is_renewed, last_day) in [("other", true, 7), ("l", false, 1)] {
        let (mut site, lease) = begin_update();
        site.run(Command::Release(vec![HoldSelector::One(id("m@1"), lock(released))]));
        let outcome = commit_update(&mut site, lease, Precondition::Hold(id("m@1"), lock("l")));
        assert_eq!(outcome.is_ok(), is_renewed, "{released}");
        assert_eq!(site.held_until_day("m@1"), Some(last_day), "{released}");
    }
}

#[test]
fn a_purge_that_leaves_the_item_refuses_the_renewal() {
    let (mut site, lease) = begin_update();
    site.run(purging(Purge::Key("m@1/a".into())));
    let outcome = commit_update(&mut site, lease, Precondition::Item(id("m@1")));
    assert!(matches!(outcome, Err(LedgerError::Purged(_))), "{outcome:?}");
    assert!(site.has("m@1"));
    assert_eq!(site.held_until_day("m@1"), None);
}

#[test]
fn a_stored_command_may_lack_the_field() {
    let command = adding([item("m@1", &["a"]).kept()]);
    let json = serde_json::to_string(&command).expect("JSON");
    assert!(!json.contains("preconditions"), "{json}");
    assert_eq!(serde_json::from_str::<Command>(&json).expect("a command"), command);
}

/// Begins the update that puts the file `successor` in the place of `a`, and returns its commit.
fn replacing(site: &mut Site, successor: &str) -> Action {
    let addition = Addition { superseded_keys: vec!["m@1/a".into()], ..item("m@1", &[successor]) };
    let lease = site.lease(&addition);
    let file = site.files_of("m@1/a").next().expect("a file");
    let precondition = Precondition::File(id("m@1"), file.key.clone(), file.generation);
    Action::Commit(Some(lease), renewing(addition, vec![precondition]))
}

#[test]
fn a_successor_takes_the_place_of_a_file_once() {
    let mut site = Site::with(1, [item("m@1", &["a"]).own().held(lock("l"), Some(1))]);
    let [first, second] = ["b", "c"].map(|successor| replacing(&mut site, successor));
    assert!(first.removes_responses());
    let effects = site.act(first).expect("a change");
    assert_eq!(freed(&effects), ["m@1/a"]);
    assert_eq!(site.held_until_day("m@1"), Some(1));
    let outcome = site.act(second);
    assert!(matches!(outcome, Err(LedgerError::Gone(_))), "{outcome:?}");
}

#[test]
fn a_successor_spares_a_file_that_was_published_again_meanwhile() {
    let published = || item("m@1", &["a"]).own().kept();
    let mut site = Site::with(1, [published()]);
    let commit = replacing(&mut site, "b");
    site.remove("m@1");
    site.add(published());
    let outcome = site.act(commit);
    assert!(matches!(outcome, Err(LedgerError::Gone(_))), "{outcome:?}");
}
