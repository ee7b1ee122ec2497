//! A command shortens only its own hold, and a briefly wrong clock ends nothing.
use std::time::Duration;

use straightway_ledger::{
    Action, Command, ExpiryTracker, HoldOwner, HoldSelector, LEASE_TTL, LeasePhase,
};

use crate::kit::{DAY_MS, Options as _, Site, adding, id, item, lock, texts};

const NEVER: u64 = u64::MAX;

/// A version that the lock file `a` holds for ever, and `b` for 90 days.
fn held_twice() -> Site {
    Site::with(
        1,
        [item("m@1", &["x"]).held(lock("a"), None), item("m@1", &["x"]).held(lock("b"), Some(90))],
    )
}

#[test]
fn the_longest_hold_counts_and_a_command_changes_only_its_own() {
    let keep = |holds: &[(HoldOwner, u64)]| {
        adding(
            holds.iter().map(|(owner, days)| item("m@1", &["x"]).held(owner.clone(), Some(*days))),
        )
    };
    let release = |selector| Command::Release(vec![selector]);
    for (what, command, until_day) in [
        ("a short hold of another owner", keep(&[(lock("c"), 1)]), Some(NEVER)),
        ("the same owner again", keep(&[(lock("a"), 1)]), Some(90)),
        (
            "the same text as another kind of owner",
            keep(&[(HoldOwner::Name("a".into()), 1)]),
            Some(NEVER),
        ),
        ("the exact version", keep(&[(HoldOwner::Exact, 1)]), Some(1)),
        (
            "a tag and the exact version at once",
            keep(&[(lock("c"), 5), (HoldOwner::Exact, 1)]),
            Some(5),
        ),
        ("no hold at all", adding([item("m@1", &["x"]).imported()]), Some(NEVER)),
        ("a release of the longer one", release(HoldSelector::One(id("m@1"), lock("a"))), Some(90)),
        (
            "a release of the shorter one",
            release(HoldSelector::One(id("m@1"), lock("b"))),
            Some(NEVER),
        ),
        (
            "a release of another owner",
            release(HoldSelector::One(id("m@1"), lock("c"))),
            Some(NEVER),
        ),
        ("a release of the version", release(HoldSelector::Item(id("m@1"))), None),
    ] {
        let mut site = held_twice();
        let effects = site.run(command);
        assert_eq!(site.held_until_day("m@1"), until_day, "{what}");
        assert_eq!(site.protected().is_empty(), until_day.is_none(), "{what}");
        assert!(effects.discards.is_empty(), "{what}");
    }
}

#[test]
fn only_an_imported_version_outlasts_its_last_hold() {
    let mut site = Site::with(
        1,
        [
            item("m@1", &["a", "b"]).imported().on_main().held(lock("a"), None),
            item("m@2", &["b", "c"]).on_main().held(lock("a"), None),
            item("/path", &["c"]).held(HoldOwner::Exact, None),
        ],
    );
    let effects = site.run(Command::Release(
        ["m@1", "m@2"].map(|name| HoldSelector::One(id(name), lock("a"))).into(),
    ));
    assert_eq!(effects.released, [id("m@1"), id("m@2")].into());
    assert_eq!(effects.ended, [id("m@2")].into());
    assert_eq!((site.protected(), site.main_of("m")), (vec!["#c", "/path/c"], vec!["1"]));
}

/// Minutes of running time, each with the day that the clock shows then.
type Looks = [(u64, u64)];

/// Ends what is due at each look.
fn watch(site: &mut Site, looks: &Looks) {
    let mut watch = ExpiryTracker::default();
    for (running_minutes, day) in looks {
        let due = watch.due(site, day * DAY_MS, Duration::from_mins(*running_minutes));
        site.run(Command::Expire(due));
    }
}

#[test]
fn a_hold_ends_once_it_is_overdue_for_a_hundredth_of_its_length() {
    let table: [(&str, u64, &Looks, bool); 7] = [
        ("before its end", 10, &[(0, 9), (9000, 9)], true),
        ("just overdue", 10, &[(0, 10), (143, 11)], true),
        ("overdue for long enough", 10, &[(0, 10), (144, 10)], false),
        (
            "a clock that jumps and returns",
            10,
            &[(0, 400), (100, 400), (101, 1), (200, 400), (300, 400)],
            true,
        ),
        ("a start long after its end", 10, &[(5000, 400)], true),
        ("a long hold within a day", 1000, &[(0, 1000), (1439, 1001)], true),
        ("a long hold after a day", 1000, &[(0, 1000), (1440, 1001)], false),
    ];
    for (what, days, looks, lasts) in table {
        let mut site = Site::with(
            1,
            [item("m@1", &["x"]).held(lock("a"), Some(days)), item("n@1", &["y"]).kept()],
        );
        watch(&mut site, looks);
        assert_eq!((site.has("m@1"), site.has("n@1")), (lasts, true), "{what}");
    }
}

#[test]
fn the_end_of_one_hold_leaves_the_others() {
    let mut site = held_twice();
    watch(&mut site, &[(0, 100), (2000, 100)]);
    assert_eq!(site.item(&id("m@1")).expect("a version").holds().count(), 1);
    assert_eq!(site.held_until_day("m@1"), Some(NEVER));
}

#[test]
fn what_is_renewed_before_its_end_is_logged_does_not_end() {
    let model = item("m@1", &["x"]).held(lock("a"), Some(1));
    let mut site = Site::with(1, [model.clone()]);
    let lease = site.lease(&item("n@1", &["y"]));
    let mut watch = ExpiryTracker::default();
    watch.due(&site, 2 * DAY_MS, Duration::ZERO);
    let due = watch.due(&site, 2 * DAY_MS, Duration::from_hours(1));
    assert_eq!(due.len(), 2);
    site.time_ms = 2 * DAY_MS;
    site.add(model);
    site.act(Action::RenewLease(lease, LeasePhase::Storing, Vec::new())).expect("a renewal");
    assert!(site.run(Command::Expire(due)).unprotected.is_empty());
    assert_eq!(watch.due(&site, 2 * DAY_MS, Duration::from_hours(2)), []);
}

#[test]
fn a_silent_lease_ends_by_running_time_alone() {
    let mut site = Site::new(1);
    site.lease(&item("m@1", &["x"]));
    let mut watch = ExpiryTracker::default();
    assert_eq!(watch.due(&site, 0, Duration::ZERO), []);
    assert_eq!(watch.due(&site, u64::MAX, LEASE_TTL / 2), []);
    let effects = site.run(Command::Expire(watch.due(&site, 0, LEASE_TTL)));
    assert_eq!(texts(&effects.unprotected), ["#x", "m@1/x"]);
}
