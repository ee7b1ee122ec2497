//! Rows from a channel's index, the indexes that are written from them, and the order of versions.
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Cursor, Read as _};

use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use crate::digest::{Algorithm, Digest};
use crate::kinds::conda::preset::Conda;
use crate::preset::{IndexInputs, PackageKind as _, PlainFiles as _, WrittenDocument};
use crate::record::{ArtifactRecord, IndexRow, RecordKind, RecordedFile};

const FILE: &str = "linux-64/a-1!2+l-0.conda";
const INDEX: &str = "team/linux-64/repodata.json";
/// Its spaces, its order and its number would not survive a parser.
const ROW: &str =
    r#"{ "version": "1!2+l", "name": "a", "size": 7, "depends": ["b }"], "x": 1.50 }"#;

fn record(channel: &str, file: &str) -> ArtifactRecord {
    let mut record = ArtifactRecord::new(RecordKind::Conda, "team/a".into(), "1!2+l".into());
    record.index = Some(channel.into());
    record.files.push(RecordedFile::new(file.into(), 7, Digest::zero(Algorithm::Sha256)));
    record
}

fn with_row(mut record: ArtifactRecord, index: &str, text: &str) -> ArtifactRecord {
    record.files[0].set_row(IndexRow { index: index.into(), text: text.into() });
    record
}

fn index_with(row: &str) -> Vec<u8> {
    let name = "a-1!2+l-0.conda";
    format!(
        r#"{{"signatures":{{"{name}":{{}}}},"packages":{{}},"packages.conda":{{"{name}":{row}}}}}"#
    )
    .into()
}

/// Returns the rows that [`FILE`] gets in the channel `team`, and the indexes that were opened.
fn search(stored: &[(&str, Vec<u8>)]) -> (Vec<IndexRow>, Vec<String>) {
    let stored: BTreeMap<_, _> = stored.iter().cloned().collect();
    let mut record = record("team/", FILE);
    let mut opened = Vec::new();
    let add_rows = Conda.find_rows(
        &BTreeSet::from([record.path_of(&record.files[0])]),
        &stored.keys().map(ToString::to_string).collect(),
        &mut |path| {
            opened.push(path.to_owned());
            Some(Box::new(Cursor::new(stored[path].clone())))
        },
    );
    add_rows(&mut record);
    (record.files.remove(0).rows, opened)
}

/// Returns the text of the index at `path`, after checking its other form.
fn written(path: &str, records: &[ArtifactRecord]) -> Option<String> {
    let inputs = IndexInputs { records, changed_ms: 0, signing_key: None };
    let documents = Conda.write(&Conda.written_index(path)?, &inputs)?;
    assert_eq!(documents.len(), 2);
    let body = |path: &str| match documents.get(path)? {
        WrittenDocument::Bytes { body, .. } => Some(body.clone()),
        _ => None,
    };
    let text = body(path)?;
    let packed = body(&format!("{path}.zst"))?;
    assert_eq!(zstd::zstd_safe::get_frame_content_size(&packed).unwrap(), Some(text.len() as u64));
    assert_eq!(zstd::decode_all(&packed[..]).unwrap(), text);
    String::from_utf8(text).ok()
}

fn listed(path: &str, records: &[ArtifactRecord]) -> Value {
    let index: Value = serde_json::from_str(&written(path, records).unwrap()).unwrap();
    json!([index["packages"], index["packages.conda"]])
}

#[test]
fn a_row_is_taken_verbatim_from_any_form_of_the_index() {
    let long_row = ROW.replace("b }", &"b".repeat(1 << 20));
    for row in [ROW, &long_row] {
        let text = index_with(row);
        let mut bzip2 = Vec::new();
        bzip2::read::BzEncoder::new(&text[..], bzip2::Compression::fast())
            .read_to_end(&mut bzip2)
            .unwrap();
        for (ending, bytes) in
            [(".zst", zstd::encode_all(&text[..], 1).unwrap()), (".bz2", bzip2), ("", text)]
        {
            let path = format!("{INDEX}{ending}");
            assert!(Conda.is_shared_index(&path));
            assert_eq!(
                search(&[(&path, bytes)]).0,
                [IndexRow { index: INDEX.into(), text: row.into() }]
            );
        }
    }
}

#[test]
fn a_further_form_is_read_only_for_a_missing_row() {
    let packed_path = format!("{INDEX}.zst");
    let pack = |text: &[u8]| zstd::encode_all(text, 1).unwrap();
    for (packed, reads) in [(pack(&index_with(ROW)), 1), (pack(b"{}"), 2), (b"<html>".to_vec(), 2)]
    {
        let (rows, opened) = search(&[
            (&packed_path, packed),
            (INDEX, index_with(ROW)),
            ("team/label/dev/linux-64/repodata.json", index_with("{}")),
            ("team/noarch/repodata.json", index_with("{}")),
        ]);
        assert_eq!(rows[0].text, ROW);
        assert_eq!(opened, [&packed_path, INDEX][..reads]);
    }
}

#[test]
fn a_row_of_other_bytes_or_of_another_file_is_neither_taken_nor_written() {
    let with_field = |field: &str| ROW.replace(r#""x": 1.50"#, field);
    for row in [
        ROW.replace('7', "8"),
        ROW.replace(r#""a""#, r#""b""#),
        ROW.replace("1!2", "9!2"),
        with_field(&format!(r#""sha256": "{}""#, "1".repeat(64))),
        with_field(r#""fn": "b-1-0.conda""#),
        with_field(r#""n\u0061me": "b""#),
        r#"["a", "1!2+l", null, null, null]"#.into(),
    ] {
        assert_eq!(search(&[(INDEX, index_with(&row))]).0, [], "{row}");
        assert_eq!(listed(INDEX, &[with_row(record("team/", FILE), INDEX, &row)]), json!([{}, {}]));
    }
    let injection = format!(r#"{ROW},"b-1-0.conda":{ROW}"#);
    assert_eq!(
        listed(INDEX, &[with_row(record("team/", FILE), INDEX, &injection)]),
        json!([{}, {}])
    );
}

#[test]
fn each_subdir_and_each_label_lists_only_its_own_files() {
    let label_index = "team/label/dev/linux-64/repodata.json";
    let row: Value = serde_json::from_str(ROW).unwrap();
    let records = [
        with_row(record("team/", FILE), INDEX, ROW),
        with_row(record("team/label/dev/", "linux-64/a-1!2+l-1.tar.bz2"), label_index, ROW),
        with_row(record("other/", FILE), INDEX, ROW),
        with_row(record("team/", "noarch/a-1!2+l-2.conda"), INDEX, ROW),
        record("team/", "linux-64/a-1!2+l-3.conda"),
    ];
    assert!(written(INDEX, &records).unwrap().contains(ROW));
    assert_eq!(listed(INDEX, &records), json!([{}, { "a-1!2+l-0.conda": row }]));
    assert_eq!(listed(label_index, &records), json!([{ "a-1!2+l-1.tar.bz2": row }, {}]));
    for empty in
        ["team/noarch/repodata.json", "team/osx-64/repodata.json", "other/linux-64/repodata.json"]
    {
        assert_eq!(listed(empty, &records), json!([{}, {}]));
    }
    assert_eq!(written("unknown/noarch/repodata.json", &records), None);
    assert_eq!(written(INDEX, &[]), None);
}

#[test]
fn a_mirror_may_be_one_channel() {
    let index = "linux-64/repodata.json";
    assert!(written(index, &[with_row(record("", FILE), index, ROW)]).unwrap().contains(ROW));
}

#[test]
fn the_written_index_answers_for_all_forms_and_for_no_package() {
    for name in [
        "repodata_shards.msgpack.zst",
        "repodata.jlap",
        "repodata.json.bz2",
        "current_repodata.json",
    ] {
        assert_eq!(
            Conda.written_index(&format!("team/linux-64/{name}")),
            Conda.written_index(INDEX)
        );
    }
    for path in ["team/noarch/repodata-tools-1-0.conda", "team/notices.json", "repodata.json"] {
        assert_eq!(Conda.written_index(path), None);
    }
}

#[test]
fn versions_are_in_the_order_of_conda_with_prereleases_first() {
    let prereleases = "0.4.1.rc 0.5a1 0.5b3 0.5C1 1.1dev1 1.1a1 1.1.0dev1 1.1.0rc1 1!1rc1";
    let releases = "0.4 0.4.1 0.9.6 0.960923 1.1+a 1.1 1.1+2 1.1+10 1.1.0post1 1.1.1b 1.1.1w 1.1post1 1_2 2024a 2024b 1!0.4.1";
    let mut versions: Vec<_> = prereleases.split(' ').chain(releases.split(' ')).collect();
    versions.reverse();
    assert_eq!(Conda.version_order(&versions), (0..versions.len()).rev().collect::<Vec<_>>());
    assert_eq!(Conda.version_order(&["1.0.0", "1", "1.0"]), [0, 1, 2]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_damaged_row_never_changes_the_rest_of_the_index(position in any::<Index>(), damage in r#"[\[\]{}",:\\ a]{1,4}"#) {
        let mut row = ROW.to_owned();
        row.insert_str(position.index(row.len() + 1), &damage);
        let expected = serde_json::from_str::<Value>(&row).map(|row| json!([{}, { "a-1!2+l-0.conda": row }]));
        let found = listed(INDEX, &[with_row(record("team/", FILE), INDEX, &row)]);
        let empty = json!([{}, {}]);
        prop_assert!(found == empty || Some(found) == expected.ok());
        for found in search(&[(INDEX, index_with(&row))]).0 {
            prop_assert_eq!(&serde_json::from_str::<Value>(&found.text).unwrap()["name"], "a");
        }
    }
}
