//! What the table of a package's page says about withdrawals and the package itself.
use straightway_mirrors::record::RecordKind::{Npm, PyPi};

use crate::release_tables::read;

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
