//! A cache that has missed a revocation learns of it, in whatever way it catches up.
use straightway_ledger::{Command, Discard, Revocation};

use crate::kit::{Options as _, Site, item};

fn guest() -> Revocation {
    Revocation { prefix: "m@".into(), suffix: "#name-guest".into() }
}

#[test]
fn a_revocation_covers_one_login_below_one_prefix() {
    let covered = ["m@1/a#name-guest", "m@1/a#name-other", "n@1/a#name-guest", "m@1/a#name"]
        .map(|key| guest().covers(key));
    assert_eq!(covered, [true, false, false, false]);
}

#[test]
fn a_copy_is_told_the_revocations_since_its_position() {
    let mut site = Site::with(1, [item("m@1", &["a"]).kept()]);
    let before = site.position().clone();
    assert_eq!(site.run(Command::Revoke(vec![guest()])).discards, [Discard::Login(guest())].into());
    assert!(site.revocations_unknown_to(&before).eq([&guest()]));
    let between = site.position().clone();
    assert_eq!(site.revocations_unknown_to(&between).count(), 0);
    site.run(Command::Revoke(vec![guest()]));
    assert!(
        site.revocations_unknown_to(&between).eq([&guest()]),
        "the login may have been admitted in between"
    );
    assert_eq!(site.protected(), ["#a", "m@1/a"]);
}

#[test]
fn a_revocation_wins_a_merge_on_either_side() {
    let base = Site::with(1, [item("m@1", &["a"]).kept()]);
    let mut revoking = base.branch(2);
    revoking.run(Command::Revoke(vec![guest()]));
    let mut other = base.branch(3);
    assert_eq!(
        other.clone().merge(&revoking).expect("a merge").discards,
        [Discard::Login(guest())].into()
    );
    other.add(item("m@2", &["a"]).kept());
    revoking.merge(&other).expect("a merge");
    assert!(revoking.revocations_unknown_to(other.position()).eq([&guest()]));
}

#[test]
fn a_revocation_outside_the_ledger_is_carried_out_and_displaces_no_other_one() {
    let mut site = Site::with(1, [item("n@1", &["a"]).kept()]);
    let before = site.position().clone();
    assert_eq!(site.run(Command::Revoke(vec![guest()])).discards, [Discard::Login(guest())].into());
    assert_eq!(site.revocations_unknown_to(&before).count(), 0);
}
