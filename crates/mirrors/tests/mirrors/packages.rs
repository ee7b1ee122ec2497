//! Wheels, source archives and npm tarballs, and the requests that upload them.
use std::io::BufReader;
use std::path::Path;

use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::json;
use straightway_mirrors::package::bundle_of_packages;

use crate::any_package::{self, read_npm_upload, read_python_upload};
use crate::archives::{METADATA, WHEEL, describe, tarball, wheel};
use crate::packing::{form_of, gzip, npm_document, tar_gz_of, zip_of};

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
