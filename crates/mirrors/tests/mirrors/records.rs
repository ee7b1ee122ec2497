//! Sample records, and the pages that are made from them.
use serde_json::{Value, json};
use straightway_mirrors::Digest;
use straightway_mirrors::record::{ArtifactRecord, PageMergeMode, RecordKind, RecordedFile};

pub(crate) const WHEEL: &str = "a-1-py3-none-any.whl";
pub(crate) const CARD: &str = "---\npipeline_tag: fill-mask\nlanguage: &all [no, en]\ntags: é\nbase_model:\n- org/base\nnew: {of: *all, n: 1, s: '1'}\n---\ntext\n";

/// The record of a version with one file, after a trip through JSON.
pub(crate) fn record(
    kind: RecordKind,
    version: &str,
    file: &str,
    pages: &[(&str, String)],
) -> ArtifactRecord {
    let rules = kind.rules();
    let files = vec![(
        file.to_owned(),
        RecordedFile::new(file.to_owned(), 3, Digest::zero(rules.algorithm(None))),
    )];
    let pages: Vec<_> =
        pages.iter().map(|(path, page)| ((*path).to_owned(), page.clone().into_bytes())).collect();
    let described =
        rules.describe(ArtifactRecord::new(kind, "a".into(), version.into()), files, &pages, &[]);
    serde_json::from_str(&serde_json::to_string(&described[0]).unwrap()).unwrap()
}

pub(crate) fn page_with(records: &[ArtifactRecord], last: Option<&str>, accept: &str) -> String {
    let rules = records[0].kind.rules();
    let mut page = rules.page("a", &rules.list_path(&records[0]).unwrap()).unwrap();
    assert!(last.is_none_or(|last| page.read(last.as_bytes(), "")));
    for record in records {
        page.add(
            record,
            &record.files[0],
            record.files[0].name.clone(),
            &["next"],
            PageMergeMode::Override,
        );
    }
    page.write(accept).unwrap().into_body()
}

pub(crate) fn parsed(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

pub(crate) fn npm_version(number: &str, entry: &Value) -> ArtifactRecord {
    record(
        RecordKind::Npm,
        number,
        "a.tgz",
        &[("a", json!({ "versions": { number: entry } }).to_string())],
    )
}
