//! Tarballs, and the documents that upload them.
use std::io::Cursor;

use serde_json::{Value, json};

use crate::package::{PackageError, describe_upload};
use crate::record::ArtifactRecord;
use crate::tests::any_package::read_npm_upload;
use crate::tests::archives::{describe, tarball};
use crate::tests::packing::npm_document;

fn read_document(body: &str) -> Result<ArtifactRecord, PackageError> {
    let mut tarball = Cursor::new(Vec::new());
    describe_upload(read_npm_upload("@acme/ui", &mut body.as_bytes(), &mut tarball)?, &mut tarball)
}

#[test]
fn the_entry_of_a_tarball_has_what_npm_derives() {
    let long_path = format!("package/cli/{}/deep", "x".repeat(120));
    for (manifest, paths, expected) in [
        (
            json!({ "bin": "./cli.js", "any": [1] }),
            &[][..],
            json!({ "bin": { "ui": "cli.js" }, "any": [1], "_hasShrinkwrap": false }),
        ),
        (json!({ "bin": { "../a": "../../b", "c": 1 } }), &[], json!({ "bin": { "a": "b" } })),
        (
            json!({ "directories": { "bin": "./cli" } }),
            &["package/cli/a", "package/cli/.b", "package/client", &long_path],
            json!({ "bin": { "a": "cli/a", "deep": long_path[8..] } }),
        ),
        (
            json!({}),
            &["package/binding.gyp", "package/npm-shrinkwrap.json"],
            json!({ "scripts": { "install": "node-gyp rebuild" }, "hasInstallScript": true, "_hasShrinkwrap": true }),
        ),
        (
            json!({ "gypfile": false, "hasInstallScript": true }),
            &["package/binding.gyp"],
            json!({ "hasInstallScript": null }),
        ),
        (
            json!({ "dependencies": { "a": "1" }, "bundledDependencies": true }),
            &[],
            json!({ "bundleDependencies": ["a"] }),
        ),
    ] {
        let version = describe("a.tgz", &tarball(&manifest, paths)).unwrap();
        let entry = Value::from(version.document.unwrap().fields());
        assert_eq!(entry["dist"]["shasum"].as_str().unwrap().len(), 40);
        for (name, value) in expected.as_object().unwrap() {
            assert_eq!(entry[name], *value, "{name} of {manifest}");
        }
    }
}

#[test]
fn a_release_gets_latest_unless_it_names_a_tag() {
    for (manifest, number, tag) in [
        (json!({ "version": "v1.2.3+build" }), "1.2.3", Some("latest")),
        (json!({ "version": "2.0.0-rc.1" }), "2.0.0-rc.1", None),
        (json!({ "publishConfig": { "tag": "next" } }), "1.0.0", Some("next")),
    ] {
        let version = describe("a.tgz", &tarball(&manifest, &[])).unwrap();
        assert_eq!((&*version.version, version.tags.first().map(String::as_str)), (number, tag));
    }
}

#[test]
fn a_document_must_agree_with_its_tarball() {
    let sound = npm_document("@acme/ui", "1.0.0", "next", &tarball(&json!({}), &[]));
    let with = |outer: &str, inner: &str, value: Value| {
        let mut document = sound.clone();
        document[outer][inner] = value;
        read_document(&document.to_string())
    };
    let version = with("_attachments", "a.sigstore", json!({ "data": "{\"a\": 1}" })).unwrap();
    assert_eq!(Vec::from_iter(version.tags), ["next"]);
    let text = sound.to_string();
    for (outcome, fault) in [
        (with("versions", "1.0.0", json!({ "dist": { "shasum": "0".repeat(40) } })), "digest"),
        (
            with(
                "versions",
                "1.0.0",
                json!({ "dist": { "integrity": format!("sha512-{}==", "A".repeat(86)) } }),
            ),
            "digest",
        ),
        (with("versions", "2.0.0", json!({})), "one version"),
        (with("dist-tags", "old", json!("0.1.0")), "dist-tag"),
        (with("_attachments", "b.tgz", json!({ "data": "" })), "more than one"),
        (read_document(&text.replace("1.0.0", "1.0.1")), "named as npm:@acme/ui@1.0.1"),
        (read_document(&text.replace("\"length\":", "\"length\":1")), "length"),
        (read_document(&text[..text.len() - 1]), "cut off"),
        (read_document(r#"{"versions":{}}"#), "no tarball"),
    ] {
        let error = outcome.unwrap_err().to_string();
        assert!(error.contains(fault), "{fault}: {error}");
    }
}
