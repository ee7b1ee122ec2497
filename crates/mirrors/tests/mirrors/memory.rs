//! The memory that parsing takes: a stated multiple for any document, and no refusal of the large ones that clients and services send.
use std::collections::BTreeMap;
use std::io::Cursor;

use straightway_mirrors::package::describe_package;
use straightway_mirrors::record::RecordKind::{Npm, PyPi};
use straightway_mirrors::record::image::{referrer_list, tags_in};
use straightway_mirrors::record::{
    ArtifactRecord, PageAddition, PageEdits, PageMergeMode, PageWriter, RecordKind, RecordedFile,
    description_in,
};
use straightway_mirrors::{
    Algorithm, Audit, Digest, ListedFile, ReleaseDate, TableRow, find_preset,
};
use straightway_testing::{CountingAllocator, peak_bytes};

use crate::packing::tar_gz_of;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator::new();

use crate::table::read_table;

const MIB: usize = 1 << 20;
const VERSION: &str = r#""dist":{"tarball":"/a/-/a-1.tgz"}"#;

/// Joins the items with commas until they have about `len` bytes.
fn repeated(len: usize, item: impl Fn(usize) -> String) -> String {
    let items: Vec<_> = (0..len / (item(len / 100).len() + 1)).map(item).collect();
    items.join(",")
}

/// Values that are much larger as a tree than as text.
fn dense_values(len: usize) -> [String; 3] {
    [
        format!("[{}]", repeated(len, |_| r#"{"":{"":1}}"#.to_owned())),
        format!("[{}]", repeated(len, |_| "[1]".to_owned())),
        format!("{{{}}}", repeated(len, |number| format!(r#""{number:x}":1"#))),
    ]
}

/// Checks the bound of the manual for each of `shapes`, in which a dense value of `len` bytes replaces the `%`.
fn assert_bounded(len: usize, shapes: &[&str], parse: impl Fn(&[u8])) {
    for value in dense_values(len) {
        for shape in shapes {
            let text = shape.replace('%', &value);
            let peak = peak_bytes(|| parse(text.as_bytes()));
            let limit = (16 * text.len() + 64 * MIB) as u64;
            assert!(peak <= limit, "{} MiB for {shape} with {}", peak >> 20, &value[..20]);
        }
    }
}

/// Makes the page of a mirror that has a record of version 1.
fn rewritten(kind: RecordKind, source: &[u8]) -> Option<Vec<u8>> {
    let record = ArtifactRecord::new(kind, "a".into(), "1".into());
    let page = kind.rules().page("a", &kind.rules().list_path(&record)?)?;
    let edits = PageEdits {
        accept: "application/vnd.pypi.simple.v1+json",
        base_url: "/".into(),
        mode: PageMergeMode::AddMissing,
        is_substitute: false,
        additions: vec![PageAddition { record, tags: Vec::new(), links: Vec::new() }],
        available_links: None,
        refusals: BTreeMap::from([("2".into(), "too new".into())]),
        explains_in_tags: false,
    };
    let mut writer = PageWriter::new(kind, page, edits);
    source.chunks(MIB).for_each(|chunk| writer.push(chunk, |_| {}));
    writer.end_source(|_| {});
    Some(writer.finish()?.into_body())
}

/// Returns whether the listing has version 1, and its date.
fn listed_and_dated(kind: RecordKind, source: &[u8]) -> (bool, ReleaseDate) {
    let table = read_table(kind.name(), if kind == Npm { "a" } else { "simple/a/" }, source, MIB);
    (table.omits("1", "a-1.tgz") == Some(false), table.date_of("1"))
}

#[test]
fn an_audit_of_any_shape_is_filtered_in_a_few_times_its_length() {
    let tiny_names = repeated(2 * MIB, |_| r#""":{}"#.to_owned());
    let deep = [r#""requires":{"":{"#, "}}"].map(|part| part.repeat(100_000)).concat();
    let mut fields = vec![deep, format!(r#""dependencies":{{{tiny_names}}}"#), tiny_names];
    fields.extend(dense_values(2 * MIB).map(|value| format!(r#""requires":{value}"#)));
    for path in ["advisories/bulk", "audits/quick"] {
        for fields in &fields {
            let text = format!(r#"{{"name":"own","own":[],{fields}}}"#);
            let peak = peak_bytes(|| {
                let audit = Audit::parse(path, text.clone().into_bytes()).unwrap();
                assert!(audit.names().any(|name| name == "own"));
                audit.without(&["own".to_owned()].into()).unwrap();
            });
            assert!(peak < 8 * text.len() as u64, "{peak} bytes for {path} with {}", &text[..50]);
        }
    }
}

#[test]
fn npm_documents_are_bounded() {
    let kept = format!(r#"{{"versions":{{"1":{{{VERSION},"x":%}}}}}}"#);
    let shapes = [
        r#"{"x":%}"#,
        r#"{"time":%}"#,
        r#"{"versions":%}"#,
        r#"{"dist-tags":%}"#,
        r#"{"time":{"x":%}}"#,
        r#"{"versions":{"1":%}}"#,
        &kept,
    ];
    // The shorter ones are about as dense as a document may be.
    for len in [MIB / 8, MIB, 3 * MIB] {
        assert_bounded(len, &shapes, |text| {
            rewritten(Npm, text);
            listed_and_dated(Npm, text);
        });
    }
}

#[test]
fn a_wide_field_that_no_installer_reads_is_left_out_in_little_memory() {
    let top_level = repeated(6 * MIB, |number| format!(r#""{number:x}":1"#));
    let values = dense_values(6 * MIB).map(|value| format!(r#""x":{value}"#));
    for fields in values.iter().chain([&top_level]) {
        let text = format!(r#"{{{fields},"versions":{{"1":{{{VERSION}}}}}}}"#);
        let peak = peak_bytes(|| assert!(rewritten(Npm, text.as_bytes()).is_some()));
        assert!(peak < 32 * MIB as u64, "{} MiB for {}", peak >> 20, &fields[..20]);
    }
}

#[test]
fn python_pages_are_bounded() {
    let shapes = [r#"{"files":[],"versions":%}"#, r#"{"files":[{"url":"/a-1.zip","hashes":%}]}"#];
    assert_bounded(3 * MIB, &shapes, |text| {
        rewritten(PyPi, text);
        listed_and_dated(PyPi, text);
    });
}

#[test]
fn digest_tables_are_bounded() {
    for (kind, index, file, shape) in [
        ("npm", "a", "a/-/a-1.0.0.tgz", r#"{"dist":{"tarball":%}}"#),
        ("pypi", "simple/a/", "a-1.zip", r#"{"files":[{"url":"/a-1.zip","hashes":%}]}"#),
    ] {
        assert_bounded(3 * MIB, &[shape], |text| {
            let preset = find_preset(kind).unwrap();
            let search = preset.family().search_in(index, file, &format!("/{file}")).unwrap();
            search.run(
                &read_table(kind, index, text, usize::MAX),
                &mut straightway_mirrors::IndexEntry::default(),
            );
        });
    }
}

#[test]
fn documents_of_hubs_are_bounded() {
    let fields = repeated(400, |number| format!(r#""{number}":%"#));
    assert_bounded(MIB / 16, &[&format!("{{{fields}}}")], |text| drop(description_in(text, "")));
    let shapes = [r#"{"x":%}"#, r#"{"siblings":%}"#, r#"{"siblings":[{"a":1,"b":%}]}"#];
    for len in [MIB / 3, 3 * MIB] {
        assert_bounded(len, &shapes, |text| drop(description_in(text, "")));
    }
    let entry = r#"{"type":"file","path":"a","x":%}"#;
    for (len, count) in [(3 * MIB, 1), (3000, 1000)] {
        assert_bounded(len, &[&format!("[{}]", vec![entry; count].join(","))], |text| {
            drop(ListedFile::parse_page(text));
            drop(TableRow::parse_page(text, 0));
        });
    }
}

#[test]
fn lists_of_registries_are_bounded() {
    assert_bounded(3 * MIB, &[r#"{"tags":%}"#, r#"{"manifests":%}"#], |text| {
        tags_in(text);
        referrer_list(&[text.to_vec()], Vec::new(), "");
        find_preset("crates").unwrap().with_login(text, true);
    });
}

#[test]
fn the_manifest_in_a_tarball_is_bounded() {
    let describe = |text: &[u8]| {
        describe_package("a.tgz", &mut Cursor::new(tar_gz_of(&[("package/package.json", text)])))
    };
    let shape = r#"{"name":"a","version":"1.0.0","contributes":%}"#;
    for len in [MIB / 8, MIB * 9 / 10] {
        assert_bounded(len, &[shape], |text| drop(describe(text)));
    }
    let command = |number| {
        format!(
            r#"{{"command":"editor.command{number}","title":"Run the command","category":"Editor","icon":"$(run)"}}"#
        )
    };
    let text = shape.replace('%', &format!("[{}]", repeated(MIB * 9 / 10, command)));
    describe(text.as_bytes()).unwrap();
}

#[test]
fn a_large_npm_document_is_streamed() {
    let dependencies = repeated(2000, |number| format!(r#""package-{number}":"^1.0.0""#));
    let entry = |number| format!(r#""{number}":{{{VERSION},"dependencies":{{{dependencies}}}}}"#);
    let versions = repeated(100 * MIB, entry);
    let time = repeated(2 * MIB, |number| format!(r#""{number}":"1970-01-01T00:00:01.000Z""#));
    let users = repeated(MIB, |number| format!(r#""user{number}":true"#));
    let text = format!(r#"{{"users":{{{users}}},"time":{{{time}}},"versions":{{{versions}}}}}"#);
    let peak = peak_bytes(|| {
        assert!(rewritten(Npm, text.as_bytes()).is_some());
        assert_eq!(listed_and_dated(Npm, text.as_bytes()), (true, ReleaseDate::At(1000)));
    });
    assert!(peak < text.len() as u64 * 3 / 4, "{} MiB", peak >> 20);
}

#[test]
fn large_documents_of_a_hub_are_read() {
    let siblings = repeated(8 * MIB, |number| format!(r#"{{"rfilename":"data/{number}.jpg"}}"#));
    let metrics = repeated(2 * MIB, |_| r#"{"type":"map_at_1","value":30.5}"#.to_owned());
    let text = format!(r#"{{"id":"a/b","model-index":[{metrics}],"siblings":[{siblings}]}}"#);
    let fields = description_in(text.as_bytes(), "").unwrap().fields();
    assert!(fields.keys().eq(["id"]), "{:?}", fields.keys());
    let oid = "0".repeat(40);
    let entry = |number| format!(r#"{{"type":"file","oid":"{oid}","size":1,"path":"{number}"}}"#);
    let page = format!("[{}]", repeated(4 * MIB, entry));
    assert!(ListedFile::parse_page(page.as_bytes()).unwrap().len() > 40_000);
}

#[test]
fn the_rows_of_a_large_conda_index_are_found_in_little_memory() {
    let description = "text ".repeat(200);
    let rows = repeated(40 * MIB, |number| {
        format!(
            r#""p{number}-1-0.conda":{{"name":"p{number}","version":"1","about":"{description}"}}"#
        )
    });
    let text = format!(r#"{{"packages.conda":{{{rows}}}}}"#);
    let mut packed = Some(zstd::encode_all(text.as_bytes(), 1).unwrap());
    let mut record = ArtifactRecord::new(RecordKind::Conda, "a".into(), "1".into());
    // The last of the files is not in the index, so all of that is read.
    record.files.extend((0..=300).map(|number| {
        let name =
            format!("noarch/p{}-1-0.conda", if number == 300 { 999_999 } else { number * 100 });
        RecordedFile::new(name, 1, Digest::zero(Algorithm::Sha256))
    }));
    let paths = record.files.iter().map(|file| file.name.clone()).collect();
    let stored = ["noarch/repodata.json.zst".to_owned()].into();
    let peak = peak_bytes(|| {
        let kind = RecordKind::Conda.family().plain_files().unwrap();
        kind.find_rows(&paths, &stored, &mut |_| Some(Box::new(Cursor::new(packed.take()?))))(
            &mut record,
        );
    });
    assert!(peak < 4 * MIB as u64, "{peak}");
    assert_eq!(record.files.iter().flat_map(|file| &file.rows).count(), 300);
}
