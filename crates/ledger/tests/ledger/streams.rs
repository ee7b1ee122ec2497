//! A stored ledger is read as it was written.
use straightway_ledger::{Action, Change, ChangeStamp, Ledger, LedgerId};

use crate::kit::{Options as _, adding, item};

/// Adds versions of as many models, each with a hold and a tag.
fn change(models: std::ops::Range<usize>) -> Change {
    let additions = models.map(|number| {
        let blobs = ["a", "b", "c"].map(|name| format!("{name}{number}"));
        let blobs = blobs.each_ref().map(String::as_str);
        item(&format!("m{number}@1"), &blobs).kept().on_main()
    });
    Change { stamp: ChangeStamp::default(), action: Action::Commit(None, adding(additions)) }
}

fn ledger_of(models: usize) -> Ledger {
    let mut ledger = Ledger::new(LedgerId(1));
    ledger.apply(change(0..models)).expect("a change");
    ledger
}

fn stream_of(ledger: &Ledger) -> String {
    String::from_utf8(ledger.snapshot().clone().into_stream()).expect("text")
}

fn line(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).expect("JSON") + "\n"
}

/// The largest one has several batches, and its index is sorted in several runs.
#[test]
fn a_snapshot_and_its_changes_give_the_same_ledger_with_or_without_batches() {
    for models in [0, 1, 2049] {
        let mut ledger = ledger_of(models);
        let beginnings = [stream_of(&ledger), line(ledger.snapshot())];
        let later = change(models..models + 2);
        let effects = ledger.apply(later.clone()).expect("a change");
        for beginning in beginnings {
            let replayed = Ledger::replay(&(beginning + &line(&later))).expect("a sound stream");
            assert!(replayed.0 == ledger && replayed.1 == effects, "{models} models");
        }
    }
}

#[test]
fn a_damaged_batch_is_no_smaller_ledger() {
    let stream = stream_of(&ledger_of(1025));
    assert_eq!(stream.lines().count(), 3);
    for damaged in [stream.replacen("\n[[", "\n[", 1), stream.replacen("\n[[", "\nx[", 1)] {
        let error = Ledger::replay(&damaged).map(drop).expect_err("damage");
        assert!(error.to_string().contains("cannot be parsed"), "{error}");
    }
}
