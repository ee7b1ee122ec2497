//! Any bytes as the indexes of a Debian archive, and as a row and a header from a bundle: nothing panics, and the written list has no other
//! file.
#![no_main]
use std::io::Cursor;

use libfuzzer_sys::fuzz_target;
use straightway_mirrors::record::{ArtifactRecord, IndexRow, RecordKind, RecordedFile};
use straightway_mirrors::{Algorithm, Digest, IndexInputs, WrittenDocument};

const FILE: &str = "a_1_all.deb";
const RELEASE: &str = "dists/s/Release";
const LIST: &str = "dists/s/main/binary-all/Packages";

fn written(path: &str, record: &ArtifactRecord) -> String {
    let kind = RecordKind::Apt.family().plain_files().unwrap();
    let records = std::slice::from_ref(record);
    let inputs = IndexInputs { records, changed_ms: 0, signing_key: None };
    let mut documents = kind.write(&kind.written_index(path).unwrap(), &inputs).unwrap_or_default();
    match documents.remove(path) {
        Some(WrittenDocument::Bytes { body, .. }) => String::from_utf8(body).unwrap(),
        _ => String::new(),
    }
}

fuzz_target!(|data: &[u8]| {
    let text = String::from_utf8_lossy(data);
    let mut record = ArtifactRecord::new(RecordKind::Apt, "a".into(), "1".into());
    let mut file = RecordedFile::new(FILE.into(), 1, Digest::zero(Algorithm::Sha256));
    file.rows.push(IndexRow { index: LIST.into(), text: text.to_string() });
    record.files.push(file);
    record.headers.insert(RELEASE.into(), text.to_string());

    let mut kept_record = record.clone();
    let kind = RecordKind::Apt.family().plain_files().unwrap();
    let stored = [RELEASE, LIST].map(str::to_owned).into();
    let add_rows = kind.find_rows(&[FILE.to_owned()].into(), &stored, &mut |_| {
        Some(Box::new(Cursor::new(data.to_vec())))
    });
    add_rows(&mut kept_record);

    for record in [record, kept_record] {
        let list = written(LIST, &record);
        assert!(list.is_empty() || list.find("\n\n") == Some(list.len() - 2));
        let mut filenames = list.lines().filter(|line| line.starts_with("Filename:"));
        assert!(filenames.all(|line| line.contains(FILE)));
        let release = written(RELEASE, &record);
        assert!(!release.contains("\n\n") && !release.contains("\n-"));
    }
});
