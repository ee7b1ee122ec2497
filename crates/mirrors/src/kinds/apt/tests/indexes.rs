//! Rows and headers on their way from an archive's indexes, through records, into the written ones.
use std::collections::BTreeMap;
use std::io::{Cursor, Read, Write as _};

use data_encoding::HEXLOWER;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use crate::kinds::apt::preset::Apt;
use crate::kinds::apt::row::{MAX_ROW_BYTES, listed_row};
use crate::path::{file_name, parent};
use crate::record::{ArtifactRecord, IndexRow, RecordKind, RecordedFile, encoded_path};
use crate::{Algorithm, Digest, IndexInputs, PlainFiles, Sha256, SigningKey, WrittenDocument};

const LIST: &str = "dists/s/main/binary-amd64/Packages";
const TOOL: &str = "pool/t/tool_1+b1_amd64.deb";
const HEADER: &str = "Origin: Team\nSuite: s\nDate: Sat, 02 Jan 2021 22:59:44 UTC\nNotAutomatic: yes\n\
    Architectures: amd64\nComponents: updates/main contrib\n";

fn sha256(bytes: impl AsRef<[u8]>) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes))
}

/// The content of each package is its file's name.
fn row(filename: &str) -> String {
    let name = file_name(filename);
    format!(
        "Package: tool\nDescription: a\n b\nFilename: {filename}\nSize: {}\nSHA256: {}\n",
        name.len(),
        sha256(name)
    )
}

fn record(path: &str) -> ArtifactRecord {
    let name = file_name(path);
    let digest = Digest::from_hex(Algorithm::Sha256, &sha256(name)).unwrap();
    ArtifactRecord {
        index: Some(encoded_path(parent(path))),
        files: vec![RecordedFile::new(name.into(), name.len() as u64, digest)],
        ..ArtifactRecord::new(RecordKind::Apt, "tool".into(), "1".into())
    }
}

fn record_with_row(index: &str, text: &str) -> ArtifactRecord {
    let mut record = record(TOOL);
    record.files[0].set_row(IndexRow { index: index.into(), text: text.into() });
    record
}

/// Returns the record of the package at `path`, and the paths that were opened.
fn keep(path: &str, stored: &[(&str, &[u8])]) -> (ArtifactRecord, Vec<String>) {
    let stored: BTreeMap<_, _> = stored.iter().copied().collect();
    let paths = stored.keys().filter(|path| Apt.is_shared_index(path));
    let mut opened = Vec::new();
    let add_rows = Apt.find_rows(
        &[encoded_path(path)].into(),
        &paths.map(ToString::to_string).collect(),
        &mut |path| {
            opened.push(path.to_owned());
            Some(Box::new(Cursor::new(stored[path].to_vec())) as Box<dyn Read>)
        },
    );
    let mut record = record(path);
    add_rows(&mut record);
    (record, opened)
}

fn written(path: &str, records: &[ArtifactRecord]) -> Option<String> {
    written_with(None, path, records)
}

fn written_with(
    signing_key: Option<&SigningKey>,
    path: &str,
    records: &[ArtifactRecord],
) -> Option<String> {
    let changed_ms = 1_800_000_000_999;
    let inputs = IndexInputs { records, changed_ms, signing_key };
    match Apt.write(&Apt.written_index(path)?, &inputs)?.remove(path)? {
        WrittenDocument::Bytes { body, .. } => String::from_utf8(body).ok(),
        other => panic!("{other:?}"),
    }
}

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn a_suite_keeps_its_identity_and_lists_only_what_has_travelled() {
    let release = format!(
        "-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA256\n\n{HEADER}Valid-Until: soon\nAcquire-By-Hash: yes\nSigned-By: 0123\n\
         -----BEGIN PGP SIGNATURE-----\nVersion: GnuPG v1\n"
    );
    let tool = format!("{}Provides: {}\n", row(TOOL), "a, ".repeat(30_000));
    let list = format!("{}\n{tool}Phased-Update-Percentage: 10\n", row("pool/other_1_all.deb"));
    let stored = [
        ("dists/s/InRelease", release.as_bytes()),
        ("other/dists/t/updates/Release", b"Origin: Other\n"),
        (LIST, list.as_bytes()),
    ];
    let records = [keep(TOOL, &stored).0];
    let list = written(LIST, &records).unwrap();
    assert_eq!(list, tool + "\n");
    let header = HEADER.replace("Sat, 02 Jan 2021 22:59:44", "Fri, 15 Jan 2027 08:00:00");
    let sums = format!(
        " {} 0 contrib/binary-amd64/Packages\n {} {} main/binary-amd64/Packages\n",
        sha256(""),
        sha256(&list),
        list.len()
    );
    assert_eq!(written("dists/s/Release", &records), Some(format!("{header}SHA256:\n{sums}")));
    assert_eq!(written("dists/s/contrib/binary-amd64/Packages", &records).unwrap(), "");
    assert!(written("other/dists/t/updates/Release", &records).unwrap().contains("Origin: Other"));
    for path in
        ["dists/s/InRelease", &format!("{LIST}.xz"), "dists/t/Release", "Release", "Packages"]
    {
        assert_eq!(written(path, &records), None, "{path}");
    }
    assert_eq!(Apt.written_index("dists/s/pool/stable/a_1_all.deb"), None);
}

#[test]
fn the_newest_header_wins_in_any_order() {
    let newer =
        HEADER.replace("Sat, 02 Jan 2021 22", "Mon, 01 Feb 2021  9").replace("Team", "Crew");
    let future = HEADER.replace("2021", "2999");
    let mut records = [HEADER, &newer, &future]
        .map(|header| keep(TOOL, &[("dists/s/Release", header.as_bytes())]).0);
    for _ in 0..2 {
        assert!(written("dists/s/Release", &records).unwrap().starts_with("Origin: Crew\n"));
        records.reverse();
    }
}

#[test]
fn a_mirror_without_records_has_empty_lists_and_no_release() {
    assert_eq!(written(LIST, &[]).as_deref(), Some(""));
    assert_eq!(written("Packages", &[]).as_deref(), Some(""));
    assert_eq!(written("dists/s/Release", &[]), None);
}

/// gpgv has accepted the texts with these digests. A change of the key's would invalidate the copy that each client has.
#[test]
fn a_key_signs_the_release_and_is_published() {
    let der = format!("302e020100300506032b657004220420{}", "07".repeat(32));
    let key = SigningKey::from_pkcs8(&HEXLOWER.decode(der.as_bytes()).unwrap()).unwrap();
    assert!(!format!("{key:?}").contains("0707"));
    let records = [keep(TOOL, &[("dists/s/Release", HEADER.as_bytes())]).0];
    let signed = written_with(Some(&key), "dists/s/InRelease", &records).unwrap();
    let release = written("dists/s/Release", &records).unwrap();
    assert!(signed.contains(&format!("\n\n{release}-----BEGIN PGP SIGNATURE-----\n")));
    let Some(WrittenDocument::Bytes { body, .. }) = Apt.public_key("straightway.asc", &key) else {
        panic!("the key is not published");
    };
    assert_eq!(sha256(body), "0fddb605ee80f1d9d45df901f5eafd7bedf4d32738d93eb8e888b30830ea4ec3");
    assert_eq!(sha256(signed), "3d9620a35bf800820e0169d4669a56a7b341b28848523880312509b6783ab1e5");
    assert_eq!(Apt.public_key("other.gpg", &key), None);

    assert_eq!(written_with(Some(&key), "dists/t/InRelease", &records), None);
    let stand_in = written_with(Some(&key), "dists/t/InRelease", &[]).unwrap();
    assert!(stand_in.contains("\nSuite: t\n") && stand_in.contains("\nArchitectures: all amd64"));
}

#[test]
fn a_flat_repository_needs_no_release() {
    for (folder, filename, path) in [
        ("", "./tool_1_all.deb", "tool_1_all.deb"),
        ("r/stable/", "stable/tool_1_all.deb", "r/stable/tool_1_all.deb"),
        ("r/apt/stable/", "files/tool-1.deb", "r/files/tool-1.deb"),
    ] {
        let list = format!("{folder}Packages");
        let records = [keep(path, &[(&list, row(filename).replace('\n', "\r\n").as_bytes())]).0];
        let text = written(&list, &records).unwrap();
        assert_eq!(text, row(filename) + "\n");
        let release = written(&format!("{folder}Release"), &records).unwrap();
        assert!(release.ends_with(&format!(":\n {} {} Packages\n", sha256(&text), text.len())));
    }
}

#[test]
fn lists_are_read_in_each_compression() {
    let text = row(TOOL);
    let mut xz =
        lzma_rust2::XzWriter::new(Vec::new(), lzma_rust2::XzOptions::with_preset(0)).unwrap();
    xz.write_all(text.as_bytes()).unwrap();
    let mut bzip2 = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
    bzip2.write_all(text.as_bytes()).unwrap();
    for (ending, bytes) in [
        ("xz", xz.finish().unwrap()),
        ("gz", gzip(&text)),
        ("bz2", bzip2.finish().unwrap()),
        ("zst", zstd::encode_all(text.as_bytes(), 1).unwrap()),
    ] {
        let path = format!("{LIST}.{ending}");
        assert_eq!(keep(TOOL, &[(&path, &bytes)]).0, record_with_row(LIST, &text), "{ending}");
        assert_eq!(keep(TOOL, &[(&path, &bytes[..bytes.len() / 2])]).0, record(TOOL), "{ending}");
    }
}

#[test]
fn the_current_list_comes_first_and_an_earlier_one_has_replaced_packages() {
    let old = "pool/t/tool_0_amd64.deb";
    let [current, earlier] = [row(TOOL), row(old)].map(|text| gzip(&text));
    let [current_path, earlier_path] = [&current, &earlier]
        .map(|bytes| format!("{}by-hash/SHA256/{}", parent(LIST), sha256(bytes)));
    let release =
        format!("{HEADER}SHA256:\n {} 1 main/binary-amd64/Packages.gz\n", sha256(&current));
    let stored = [
        ("dists/s/Release", release.as_bytes()),
        (&current_path, &current),
        (&earlier_path, &earlier),
        (LIST, b""),
        ("dists/s/main/i18n/by-hash/SHA256/0", b""),
        ("other/dists/s/main/binary-amd64/Packages", b""),
    ];
    let (record, opened) = keep(TOOL, &stored);
    assert_eq!(record.files[0].rows[0].text, row(TOOL));
    assert_eq!(opened, ["dists/s/Release", &current_path]);
    assert_eq!(keep(old, &stored).0.files[0].rows[0].text, row(old));
    let (_, opened) = keep(TOOL, &[("dists/s/main/binary-arm64/Packages", b"")]);
    assert_eq!(opened.len(), 1);
}

#[test]
fn a_row_past_the_limit_is_skipped_whole() {
    let long = format!("Provides: {}\n{}", "a".repeat(MAX_ROW_BYTES - 10), row(TOOL));
    assert_eq!(keep(TOOL, &[(LIST, long.as_bytes())]).0, record(TOOL));
    let list = format!("{long}\n{}", row(TOOL));
    assert_eq!(keep(TOOL, &[(LIST, list.as_bytes())]).0, record_with_row(LIST, &row(TOOL)));
}

#[test]
fn a_row_stands_only_for_its_own_file() {
    let good = row(TOOL);
    for text in [
        good.replace("Size: ", "Size: 1"),
        good.replace(&sha256(file_name(TOOL)), &sha256("other")),
        good.replace("pool/t/", "pool/u/"),
        good.replace("Package: tool\n", ""),
        good.replace("Package: tool\n", "Package: too\n"),
        good.replace(".deb\n", ".deb\n more\n"),
        format!("{good}FILENAME: pool/other.deb\n"),
        format!("{good}Filename : pool/other.deb\n"),
        format!("{good}\nDepends: other\n"),
        format!("{good}\r\nDepends: other\n"),
        format!(" more\n{good}"),
    ] {
        assert_eq!(written(LIST, &[record_with_row(LIST, &text)]), None, "{text}");
    }
    let changed = good.replace("Size: ", "Size: 1");
    assert_eq!(keep(TOOL, &[(LIST, changed.as_bytes())]).0, record(TOOL));
    for index in ["dists/s/a%0AOrigin:/binary-all/Packages", "dists/s/../binary-all/Packages"] {
        assert_eq!(written("dists/s/Release", &[record_with_row(index, &good)]), None);
    }
    let unhashed = good.split("SHA256").next().unwrap();
    assert_eq!(written(LIST, &[record_with_row(LIST, unhashed)]), Some(good + "\n"));
}

#[test]
fn a_row_has_the_version_that_the_name_of_its_file_states() {
    for (name, version, is_listed) in [
        ("tool_1.2-3_all.deb", "1.2-3", true),
        ("tool_1.2-3_all.deb", "4:1.2-3", true),
        ("tool_4%3a1.2-3_all.deb", "4:1.2-3", true),
        ("tool_1.2-rc1_linux_amd64.deb", "1.2~rc1-1", true),
        ("tool_current_all.deb", "1.2", true),
        ("tool-1.2-x86_64.deb", "1.2-1", true),
        ("tool_1.2-3_all.deb", "1.2-4", false),
        ("tool_1.2_all.deb", "1.2.1", false),
        ("tool_1.2_all.deb", "1.2\nVersion: 9", false),
    ] {
        let text = format!("{}Version: {version}\n", row(name));
        let listed = listed_row(&text, "", name, &record(name).files[0]);
        assert_eq!(listed.is_some(), is_listed, "{name} {version}");
    }
}

proptest! {
    #[test]
    fn damaged_texts_add_no_entry(
        edits in vec((any::<Index>(), select(vec!["\n", "\n\n", "\r", " ", ":", "é", "\nSHA256:\n 0 0 a", "\n-"])), 1..4),
    ) {
        let [text, header] = [row(TOOL), HEADER.to_owned()].map(|text| {
            let mut parts: Vec<_> = text.chars().map(String::from).collect();
            for (at, new) in &edits {
                parts.insert(at.index(parts.len()), (*new).to_owned());
            }
            parts.concat()
        });
        let mut forged = record_with_row(LIST, &text);
        forged.headers.insert("dists/s/Release".into(), header.clone());
        let kept = keep(TOOL, &[(LIST, text.as_bytes()), ("dists/s/Release", header.as_bytes())]).0;
        for records in [[forged], [kept]] {
            let list = written(LIST, &records).unwrap();
            prop_assert!(list.is_empty() || list.find("\n\n") == Some(list.len() - 2));
            prop_assert!(list.is_empty() || list.contains(&sha256(file_name(TOOL))));
            let release = written("dists/s/Release", &records).unwrap();
            let (fields, sums) = release.split_once("\nSHA256:\n").unwrap();
            prop_assert!(fields.lines().all(|line| line.starts_with(char::is_uppercase)));
            prop_assert!(sums.lines().all(|line| line.split(' ').count() == 4 && line.ends_with("Packages")));
        }
    }
}
