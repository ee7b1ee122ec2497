//! Wheels, and the forms that upload them.
use std::io::Cursor;

use crate::package::{PackageError, describe_upload};
use crate::record::ArtifactRecord;
use crate::tests::any_package::read_python_upload;
use crate::tests::archives::{METADATA, WHEEL, describe, wheel};
use crate::tests::packing::form_of;

fn read_form(body: &[u8]) -> Result<ArtifactRecord, PackageError> {
    let upload = read_python_upload(&mut &*body, &mut std::io::sink(), &mut |_| true)?;
    let [start, end] = [upload.archive.start, upload.archive.end].map(|at| at.try_into().unwrap());
    describe_upload(upload, &mut Cursor::new(&body[start..end]))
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
