//! The documents that are written from records, and the order of their versions.
use std::collections::BTreeSet;
use std::io::{Cursor, Read};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use crate::checksum::ChecksumAlgorithm;
use crate::kinds::maven::preset::Maven;
use crate::kinds::maven::version::VersionKey;
use crate::preset::{IndexInputs, PackageKind, PlainFiles, WrittenDocument, WrittenDocuments};
use crate::record::{ArtifactRecord, RecordKind, RecordedFile, encoded_path};

const METADATA: &str = "org/acme/lib/maven-metadata.xml";
const PARENT_POM: &[u8] =
    b"<?xml version='1.0'?><project><name>\xe9&oslash;</name><packaging> pom </packaging></project>";

/// The record that a keep makes of a POM and of the files with these `endings`.
fn record(version: &str, pom: &[u8], endings: &[&str]) -> ArtifactRecord {
    let files: Vec<_> = [".pom"]
        .iter()
        .chain(endings)
        .map(|ending| {
            let name = format!("lib-{version}{ending}");
            let digest = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
            let path = encoded_path(&format!("org/acme/lib/{version}/{name}"));
            (path, RecordedFile::new(name, 1, digest))
        })
        .collect();
    let paths = files.iter().map(|(path, _)| path.clone()).collect();
    let mut open = |_: &str| Some(Box::new(Cursor::new(pom.to_vec())) as Box<dyn Read>);
    let add_rows = Maven.find_rows(&paths, &BTreeSet::new(), &mut open);
    let empty = ArtifactRecord::new(RecordKind::Maven, "org.acme:lib".into(), version.into());
    let mut record = RecordKind::Maven.rules().describe(empty, files, &[], &[]).remove(0);
    add_rows(&mut record);
    assert_eq!(record.files.len(), paths.len());
    record
}

fn write(path: &str, records: &[ArtifactRecord]) -> Option<WrittenDocuments> {
    let inputs = IndexInputs { records, changed_ms: 1_700_000_000_000, signing_key: None };
    Maven.write(&Maven.written_index(path)?, &inputs)
}

fn text<'a>(documents: &'a WrittenDocuments, path: &str) -> &'a str {
    let WrittenDocument::Bytes { body, .. } = &documents[path] else { panic!("{path}") };
    str::from_utf8(body).unwrap()
}

#[test]
fn the_metadata_lists_the_versions_that_a_build_can_use() {
    let plugin_setting = b"<project><build><packaging>pom</packaging></build></project>";
    let records = [
        record("1.10", b"", &[".jar"]),
        record("1.9", PARENT_POM, &[]),
        record("1<&", b"", &[".jar", ".jar.asc"]),
        record("2", plugin_setting, &[".module", ".pom.asc"]),
        record("3-SNAPSHOT", b"", &[".jar"]),
    ];
    let documents = write(METADATA, &records).unwrap();
    let xml = text(&documents, METADATA);
    let compact: String = xml.split_whitespace().collect();
    assert!(
        compact.contains(
            "<groupId>org.acme</groupId><artifactId>lib</artifactId><versioning><latest>1.10</latest><release>1.10</release>\
             <versions><version>1&lt;&amp;</version><version>1.9</version><version>1.10</version></versions>\
             <lastUpdated>20231114221320</lastUpdated>"
        ),
        "{xml}"
    );
    let sha1 = ChecksumAlgorithm::Sha1.hex_of(xml.as_bytes());
    assert_eq!(text(&documents, &format!("{METADATA}.sha1")), sha1);
    assert_eq!(write(&format!("{METADATA}.md5"), &records), Some(documents));
}

#[test]
fn an_unlisted_version_has_its_checksums() {
    let records = [record("1+2", b"<project/>", &[])];
    let pom = "org/acme/lib/1%2B2/lib-1%2B2.pom";
    let documents = write(&format!("{pom}.md5"), &records).unwrap();
    assert_eq!(documents.len(), 4);
    assert_eq!(
        documents["org/acme/lib/1+2/lib-1+2.pom.sha512"],
        WrittenDocument::Checksum(pom.to_owned(), ChecksumAlgorithm::Sha512)
    );
    for other in [
        pom,
        METADATA,
        "org/acme/lib/1+2/lib-1+2.jar.sha1",
        "org.acme/lib/maven-metadata.xml",
        "maven-metadata.xml",
        "a.sha1",
    ] {
        assert_eq!(write(other, &records), None, "{other}");
    }
}

#[test]
fn versions_are_in_the_order_of_maven() {
    let ascending = "r09 0.9 1-alpha 1.0-a2 1-alpha-10 1.0.0.Beta1 1-M2 1.0-RC1 1.cr2 1-SNAPSHOT 1 1-sp 1-android 1-jre 1-2 1-10 \
        1.0.1 1.9 1.10 20240101000000000000000";
    let keys: Vec<_> = ascending.split(' ').map(VersionKey::of).collect();
    for pair in keys.windows(2) {
        assert!(pair[0] < pair[1], "{pair:?}");
    }
    for same in ["1.0.0", "1.0.Final", "1-GA", "01.RELEASE", "1-0"] {
        assert_eq!(VersionKey::of(same), VersionKey::of("1"));
    }
    assert_eq!(Maven.version_order(&["1.10", "2.0-rc1", "1.9-jre"]), [1, 2, 0]);
}

proptest! {
    #[test]
    fn a_candidate_precedes_its_release(version in "[0-9a-cé._+-]{0,12}") {
        let candidate = format!("1.{version}-rc1");
        let release = format!("1.{version}");
        prop_assert!(VersionKey::of(&candidate) < VersionKey::of(&release));
    }

    #[test]
    fn only_the_packaging_lists_a_pom(
        parts in vec(select(vec!["<project>", "</project>", "<packaging>", "</packaging>", "pom", "<a>", "</a>", "<!--", "&", "<"]), 0..9),
    ) {
        let pom = parts.concat();
        let documents = write(METADATA, &[record("1", pom.as_bytes(), &[])]);
        prop_assert!(documents.is_none() || pom.contains("<packaging>pom</packaging>"));
    }
}
