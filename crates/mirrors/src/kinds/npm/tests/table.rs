//! What the table of a package's document says about dates, tags and digests.
use proptest::prelude::*;

use crate::ReleaseDate::{At, Before, Unknown};
use crate::ReleaseTable;
use crate::record::RecordKind::Npm;
use crate::tests::release_tables::read;
use crate::tests::table::assert_found;

const NPM: &str = r#"{"time": {"1": "1970-01-01T00:00:01.000Z", "0": "1970-01-01T00:00:02", "3": "9999-01-01T00:00:00Z",
        "modified": "1970-01-01T01:00:05+01:00", "unpublished": {}}, "dist-tags": {"latest": "2"}, "versions": {
        "1": {"dist": {"tarball": "/1"}, "optionalDependencies": {"a": "1", "b": "^1"}},
        "2": {"dist": {"tarball": "/2"}, "upload-time": "1970-01-01T00:00:01Z", "optionalDependencies": []}}}"#;

#[test]
fn only_the_registry_dates_a_version() {
    let list = read(Npm, NPM.as_bytes(), 7);
    let dates = ["0", "1", "2", "3", "4"].map(|version| list.date_of(version));
    assert_eq!(dates, [At(2000), At(1000), Before(5000), Unknown, Unknown]);
    assert_eq!(list.binaries_of("1"), ["a"]);
    assert_eq!(list.tagged("latest"), Some("2"));
}

proptest! {
    #[test]
    fn damage_has_the_same_effect_at_any_split(at in 0..NPM.len(), byte: u8, step in 1..99_usize) {
        let mut page = NPM.as_bytes().to_vec();
        page[at] = byte;
        let [split, whole] = [step, usize::MAX].map(|step| read(Npm, &page, step));
        prop_assert_eq!(facts_of(&split), facts_of(&whole));
    }
}

fn facts_of(table: &ReleaseTable) -> String {
    let versions = ["0", "1", "2", "3"].map(|version| {
        (table.date_of(version), table.omits(version, ""), table.binaries_of(version))
    });
    format!(
        "{:?} {:?} {versions:?} {:?}",
        table.rows().collect::<Vec<_>>(),
        table.tags().collect::<Vec<_>>(),
        table.only_version
    )
}

#[test]
fn only_the_own_objects_of_an_npm_version_count() {
    let nested = r#""x": {"dist": {"tarball": "/other"}, "optionalDependencies": {"other": "1"}}"#;
    let page = format!(
        r#"{{"versions": {{"1": {{{nested}, "dist": {{"tarball": "/own", "shasum": 1}}, "optionalDependencies": {{"own": "1"}}}}}}}}"#
    );
    let table = read(Npm, page.as_bytes(), 9);
    assert_eq!(table.entry("1").unwrap().link().unwrap(), "/own");
    assert_eq!(table.binaries_of("1"), ["own"]);
}

#[test]
fn a_publisher_cannot_choose_the_digest_in_the_document_of_a_version() {
    let document = r#"{"versions": {"x": {"dist": {"tarball": "/a/-/a-1.0.0.tgz"}}}, "dist": {"tarball": "/a/-/a-1.0.0.tgz", "shasum": "{40}"}}"#;
    assert_found(
        "npm",
        "a/-/a-1.0.0.tgz",
        &[document],
        Some("/a/-/a-1.0.0.tgz"),
        Some("sha1:{40}"),
    );
}

#[test]
fn tags_that_cannot_be_read_are_not_taken_for_none() {
    for (tags, expected) in [
        ("{}", false),
        (r#"{"a": "1"}"#, false),
        ("null", true),
        ("[]", true),
        (r#"{"a": 1}"#, true),
    ] {
        let page = format!(r#"{{"dist-tags": {tags}}}"#);
        assert_eq!(read(Npm, page.as_bytes(), 3).has_malformed_tags, expected, "{page}");
    }
}

#[test]
fn a_tarball_outside_the_versions_has_a_digest_but_hides_none() {
    let entry =
        |shasum| format!(r#"{{"dist": {{"tarball": "/a/-/a-1.0.0.tgz", "shasum": "{shasum}"}}}}"#);
    let [right, other] = ["{40}", "0"].map(entry);
    for document in [
        format!(r#"{{"releases": [{right}]}}"#),
        format!(r#"{{"x": [{other}], "versions": {{"1.0.0": {right}}}}}"#),
    ] {
        assert_found(
            "npm",
            "a/-/a-1.0.0.tgz",
            &["", &document],
            Some("/a/-/a-1.0.0.tgz"),
            Some("sha1:{40}"),
        );
    }
}
