//! No keep or release shortens the time for which an own version's publisher has kept it.
use straightway_ledger::{Command, HoldOwner, HoldSelector};

use crate::kit::{Options as _, Site, adding, id, item, lock};

const NEVER: u64 = u64::MAX;

fn bundle() -> HoldOwner {
    HoldOwner::Bundle("bundle".into())
}

fn keep(owner: HoldOwner, days: Option<u64>) -> Command {
    adding([item("m@1", &["a"]).held(owner, days)])
}

fn release(owner: HoldOwner) -> Command {
    Command::Release(vec![HoldSelector::One(id("m@1"), owner)])
}

fn release_all() -> Command {
    Command::Release(vec![HoldSelector::Item(id("m@1"))])
}

/// The day on which the version's keep ends after `commands`.
fn end_after(mut site: Site, commands: &[Command]) -> Option<u64> {
    for mut command in commands.iter().cloned() {
        site.spare_own_holds(&mut command, 0);
        site.run(command);
    }
    site.held_until_day("m@1")
}

#[test]
fn the_hold_of_the_publisher_outlasts_other_commands() {
    use HoldOwner::{Exact, Unknown};
    for (owner, days, commands, end) in [
        (bundle(), None, vec![keep(Exact, Some(1))], NEVER),
        (bundle(), None, vec![keep(bundle(), Some(1))], NEVER),
        (bundle(), None, vec![release(bundle())], NEVER),
        (bundle(), None, vec![keep(Exact, None), release_all()], NEVER),
        (bundle(), Some(7), vec![keep(bundle(), Some(9))], 9),
        (bundle(), Some(7), vec![keep(Exact, None)], NEVER),
        (bundle(), Some(7), vec![keep(Exact, None), keep(Exact, Some(1))], 7),
        (bundle(), Some(7), vec![keep(lock("a"), None), release(lock("a"))], 7),
        (bundle(), Some(7), vec![keep(lock("a"), None), keep(Exact, None), release_all()], 7),
        // An earlier release has replaced the hold of the import.
        (Exact, None, vec![keep(Exact, Some(1)), release_all()], NEVER),
        (Exact, None, vec![keep(bundle(), Some(1)), release_all()], NEVER),
        (Unknown, Some(7), vec![keep(lock("a"), None), release_all()], 7),
    ] {
        let site = Site::with(1, [item("m@1", &["a"]).own().held(owner.clone(), days)]);
        assert_eq!(end_after(site, &commands), Some(end), "{owner:?} {days:?} {commands:?}");
    }
}

#[test]
fn a_model_that_is_kept_after_its_import_stays_kept() {
    let site = Site::with(1, [item("m@1", &["a"]).own()]);
    assert_eq!(end_after(site.clone(), &[release_all()]), None);
    let commands = [keep(HoldOwner::Exact, None), keep(HoldOwner::Exact, Some(1)), release_all()];
    assert_eq!(end_after(site.clone(), &commands), Some(NEVER));
    let commands = [keep(HoldOwner::Exact, None), keep(bundle(), Some(1)), release_all()];
    assert_eq!(end_after(site, &commands), Some(NEVER));
}

#[test]
fn the_holds_of_other_versions_end_as_they_are_asked_to() {
    let site = Site::with(1, [item("m@1", &["a"]).imported().kept()]);
    assert_eq!(end_after(site.clone(), &[keep(HoldOwner::Exact, Some(1))]), Some(1));
    assert_eq!(end_after(site, &[release_all()]), None);
}
