//! Documents that are made from a stream and from records.
use serde_json::json;

use crate::record::PageEdits;
use crate::record::RecordKind::Npm;
use crate::tests::made_pages::{adding, parsed, short_document};

const SHORT: &str = "application/vnd.npm.install-v1+json";

#[test]
fn an_added_version_changes_only_the_date_of_a_short_document() {
    let mut edits = adding(Npm, "3.0.0", SHORT);
    edits.additions[0].record.time = Some("2025".into());
    let mut source = short_document();
    let mut page = parsed(&source.to_string(), &edits);
    page["versions"].as_object_mut().unwrap().remove("3.0.0").unwrap();
    source["modified"] = json!("2025");
    assert_eq!(page, source);
}

#[test]
fn no_version_of_a_substitute_looks_older_than_it_is() {
    let edits = PageEdits { is_substitute: true, ..adding(Npm, "3.0.0", "") };
    let page = parsed(&short_document().to_string(), &edits);
    assert_eq!(
        page["time"],
        json!({ "1.0.0": "2020", "2.0.0": "2020", "3.0.0": "9999-01-01T00:00:00.000Z" })
    );
}

#[test]
fn a_tag_moves_to_a_version_that_was_streamed() {
    let mut source = short_document();
    // The beginning of the page then exceeds the buffer of its encoder.
    for number in 0..4000_u64 {
        source["dist-tags"][number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string()] =
            json!("1.0.0");
    }
    let edits =
        PageEdits { available_links: Some(["/1".into()].into()), ..adding(Npm, "3.0.0", "") };
    let page = parsed(&source.to_string(), &edits);
    assert_eq!(page["dist-tags"]["latest"], "1.0.0");
    assert!(page["versions"]["2.0.0"].is_null());
}
