//! One command is one change.
use straightway_ledger::{
    Action, Addition, Change, ChangeStamp, Command, Expiry, File, LeaseId, LeasePhase, Ledger,
    LedgerError, LedgerId, Purge, Record,
};
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordReason, RecordedFile};
use straightway_mirrors::{Algorithm, Digest};

use crate::kit::{Options as _, Site, adding, id, item, lock, purging, repository, texts};

fn model() -> Addition {
    item("m@1", &["a", "b"]).own().on_main().kept()
}

#[test]
fn a_lease_protects_files_and_changes_no_name_until_the_commit() {
    let mut site = Site::new(1);
    let lease = site.lease(&model());
    assert_eq!(site.protected(), ["#a", "#b", "m@1/a", "m@1/b"]);
    assert!(
        !site.has("m@1") && !site.is_own_name(&repository("m")) && site.main_of("m").is_empty()
    );

    let effects = site.commit(lease, model()).expect("a commit");
    assert!(effects.protected.is_empty() && effects.unprotected.is_empty(), "{effects:?}");
    assert!(site.is_own_name(&repository("m")));
    assert_eq!((site.main_of("m"), site.held_until_day("m@1")), (vec!["1"], Some(u64::MAX)));
    assert_eq!(site.commit(lease, model()), Err(LedgerError::LeaseEnded));
}

#[test]
fn a_commit_is_refused_if_its_files_may_be_gone() {
    type Meanwhile = fn(LeaseId) -> Action;
    fn purge(purge: Purge) -> Action {
        Action::Commit(None, purging(purge))
    }
    let purged = |key: &str| Some(LedgerError::Purged(format!("/{key}").into()));
    let table: [(&str, Meanwhile, _); 10] = [
        ("given up", Action::EndLease, Some(LedgerError::LeaseEnded)),
        (
            "expired",
            |lease| Action::Commit(None, Command::Expire(vec![Expiry::Lease(lease, lease.0)])),
            Some(LedgerError::LeaseEnded),
        ),
        ("restarted", |_| Action::Branch(LedgerId(2)), Some(LedgerError::LeaseEnded)),
        ("name purged", |_| purge(Purge::Key("m@1/b".into())), purged("m@1/b")),
        ("blob purged", |_| purge(Purge::Key("#b".into())), purged("m@1/b")),
        ("all purged", |_| purge(Purge::Prefix("".into())), purged("m@1/a")),
        ("tag purged", |_| purge(Purge::Tag("tag-b".into())), purged("m@1/b")),
        (
            "too many tags purged",
            |_| {
                Action::Commit(
                    None,
                    Command::Purge {
                        purges: (0..1025).map(|tag| Purge::Tag(tag.to_string().into())).collect(),
                        tagged_keys: Vec::new(),
                    },
                )
            },
            purged("m@1/a"),
        ),
        ("other key purged", |_| purge(Purge::Key("m@1/".into())), None),
        ("other tag purged", |_| purge(Purge::Tag("tag-c".into())), None),
    ];
    for (what, meanwhile, refusal) in table {
        let mut site = Site::new(1);
        let lease = site.lease(&model());
        site.act(meanwhile(lease)).expect(what);
        // A renewal brings back neither the lease nor a purged file.
        drop(site.act(Action::RenewLease(lease, LeasePhase::Copying, model().files)));
        assert_eq!(site.commit(lease, model()).err(), refusal, "{what}");
        assert_eq!(site.has("m@1"), refusal.is_none(), "{what}");
    }
}

#[test]
fn one_bad_addition_refuses_the_others_too() {
    let mut site = Site::new(1);
    let lease = site.lease(&model());
    let command = adding([model(), item("n@1", &["c"]).kept()]);
    assert_eq!(
        site.act(Action::Commit(Some(lease), command)),
        Err(LedgerError::NotLeased("/n@1/c".into()))
    );
}

#[test]
fn an_addition_without_files_does_not_bring_an_item_back() {
    let mut site = Site::with(1, [item("m@1", &["a"]).kept()]);
    site.run(adding(["m@1", "m@2"].map(|name| item(name, &[]).own().on_main())));
    assert_eq!((site.has("m@2"), site.main_of("m")), (false, vec!["1"]));
}

#[test]
fn a_version_takes_over_the_files_and_holds_of_paths() {
    let mut site = Site::with(1, [item("paths", &["a"]).held(lock("a"), Some(7))]);
    let effects =
        site.add(Addition { takes_over: Some(id("paths")), ..item("m@1", &[]).imported() });
    assert!(effects.unprotected.is_empty() && effects.discards.is_empty() && !site.has("paths"));
    assert_eq!((site.protected(), site.held_until_day("m@1")), (vec!["#a", "paths/a"], Some(7)));
}

#[test]
fn a_key_keeps_its_generation_until_nothing_has_it() {
    let generation =
        |site: &Site, name| site.item(&id(name)).and_then(|item| item.files().next()?.generation);
    let shared = |name| Addition { item: id(name), ..item("paths", &["a"]).kept() };
    let mut site = Site::new(1);
    let lease = site.lease(&shared("m@1"));
    let first = site.leases()[&lease].files().next().and_then(|file| file.generation);
    site.commit(lease, shared("m@1")).expect("a commit");
    site.add(shared("m@2"));
    site.remove("m@1");
    assert!(first.is_some() && generation(&site, "m@2") == first);
    site.run(purging(Purge::Key("paths/a#name".into())));
    site.add(shared("m@2"));
    assert_ne!(generation(&site, "m@2"), first);
}

#[test]
fn a_lease_keeps_a_blob_for_as_long_as_one_of_its_files_has_it() {
    let mut site = Site::new(1);
    let files = [item("m@1", &["a"]).files, item("m@2", &["a"]).files].concat();
    let lease = site.lease(&Addition { files, ..item("m@1", &[]) });
    let moved = File { blob: Some("#b".into()), ..item("m@1", &["a"]).files.remove(0) };
    site.act(Action::RenewLease(lease, LeasePhase::Storing, vec![moved])).expect("a renewal");
    assert_eq!(site.protected(), ["#a", "#b", "m@1/a", "m@2/a"]);
    site.act(Action::RenewLease(lease, LeasePhase::Unprotected, Vec::new())).expect("a renewal");
    assert_eq!(site.protected().len(), 4, "a late renewal takes no lease back to an earlier phase");
    site.act(Action::EndLease(lease)).expect("an end");
    assert!(site.protected().is_empty() && !site.uses("m@2/a#name"));
}

#[test]
fn a_command_may_leave_out_a_purged_file_and_commit_the_rest() {
    let mut site = Site::new(1);
    let lease = site.lease(&model());
    site.run(purging(Purge::Key("#b".into())));
    site.commit(lease, item("m@1", &["a"]).kept()).expect("a commit");
    assert_eq!(site.protected(), ["#a", "m@1/a"]);
}

#[test]
fn a_later_addition_keeps_what_it_leaves_out() {
    let mut site = Site::with(1, [item("m@1", &["a", "b"]).kept()]);
    let mut again = item("m@1", &["a", "c"]);
    again.files[0] = File { blob: None, bytes: 0, ..again.files[0].clone() };
    let effects = site.add(again);
    assert_eq!(texts(effects.protected.keys()), ["#c", "m@1/c"]);
    assert!(effects.unprotected.is_empty());
    assert_eq!(site.item(&id("m@1")).expect("an item").files().count(), 3);
}

#[test]
fn a_record_replaces_only_those_that_its_command_has_read() {
    let record = |index: Option<&str>, file: &str, reason| {
        let digest = Digest::from_hex(Algorithm::Sha256, &"0".repeat(64)).expect("a digest");
        let artifact = ArtifactRecord {
            index: index.map(str::to_owned),
            files: vec![RecordedFile::new(file.to_owned(), 1, digest)],
            ..ArtifactRecord::new(RecordKind::PyPi, "m".to_owned(), "1".to_owned())
        };
        Addition { records: vec![Record::new(&artifact, reason)], ..item("m@1", &[file]) }
    };
    let mut site = Site::with(
        1,
        [record(None, "replaced", RecordReason::Imported), record(None, "a", RecordReason::Kept)],
    );
    site.run(adding([
        record(None, "b", RecordReason::Kept).kept(),
        record(Some("cpu/"), "c", RecordReason::Kept),
    ]));
    let version = site.item(&id("m@1")).expect("a version");
    let names =
        |record: ArtifactRecord| record.files.into_iter().map(|file| file.name).collect::<String>();
    assert_eq!(version.records().map(names).collect::<Vec<_>>(), ["ba", "c"]);
    assert_eq!(version.reason(), RecordReason::Imported);
}

#[test]
fn a_tag_follows_the_order_of_the_commits_and_not_the_clock() {
    let mut site = Site::new(1);
    for (time_ms, name) in [(900, "m@1"), (500, "m@2"), (100, "m@3"), (0, "m@1")] {
        site.time_ms = time_ms;
        site.add(item(name, &["a"]).imported().on_main());
    }
    assert_eq!(site.main_of("m"), ["1", "3", "2"]);
    site.run(adding(["m@3", "m@2"].map(|name| item(name, &["a"]).on_main())));
    assert_eq!(site.main_of("m"), ["2", "3", "1"]);
}

#[test]
fn the_number_of_leases_is_limited() {
    let mut ledger = Ledger::new(LedgerId(1));
    let begin = Change {
        stamp: ChangeStamp::default(),
        action: Action::BeginLease(LeasePhase::Storing, Vec::new()),
    };
    assert_eq!((0..2000).filter(|_| ledger.apply(begin.clone()).is_ok()).count(), 1024);
}
