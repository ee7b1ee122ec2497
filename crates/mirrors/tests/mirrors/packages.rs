//! Wheels, source archives and npm tarballs, and the requests that upload them.
use std::io::{BufReader, Cursor};
use std::path::Path;

use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, json};
use straightway_mirrors::package::{
    PackageError, bundle_of_packages, describe_package, describe_upload,
};
use straightway_mirrors::record::ArtifactRecord;

use super::any_package::{self, read_npm_upload, read_python_upload};
use super::packing::{form_of, gzip, npm_document, tar_gz_of, zip_of};

const WHEEL: &str = "Acme_Tools-1.0-py3-none-any.whl";
const METADATA: &[u8] = b"Name: acme.tools\nVersion: 1.0.0\n";

fn describe(name: &str, archive: &[u8]) -> Result<ArtifactRecord, String> {
    describe_package(name, &mut Cursor::new(archive)).map_err(|error| error.to_string())
}

fn wheel(metadata: &[u8]) -> Vec<u8> {
    zip_of(&[
        ("acme/vendor/b-2.dist-info/METADATA", b""),
        ("acme-1.0.dist-info/METADATA", metadata),
    ])
}

fn tarball(more: &Value, paths: &[&str]) -> Vec<u8> {
    let mut manifest = json!({ "name": "@acme/ui", "version": "1.0.0" });
    manifest.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let manifest = manifest.to_string();
    let others = paths.iter().map(|path| (*path, &b""[..]));
    tar_gz_of(&others.chain([("package/package.json", manifest.as_bytes())]).collect::<Vec<_>>())
}

fn read_form(body: &[u8]) -> Result<ArtifactRecord, PackageError> {
    let upload = read_python_upload(&mut &*body, &mut std::io::sink(), &mut |_| true)?;
    let [start, end] = [upload.archive.start, upload.archive.end].map(|at| at.try_into().unwrap());
    describe_upload(upload, &mut Cursor::new(&body[start..end]))
}

fn read_document(body: &str) -> Result<ArtifactRecord, PackageError> {
    let mut tarball = Cursor::new(Vec::new());
    describe_upload(read_npm_upload("@acme/ui", &mut body.as_bytes(), &mut tarball)?, &mut tarball)
}

#[test]
fn requires_python_is_read_from_the_headers_only() {
    for (metadata, expected) in [
        (
            "\u{feff}Name: acme-tools\r\nVersion: 1.0\r\nrequires-python: >=3.9,\r\n <4\r\n",
            Some(">=3.9, <4"),
        ),
        (
            "Name: acme-tools\nLicense: a\n Requires-Python: 2\n \nVersion: 1.0\n\nRequires-Python: 3",
            None,
        ),
    ] {
        let release = describe(WHEEL, &wheel(metadata.as_bytes())).unwrap();
        assert_eq!(release.name(), "pypi:acme-tools@1.0");
        assert_eq!(release.files[0].requires_python.as_deref(), expected);
    }
}

#[test]
fn content_tells_a_source_archive_from_a_tarball() {
    let source = [("acme-1.0/package.json", &b"{}"[..]), ("acme-1.0/PKG-INFO", METADATA)];
    let padded = [tarball(&json!({}), &["package/PKG-INFO"]), vec![0; 700]].concat();
    for (name, archive, expected) in [
        ("acme-tools-1.0.tar.gz", tar_gz_of(&source), "acme-tools-1.0.tar.gz"),
        ("acme_tools-1.0.tgz", tar_gz_of(&source), "acme_tools-1.0.tgz"),
        ("acme_tools-1.0.zip", zip_of(&source), "acme_tools-1.0.zip"),
        ("acme-tools-1.0.tar.gz", padded, "ui-1.0.0.tgz"),
    ] {
        assert_eq!(describe(name, &archive).unwrap().files[0].name, expected);
    }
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
fn an_error_names_the_file_and_its_fault() {
    let header_of = |kind, len| {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(len);
        header.set_cksum();
        gzip(&[header.as_bytes(), &vec![b'a'; 2 << 20][..]].concat())
    };
    let sound = tarball(&json!({}), &[]);
    let mut wrong_checksum = sound.clone();
    wrong_checksum[sound.len() - 6] ^= 1;
    let many: serde_json::Map<_, _> = (0..30_000).map(|n| (n.to_string(), json!("^1.0"))).collect();
    for (name, archive, fault) in [
        ("other-1.0-py3-none-any.whl", wheel(METADATA), "but is named as pypi:other@1.0"),
        ("acme_tools-1.1-py3-none-any.whl", wheel(METADATA), "holds pypi:acme.tools@1.0.0"),
        ("acme_tools-1.0.whl", wheel(METADATA), "is not named as"),
        ("acme_tools-1.0-py3-none-any (1).whl", wheel(METADATA), "is not named as"),
        (WHEEL, zip_of(&[("a", b"")]), "has no METADATA"),
        (WHEEL, wheel(b"Name: acme-tools"), "has no Version"),
        (WHEEL, wheel(METADATA)[..100].to_vec(), "is damaged"),
        (WHEEL, wheel(&vec![b'\n'; 17 << 20]), "more than 16 MiB"),
        ("a.tgz", sound[..sound.len() - 4].to_vec(), "is damaged"),
        ("a.tgz", wrong_checksum, "is damaged"),
        ("a.tgz", header_of(tar::EntryType::Regular, 1 << 30), "MiB when unpacked"),
        ("a.tgz", header_of(tar::EntryType::GNULongName, 1 << 30), "too long"),
        ("a.tgz", tarball(&json!({ "name": "../a" }), &[]), "its name"),
        ("a.tgz", tarball(&json!({ "version": "1" }), &[]), "its version"),
        ("a.tgz", tarball(&json!({ "dependencies": many }), &[]), "KiB of dependencies"),
        ("a.tar.gz", tar_gz_of(&[("oci-layout", b"{}")]), "decompress it first"),
    ] {
        let error = describe(name, &archive).unwrap_err();
        assert!(error.starts_with(name) && error.contains(fault), "{fault}: {error}");
    }
}

#[test]
fn files_of_one_version_share_a_record() {
    let first = describe(WHEEL, &wheel(METADATA)).unwrap();
    let second = describe("acme_tools-1.0-py2-none-any.whl", &wheel(METADATA)).unwrap();
    let bundle = bundle_of_packages(vec![first.clone(), second, first.clone()]).unwrap();
    assert_eq!((bundle.artifacts.len(), bundle.artifacts[0].files.len()), (1, 2));
    let rebuilt = describe(WHEEL, &wheel(&[METADATA, b"\n"].concat())).unwrap();
    assert!(bundle_of_packages(vec![first, rebuilt]).unwrap_err().to_string().contains("twice"));
}

#[test]
fn a_form_must_agree_with_its_file() {
    let archive = wheel(METADATA);
    let form = |fields: &[(&str, &str)]| form_of(&[], (WHEEL, &archive), fields);
    let sha256 = describe(WHEEL, &archive).unwrap().files[0].digest.hex();
    let sound = [("name", "ACME.tools"), ("sha256_digest", &sha256), ("md5_digest", "")];
    read_form(&form(&sound)).unwrap();
    let zeros = "0".repeat(64);
    let replaced = |old, new| String::from_utf8_lossy(&form(&[])).replace(old, new).into_bytes();
    for (body, fault) in [
        (form(&[("name", "other")]), "named as pypi:other@1.0"),
        (form(&[("version", "2")]), "named as pypi:acme-tools@2"),
        (form(&[("sha256_digest", &zeros)]), "digest"),
        (form(&[("blake2_256_digest", &zeros)]), "digest"),
        (form(&[("md5_digest", &zeros[..32])]), "digest"),
        (form(&[("content", "again")]), "twice"),
        (replaced("filename=", "filename*="), "malformed"),
        (replaced("--b0undary--", "--b0undary--\r\nmore"), "malformed"),
        (replaced("--b0undary--", ""), "malformed"),
    ] {
        let error = read_form(&body).unwrap_err().to_string();
        assert!(error.contains(fault), "{fault}: {error}");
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

fn samples() -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus/package");
    let files = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
    let mut samples: Vec<_> = files.map(|path| std::fs::read(path).unwrap()).collect();
    samples.sort();
    samples
}

proptest! {
    #[test]
    fn any_file_comes_out_of_its_upload_unchanged(
        pieces in vec(prop_oneof![vec(any::<u8>(), 0..40), Just(b"\r\n--b0undar_".to_vec())], 0..9),
        text in "[\\\\\"{}:,a-z]{0,20}",
        capacity in 1..200_usize,
    ) {
        let file = pieces.concat();
        let form = form_of(&[("summary", &text)], (WHEEL, &file), &[("name", "b")]);
        let mut names = Vec::new();
        let mut body = BufReader::with_capacity(capacity, &form[..]);
        let mut copy = Vec::new();
        let upload = read_python_upload(&mut body, &mut copy, &mut |name| {
            names.push(name.to_owned());
            true
        });
        prop_assert_eq!(&copy, &form);
        let range = upload.unwrap().archive;
        prop_assert_eq!(&form[range.start.try_into().unwrap()..range.end.try_into().unwrap()], &file[..]);
        prop_assert_eq!(names, ["acme-tools", "b"]);

        let mut document = npm_document("a", "1.0.0", "latest", &file);
        document["_a"] = json!({ "a.tgz": { "data": text } });
        let document = format!("{document:#}").replace('/', "\\/");
        let mut tarball = Vec::new();
        read_npm_upload("a", &mut BufReader::with_capacity(capacity, document.as_bytes()), &mut tarball).unwrap();
        prop_assert_eq!(tarball, file);
    }

    #[test]
    fn changed_samples_are_refused_or_make_a_valid_bundle(
        mut input in proptest::sample::select(samples()),
        changes in vec(any::<(prop::sample::Index, u8)>(), 0..4),
    ) {
        for (place, byte) in changes {
            *place.get_mut(&mut input) = byte;
        }
        any_package::check(&input);
    }
}
