//! Any bytes as the index of a conda channel, and as a row from a bundle: nothing panics, and the written index lists no other file.
#![no_main]
use std::io::Cursor;

use libfuzzer_sys::fuzz_target;
use serde_json::value::RawValue;
use straightway_mirrors::record::{ArtifactRecord, IndexRow, RecordKind, RecordedFile};
use straightway_mirrors::{Algorithm, Digest, IndexInputs, WrittenDocument};

const FILE: &str = "noarch/a-1-0.conda";
const INDEX: &str = "noarch/repodata.json";

type Members<'a> = std::collections::BTreeMap<String, &'a RawValue>;

fuzz_target!(|data: &[u8]| {
    let kind = RecordKind::Conda.family().plain_files().unwrap();
    let mut record = ArtifactRecord::new(RecordKind::Conda, "a".into(), "1".into());
    let mut file = RecordedFile::new(FILE.into(), 1, Digest::zero(Algorithm::Sha256));
    file.rows.push(IndexRow { index: INDEX.into(), text: String::from_utf8_lossy(data).into() });
    record.files.push(file);
    let stored = ["", ".zst", ".bz2"].map(|ending| format!("{INDEX}{ending}")).into();
    let add_rows = kind.find_rows(&[FILE.to_owned()].into(), &stored, &mut |_| {
        Some(Box::new(Cursor::new(data.to_vec())))
    });
    add_rows(&mut record);

    let inputs = IndexInputs { records: &[record], changed_ms: 0, signing_key: None };
    let documents = kind.write(&kind.written_index(INDEX).unwrap(), &inputs).unwrap();
    let WrittenDocument::Bytes { body, .. } = &documents[INDEX] else { panic!("no bytes") };
    let index: Members<'_> = serde_json::from_slice(body).unwrap();
    let listed: Members<'_> = serde_json::from_str(index["packages.conda"].get()).unwrap();
    assert!(listed.keys().all(|name| name == "a-1-0.conda"));
});
