//! What the history tells, and what it drops.
use straightway_ledger::{
    Action, Change, ChangeStamp, Command, Expiry, HistoryAction, HistoryEntry, HistoryItem,
    HistoryNote, HistoryTarget, HoldOwner, HoldSelector, Ledger, LedgerId, Purge, Record, Removal,
};
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordReason};

use crate::kit::{Options as _, Site, adding, id, item, purging, texts};

fn line(entry: &HistoryEntry) -> String {
    let names = texts(entry.items.iter().map(|item| &item.name)).join(" ");
    format!("{} {}", entry.action, names.replace("huggingface:", ""))
}

fn lines(ledger: &Ledger) -> Vec<String> {
    ledger.history().entries().iter().map(line).collect()
}

fn run(ledger: &mut Ledger, note: HistoryNote, command: Command) {
    let stamp = ChangeStamp { time_ms: ledger.last_change_number(), ..ChangeStamp::default() }
        .with_note(note);
    ledger.apply(Change { stamp, action: Action::Commit(None, command) }).expect("a change");
}

/// An `rm` of pulled artifacts with long names.
fn remove_pulled(ledger: &mut Ledger, count: usize) {
    let pulled = |number: usize| HistoryItem {
        name: format!("pypi:{number}{}", "x".repeat(1000)).into(),
        ..HistoryItem::default()
    };
    let note = HistoryNote { items: (0..count).map(pulled).collect(), ..HistoryNote::default() };
    run(ledger, note, Command::Remove(Removal::default()));
}

#[test]
fn each_command_is_told_in_the_order_of_the_ledger_whatever_the_clock_says() {
    let mut site = Site::new(1);
    site.time_ms = 1000;
    site.add(item("m@1", &["a"]).imported().kept().on_main());
    site.time_ms = 0;
    site.add(item("m@2", &["b"]).held(HoldOwner::Exact, Some(1)).on_main());
    site.add(item("n@1", &["c"]).kept());
    for _ in 0..2 {
        site.run(Command::Release(vec![HoldSelector::Item(id("m@1"))]));
    }
    let hold = site.item(&id("m@2")).and_then(|item| item.holds().next()).expect("a hold").clone();
    site.run(Command::Expire(vec![Expiry::Hold(id("m@2"), hold)]));
    site.run(purging(Purge::Tag("tag-c".into())));
    site.remove("m@1");
    assert_eq!(
        lines(&site).join(", "),
        "imported m@1, kept m@2, moved m@2, kept n@1, released m@1, expired m@2, purged n@1, removed m@1"
    );
    assert_eq!(site.history().entries()[2].items[0].from.as_deref(), Some("1"));
}

#[test]
fn the_tag_of_a_signature_is_not_listed_among_those_of_its_version() {
    let mut signed = item("m@1", &["a"]).kept().on_main();
    let mut tag = signed.tags[0].clone();
    tag.name = "sha256-1.sig".into();
    tag.signature = Some("sha256:2".into());
    signed.tags.push(tag);
    let mut site = Site::with(1, [signed]);
    site.run(Command::Release(vec![HoldSelector::Item(id("m@1"))]));
    assert_eq!(lines(&site), ["kept m@1", "released m@1"]);
    for entry in site.history().entries() {
        assert_eq!(texts(&entry.items[0].tags), ["main"], "{}", entry.action);
    }
}

#[test]
fn a_model_has_the_capitals_of_its_hold_or_record() {
    let mut kept = item("m@1", &["a"]).kept().on_main();
    kept.hold.as_mut().expect("a hold").name = "huggingface:M@1".into();
    let mut imported = item("m@2", &["b"]).on_main();
    let record = ArtifactRecord::new(RecordKind::HuggingFace, "M".to_owned(), "2".to_owned());
    imported.records.push(Record::new(&record, RecordReason::Imported));
    let mut site = Site::with(1, [kept, imported]);
    site.run(Command::Release(vec![HoldSelector::Item(id("m@1"))]));
    site.remove("m@2");
    assert_eq!(
        lines(&site).join(", "),
        "kept M@1, imported M@2, moved M@2, released M@1, removed M@2"
    );
}

#[test]
fn two_spellings_are_one_version_only_if_the_service_ignores_case() {
    let mut ledger = Ledger::new(LedgerId(1));
    run(&mut ledger, HistoryNote::default(), adding([item("m@1", &["a"]).kept()]));
    let stored = ["huggingface:M@1", "npm:A@1", "npm:a@1"]
        .map(|name| HistoryItem { name: name.into(), ..HistoryItem::default() });
    let removal = Removal { items: vec![id("m@1")], ..Removal::default() };
    run(
        &mut ledger,
        HistoryNote { items: stored.into(), ..HistoryNote::default() },
        Command::Remove(removal),
    );
    assert_eq!(lines(&ledger), ["kept m@1", "removed M@1 npm:A@1 npm:a@1"]);
}

#[test]
fn floods_displace_their_earlier_entries_and_no_rare_removal() {
    let mut ledger = Ledger::new(LedgerId(1));
    remove_pulled(&mut ledger, 1);
    assert_eq!(ledger.history().dropped_until_ms(), None);
    let purge = Purge::Key("k".repeat(4000).into());
    for _ in 0..1100 {
        let note = HistoryNote {
            target: Some(HistoryTarget::Purge(purge.clone())),
            ..HistoryNote::default()
        };
        run(&mut ledger, note, purging(Purge::Key("k".into())));
    }
    for _ in 0..5 {
        remove_pulled(&mut ledger, 1100);
    }
    let entries = ledger.history().entries();
    assert_eq!((entries[0].number(), entries[0].action), (1, HistoryAction::Removed));
    let last = entries.last().expect("an entry");
    assert_eq!(last.number(), ledger.last_change_number());
    assert!(last.omitted_items > 0 && last.items.len() + last.omitted_items == 1100);
    assert!(ledger.history().dropped_until_ms().is_some());
    assert!(ledger.snapshot().clone().into_stream().len() <= 4 << 20);
}

#[test]
fn a_ledger_from_before_the_history_opens_with_an_empty_one() {
    let snapshot = r#"{"id":1,"content":{"position":{},"mirrors":[],"items":[],"tags":[],"revocations":[]},"leases":{}}"#;
    let action = Action::Commit(None, adding([item("m@1", &["a"]).kept()]));
    let change = serde_json::json!({ "stamp": { "time_ms": 1, "token": "ci" }, "action": action });
    let (ledger, _) = Ledger::replay(&format!("{snapshot}\n{change}\n")).expect("a ledger");
    assert!(ledger.item(&id("m@1")).is_some() && lines(&ledger).is_empty());
}
