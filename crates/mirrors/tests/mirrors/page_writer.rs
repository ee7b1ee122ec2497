//! Pages that are made from a stream and from records.
use std::io::read_to_string;

use flate2::read::GzDecoder;
use serde_json::{Value, json};
use straightway_mirrors::Digest;
use straightway_mirrors::record::RecordKind::{Npm, PyPi};
use straightway_mirrors::record::{
    ArtifactRecord, PageAddition, PageEdits, PageMergeMode, PageWriter, RecordKind, RecordedFile,
};

const SHORT: &str = "application/vnd.npm.install-v1+json";
const JSON: &str = r#" {"files": [{"url": "/a-1.zip", "core-metadata": true}, {"url": "/a-2.zip"}], "project-status": {"status": "archived"}}"#;
const HTML: &str = "<meta name=pypi:project-status content=archived><a href='/a-1.zip' data-core-metadata=true>1</a><a href=/a-2.zip>";

/// Edits that add this version.
fn adding(kind: RecordKind, version: &str, accept: &'static str) -> PageEdits {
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
fn written(source: &str, edits: &PageEdits) -> Option<String> {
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

fn parsed(source: &str, edits: &PageEdits) -> Value {
    serde_json::from_str(&written(source, edits).unwrap()).unwrap()
}

fn short_document() -> Value {
    json!({
        "name": "a", "modified": "2020", "dist-tags": { "latest": "2.0.0" }, "new": [[], {}, "["], "empty": {},
        "versions": { "1.0.0": { "dist": { "tarball": "/1" } }, "2.0.0": { "dist": { "tarball": "/2" } } },
    })
}

#[test]
fn a_complete_or_malformed_page_is_not_replaced() {
    let document = short_document().to_string();
    assert_eq!(written(&document, &adding(Npm, "1.0.0", "")), None);
    assert_eq!(written(JSON, &adding(PyPi, "1", "+json")), None);
    assert_eq!(written(HTML, &adding(PyPi, "2", "")), None);
    for len in 0..document.len() {
        assert_eq!(written(&document[..len], &adding(Npm, "3.0.0", "")), None);
    }
}

#[test]
fn an_added_version_changes_only_the_date_of_a_short_document() {
    let mut edits = adding(Npm, "3.0.0", SHORT);
    edits.additions[0].record.time = Some("2025".into());
    let mut source = short_document();
    let mut page = parsed(&source.to_string(), &edits);
    page["versions"].as_object_mut().unwrap().remove("3.0.0").unwrap();
    source["modified"] = json!("2025");
    assert_eq!(page, source);
}

#[test]
fn no_version_of_a_substitute_looks_older_than_it_is() {
    let edits = PageEdits { is_substitute: true, ..adding(Npm, "3.0.0", "") };
    let page = parsed(&short_document().to_string(), &edits);
    assert_eq!(
        page["time"],
        json!({ "1.0.0": "2020", "2.0.0": "2020", "3.0.0": "9999-01-01T00:00:00.000Z" })
    );
}

#[test]
fn a_tag_moves_to_a_version_that_was_streamed() {
    let mut source = short_document();
    // The beginning of the page then exceeds the buffer of its encoder.
    for number in 0..4000_u64 {
        source["dist-tags"][number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string()] =
            json!("1.0.0");
    }
    let edits =
        PageEdits { available_links: Some(["/1".into()].into()), ..adding(Npm, "3.0.0", "") };
    let page = parsed(&source.to_string(), &edits);
    assert_eq!(page["dist-tags"]["latest"], "1.0.0");
    assert!(page["versions"]["2.0.0"].is_null());
}

#[test]
fn each_form_of_a_python_page_streams_into_each_other() {
    for source in [JSON, HTML] {
        for is_offline in [false, true] {
            let available_links = is_offline.then(|| ["/a-1.zip".into()].into());
            let edits = PageEdits { available_links, ..adding(PyPi, "3", "+json") };
            let page = parsed(source, &edits);
            let versions: &[&str] = if is_offline { &["1", "3"] } else { &["1", "2", "3"] };
            assert_eq!(page["versions"], json!(versions));
            assert_eq!(page["files"].as_array().unwrap().len(), versions.len());
            assert_eq!(page["files"][0]["core-metadata"].is_null(), is_offline);
            let html = written(source, &PageEdits { accept: "", ..edits }).unwrap();
            let (head, body) = html.split_once("<body>").unwrap();
            assert!(head.contains("archived"));
            assert_eq!(body.matches(".zip</a>").count(), versions.len());
            assert_ne!(body.contains("metadata"), is_offline);
        }
    }
}
