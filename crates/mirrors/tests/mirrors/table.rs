//! Short forms of what presets say, for tables.
use http::{HeaderMap, HeaderName};
use straightway_mirrors::{
    FreshnessClass, IndexEntry, Origin, Preset, ReleaseTable, Resource, StorageForm, find_preset,
};

pub(crate) const SHA1: &str = "a9993e364706816aba3e25717850c26c9cd0d89d";
pub(crate) const SHA256: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

pub(crate) type Kind = Option<(FreshnessClass, &'static str)>;
pub(crate) const PASSED: Kind = None;
pub(crate) const PACKAGE: Kind = Some((FreshnessClass::Immutable, "file"));
pub(crate) const CHANGING_FILE: Kind = Some((FreshnessClass::Revalidate, "file"));
pub(crate) const BLOB: Kind = Some((FreshnessClass::Immutable, "blob"));
pub(crate) const CHANGING_BLOB: Kind = Some((FreshnessClass::Revalidate, "blob"));
pub(crate) const INDEX: Kind = Some((FreshnessClass::Revalidate, "document"));

pub(crate) fn preset(name: &str) -> &'static dyn Preset {
    find_preset(name).unwrap()
}

/// Puts digits in the place of `{40}` and `{64}`.
pub(crate) fn filled(text: &str) -> String {
    text.replace("{40}", SHA1).replace("{64}", SHA256)
}

pub(crate) fn resource(name: &str, path: &str, accept: &str) -> Resource {
    preset(name).classify(&filled(path), accept).unwrap()
}

#[track_caller]
pub(crate) fn assert_kind(name: &str, expected: Kind, paths: &[&str]) {
    for path in paths {
        let kind = preset(name).classify(&filled(path), "").map(|resource| match resource.form {
            StorageForm::File => (resource.class, "file"),
            StorageForm::Blob => (resource.class, "blob"),
            StorageForm::Document(_) => (resource.class, "document"),
        });
        assert_eq!(kind, expected, "{name}: {path}");
    }
}

/// The place of a target as `[HOST ]PATH[?QUERY]`. `origin` is `HOST/PATH`.
pub(crate) fn located(name: &str, origin: &str, target: &str) -> String {
    let (host, path) = origin.split_at(origin.find('/').unwrap_or(origin.len()));
    let (requested, query) = target
        .split_once('?')
        .map_or((target, None), |(requested, query)| (requested, Some(query)));
    let place = preset(name).locate(requested, query, Origin { host, path });
    let host = place.host.map_or_default(|host| host + " ");
    let query = place.query.map_or_default(|query| format!("?{query}"));
    format!("{host}{}{query}", place.path)
}

pub(crate) fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
    lines
        .iter()
        .map(|(name, value)| (HeaderName::from_static(name), filled(value).parse().unwrap()))
        .collect()
}

#[track_caller]
pub(crate) fn assert_promise(name: &str, lines: &[(&'static str, &str)], expected: Option<&str>) {
    let promised = preset(name).promised_digest(&headers(lines));
    assert_eq!(promised.map(|digest| digest.to_string()), expected.map(filled), "{lines:?}");
}

pub(crate) fn lookup_paths(name: &str, path: &str) -> Vec<String> {
    preset(name).family().index_paths(path).into_iter().map(|lookup| lookup.path).collect()
}

pub(crate) fn read_table(name: &str, index: &str, document: &[u8], step: usize) -> ReleaseTable {
    let mut reader = preset(name).family().index_reader(index).unwrap();
    document.chunks(step).for_each(|piece| reader.feed(piece));
    reader.finish().unwrap()
}

/// Reads the documents in the order of the lookups, whole and in short pieces.
#[track_caller]
pub(crate) fn assert_found(
    name: &str,
    path: &str,
    documents: &[&str],
    link: Option<&str>,
    digest: Option<&str>,
) {
    let expected = IndexEntry {
        link: link.map(filled),
        digest: digest.map(|digest| filled(digest).parse().unwrap()),
        needs_login: false,
    };
    for step in [usize::MAX, 7, 1] {
        let mut entry = IndexEntry::default();
        for (index, document) in lookup_paths(name, path).iter().zip(documents) {
            let table = read_table(name, index, filled(document).as_bytes(), step);
            let search = preset(name).family().search_in(index, path, &format!("/{name}/{path}"));
            search.unwrap().run(&table, &mut entry);
        }
        assert_eq!(entry, expected, "{path} in pieces of {step}");
    }
}

pub(crate) fn found(
    name: &str,
    index: &str,
    path: &str,
    document: &[u8],
    step: usize,
) -> Option<IndexEntry> {
    let search = preset(name).family().search_in(index, path, &format!("/{path}"))?;
    let table = read_table(name, index, document, step);
    let mut entry = IndexEntry::default();
    search.run(&table, &mut entry).then_some(entry)
}
