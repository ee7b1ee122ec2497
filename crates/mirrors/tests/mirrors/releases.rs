//! What the table of a package's page says about dates, withdrawals and the package itself.
use proptest::prelude::*;
use straightway_mirrors::ReleaseDate::{At, Before, Unknown};
use straightway_mirrors::ReleaseTable;
use straightway_mirrors::record::RecordKind::{self, Npm, PyPi};

use crate::table::{assert_found, read_table};

const NPM: &str = r#"{"time": {"1": "1970-01-01T00:00:01.000Z", "0": "1970-01-01T00:00:02", "3": "9999-01-01T00:00:00Z",
        "modified": "1970-01-01T01:00:05+01:00", "unpublished": {}}, "dist-tags": {"latest": "2"}, "versions": {
        "1": {"dist": {"tarball": "/1"}, "optionalDependencies": {"a": "1", "b": "^1"}},
        "2": {"dist": {"tarball": "/2"}, "upload-time": "1970-01-01T00:00:01Z", "optionalDependencies": []}}}"#;

fn read(kind: RecordKind, page: &[u8], step: usize) -> ReleaseTable {
    read_table(kind.name(), if kind == Npm { "a" } else { "simple/a/" }, page, step)
}

#[test]
fn only_the_registry_dates_a_version() {
    let list = read(Npm, NPM.as_bytes(), 7);
    let dates = ["0", "1", "2", "3", "4"].map(|version| list.date_of(version));
    assert_eq!(dates, [At(2000), At(1000), Before(5000), Unknown, Unknown]);
    assert_eq!(list.binaries_of("1"), ["a"]);
    assert_eq!(list.tagged("latest"), Some("2"));
}

#[test]
fn each_python_file_has_its_own_date() {
    for page in [
        r#"{"files": [{"url": "/a.whl", "upload-time": "1970-01-01T00:00:01.000001Z"}, {"url": "/b.whl", "upload-time": null}]}"#,
        r#"<a href="/a.whl#sha256=0" data-upload-time="1970-01-01T00:00:01Z">a</a><a href="/b.whl">b</a>"#,
    ] {
        let list = read(PyPi, page.as_bytes(), 5);
        let dates: Vec<_> = list.names().into_iter().map(|name| list.date_of(name)).collect();
        assert_eq!(dates, [At(1000), Unknown], "{page}");
    }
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
fn a_python_file_has_the_same_row_in_both_forms() {
    let sha256 = "ab".repeat(32);
    for page in [
        format!("<a href='a-1%2B2.zip#sha256={sha256}' data-yanked data-core-metadata='true'>"),
        format!(
            r#"{{"files": [{{"url": "a-1%2B2.zip", "hashes": {{"sha256": "{sha256}"}}, "yanked": "old", "core-metadata": false, "dist-info-metadata": true}}]}}"#
        ),
    ] {
        let table = read(PyPi, page.as_bytes(), 5);
        let row = table.entry("a-1+2.zip").unwrap();
        assert_eq!(
            (row.link().unwrap(), row.digest().unwrap().hex()),
            ("a-1%2B2.zip".to_owned(), sha256.clone())
        );
        assert!(row.is_yanked() && row.has_metadata(), "{page}");
    }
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
fn a_page_names_its_package_by_a_file_a_title_or_a_field() {
    let tag = r#"<meta name="pypi:repository-version" content="1.0">"#;
    for (kind, page, expected) in [
        (Npm, r#"{"name": "a", "versions": {}}"#, true),
        (Npm, r#"{"name": "a", "dist": {}}"#, true),
        (Npm, r#"{"name": "A", "time": {}}"#, true),
        (Npm, r#"{"versions": {"1": {"dist": {"tarball": "http://h/a/-/a-1.tgz"}}}}"#, true),
        (Npm, r#"{"name": "b", "versions": {"1": {"dist": {"tarball": "/b/-/b-1.tgz"}}}}"#, false),
        (Npm, r#"{"name": "a", "error": "sign in"}"#, false),
        (Npm, r#"{"versions": {}}"#, false),
        (PyPi, r#"<a href="/b-1.zip">b</a><a href="/A-1.zip">a</a>"#, true),
        (PyPi, r#"{"name": "A", "files": []}"#, true),
        (PyPi, "<h1>Links for A</h1>", true),
        (PyPi, "<title>root/dev: links for a - Index</title><a href='/b-1.zip'>", true),
        (PyPi, tag, true),
        (PyPi, &format!("{tag}<title>Sign in</title>"), false),
        (PyPi, &format!(r#"{tag}<a href="/simple/a/">a</a>"#), false),
        (PyPi, "<p>Sign in to see the links for a</p>", false),
        (PyPi, &format!("{tag}<h1>Links for ab</h1>"), false),
        (PyPi, &format!(r#"{tag}<a href="/b-1.zip">b</a>"#), false),
        (PyPi, r#"{"name": "b", "files": []}"#, false),
        (PyPi, r#"{"name": "a", "error": "no links for a"}"#, false),
        (PyPi, r#"{"files": []}"#, false),
        (PyPi, "no links for a", false),
        (PyPi, "", false),
    ] {
        assert_eq!(read(kind, page.as_bytes(), 3).names_package, expected, "{page}");
    }
}

#[test]
fn only_the_page_of_the_package_can_omit_a_file() {
    let withdrawn =
        "the registry has withdrawn this release, and the mirror serves only its own copy";
    let marked = format!(r#"<a href="/a-1.zip" data-yanked="{withdrawn}">a</a>"#);
    for (kind, page, expected) in [
        (Npm, r#"{"versions": {"1": {"dist": {"tarball": "/x"}}}}"#, Some(false)),
        (Npm, r#"{"versions": {"v1": {"dist": {"tarball": "/a-1.zip?b"}}}}"#, Some(false)),
        (Npm, r#"{"versions": {"1": {}}}"#, Some(false)),
        (Npm, r#"{"versions": {"2": {"dist": {"tarball": "/x"}}}}"#, Some(true)),
        (Npm, r#"{"time": {"unpublished": {}}}"#, Some(true)),
        (Npm, r#"{"versions": {}, "policyRestrictions": {"versions": {"1": {}}}}"#, None),
        (Npm, r#"{"versions": {"2": {}"#, None),
        (Npm, r#"{"error": "sign in"}"#, None),
        (Npm, "<html>", None),
        (PyPi, r#"<a href="/a-1.zip" data-yanked="">a</a>"#, Some(false)),
        (PyPi, r#"<a href="/a-2.zip">a</a>"#, Some(true)),
        (PyPi, marked.as_str(), Some(true)),
        (PyPi, r#"{"files": []}"#, Some(true)),
        (PyPi, r#"<a href="/sign-in">a</a><a href="/vpn-2.zip">b</a>"#, None),
        (PyPi, "", None),
    ] {
        assert_eq!(read(kind, page.as_bytes(), 3).omits("1", "a-1.zip"), expected, "{page}");
    }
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
