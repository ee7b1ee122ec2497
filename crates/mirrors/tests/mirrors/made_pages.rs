//! Sample pages, and what a `PageWriter` makes of them.
use std::io::read_to_string;

use flate2::read::GzDecoder;
use serde_json::{Value, json};
use straightway_mirrors::Digest;
use straightway_mirrors::record::{
    ArtifactRecord, PageAddition, PageEdits, PageMergeMode, PageWriter, RecordKind, RecordedFile,
};

pub(crate) const JSON: &str = r#" {"files": [{"url": "/a-1.zip", "core-metadata": true}, {"url": "/a-2.zip"}], "project-status": {"status": "archived"}}"#;
pub(crate) const HTML: &str = "<meta name=pypi:project-status content=archived><a href='/a-1.zip' data-core-metadata=true>1</a><a href=/a-2.zip>";

/// Edits that add this version.
pub(crate) fn adding(kind: RecordKind, version: &str, accept: &'static str) -> PageEdits {
    let name = format!("a-{version}.zip");
    let record = ArtifactRecord {
        files: vec![RecordedFile::new(name.clone(), 1, Digest::zero(kind.rules().algorithm(None)))],
        ..ArtifactRecord::new(kind, "a".into(), version.into())
    };
    PageEdits {
        explains_in_tags: false,
        refusals: std::collections::BTreeMap::new(),
        accept,
        base_url: "/".into(),
        mode: PageMergeMode::AddMissing,
        is_substitute: false,
        additions: vec![PageAddition {
            record,
            tags: Vec::new(),
            links: vec![(0, format!("/{name}"))],
        }],
        available_links: None,
    }
}

/// Also checks that neither the text nor its `ETag` depends on how the source is split.
pub(crate) fn written(source: &str, edits: &PageEdits) -> Option<String> {
    let record = &edits.additions[0].record;
    let rules = record.kind.rules();
    let [bytewise, whole] = [1, usize::MAX].map(|chunk_len| {
        let page = rules.page("a", &rules.list_path(record).unwrap()).unwrap();
        let mut writer = PageWriter::new(record.kind, page, edits.clone());
        for chunk in source.as_bytes().chunks(chunk_len) {
            writer.push(chunk, |_| {});
        }
        writer.end_source(|_| {});
        let page = writer.finish()?;
        Some((
            read_to_string(GzDecoder::new(&page.body()[..])).unwrap(),
            page.headers()["etag"].clone(),
        ))
    });
    assert_eq!(bytewise, whole);
    Some(whole?.0)
}

pub(crate) fn parsed(source: &str, edits: &PageEdits) -> Value {
    serde_json::from_str(&written(source, edits).unwrap()).unwrap()
}

pub(crate) fn short_document() -> Value {
    json!({
        "name": "a", "modified": "2020", "dist-tags": { "latest": "2.0.0" }, "new": [[], {}, "["], "empty": {},
        "versions": { "1.0.0": { "dist": { "tarball": "/1" } }, "2.0.0": { "dist": { "tarball": "/2" } } },
    })
}
