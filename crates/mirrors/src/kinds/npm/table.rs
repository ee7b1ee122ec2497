//! The table of an npm package's document: the tarball and the dependencies of each version, with the package's tags and dates.
use std::borrow::Cow;
use std::mem::take;
use std::sync::LazyLock;

use memchr::memmem::Finder;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::paths::parse_tarball_path;
use crate::digest::{Algorithm, Digest};
use crate::document::split::{JsonPiece, JsonSplitter};
use crate::path::{file_name, percent_decode};
use crate::releases::{
    IndexEntry, IndexReader, NewRow, ReleaseTable, RowFacts, Search, WITHDRAWN, parse_time,
};

/// The key of the row from the `dist` at the top of a document. No file has this name.
const OWN_DIST: &str = "/";

/// What a document has said so far, apart from what is in its table already.
#[derive(Default)]
struct DocumentScanner {
    package: String,
    name: String,
    version: Option<String>,
    modified_ms: Option<u64>,
    /// The document of one version or tag has `dist` at its top.
    only_dist: [String; 3],
    /// Whether it has `versions`, `time` or `dist`.
    has_package_field: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Manifest<'a> {
    #[serde(borrow)]
    dist: Option<&'a RawValue>,
    optional_dependencies: Option<&'a RawValue>,
}

#[derive(Default, Deserialize)]
struct Dist<'a> {
    #[serde(borrow)]
    tarball: Option<&'a RawValue>,
    integrity: Option<&'a RawValue>,
    shasum: Option<&'a RawValue>,
}

/// serde borrows a `Cow` only if it is a field's own type.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// Begins to read a document of `package`. A row's key is the file name of its tarball, and its name is its version.
pub(super) fn document_reader(package: String) -> IndexReader {
    let mut splitter = JsonSplitter::default();
    let mut scanner = DocumentScanner { package, ..DocumentScanner::default() };
    let reader = IndexReader::new(Box::new(move |chunk, table| match chunk {
        Some(chunk) => splitter.push(chunk, |piece| scanner.add(piece, table)),
        None => take(&mut scanner).finish(take(&mut splitter).finish_with(is_needed_field), table),
    }));
    reader.with_digests(parse_hash)
}

/// Whether installers read the top-level field `name` of a package's document, or the node does.
pub(super) fn is_needed_field(name: &str) -> bool {
    matches!(
        name,
        "dist"
            | "dist-tags"
            | "modified"
            | "name"
            | "policyRestrictions"
            | "time"
            | "version"
            | "versions"
    )
}

/// Creates a search for the file named `tarball`. In the document of its own version, only the top `dist` counts,
/// because the publisher writes the other fields.
pub(super) fn search_tarball(tarball: String, is_version_document: bool) -> Search {
    Search::new(move |table, _| {
        let rows = table.rows_with_key(if is_version_document { OWN_DIST } else { &tarball });
        let row = rows.min_by_key(|row| !row.is_entry())?;
        Some(IndexEntry::new(row.link(), row.digest()))
    })
}

impl DocumentScanner {
    fn add(&mut self, piece: JsonPiece<'_>, table: &mut ReleaseTable) {
        match piece {
            JsonPiece::Scalar { name: "name", value } => {
                self.name = text(value).unwrap_or_default().into();
            }
            JsonPiece::Scalar { name: "version", value } => {
                self.version = text(value).map(String::from);
            }
            JsonPiece::Scalar { name: "modified", value } => {
                self.modified_ms = text(value).as_deref().and_then(parse_time);
            }
            JsonPiece::Open { name: name @ ("versions" | "time" | "dist"), is_array: false } => {
                self.has_package_field = true;
                table.is_package_page |= name == "versions";
            }
            JsonPiece::Scalar { name: "dist-tags", .. }
            | JsonPiece::Open { name: "dist-tags", is_array: true } => {
                table.has_malformed_tags = true;
            }
            JsonPiece::Item { parent: "versions", name: Some(number), value } => {
                self.add_version(number, value, table);
            }
            JsonPiece::Item { parent, name, value } => {
                self.add_member(parent, name.unwrap_or_default(), value, table);
                // A tarball that is listed in another way still has its digest checked.
                if value.starts_with(b"{") {
                    self.add_version("", value, table);
                }
            }
            JsonPiece::Close { name: "dist" } => {
                let [link, integrity, shasum] = &self.only_dist;
                let digest = strongest_hash(integrity, shasum);
                for key in [OWN_DIST, &tarball_in(link)] {
                    table.add_row(&NewRow { key, link, digest, ..NewRow::default() });
                }
            }
            _ => {}
        }
    }

    fn add_member(&mut self, parent: &str, name: &str, value: &[u8], table: &mut ReleaseTable) {
        match (parent, name, text(value)) {
            ("dist-tags", tag, Some(version)) => table.add_tag(tag, &version),
            ("dist-tags", _, None) => table.has_malformed_tags = true,
            ("time", version, time) => {
                table.is_package_page |= version == "unpublished" && value.starts_with(b"{");
                table.add_date(version, &time.unwrap_or_default());
            }
            ("dist", "tarball", Some(link)) => self.only_dist[0] = link.into(),
            ("dist", "integrity", Some(hashes)) => self.only_dist[1] = hashes.into(),
            ("dist", "shasum", Some(hash)) => self.only_dist[2] = hash.into(),
            ("policyRestrictions", "message", Some(lines)) => {
                table.restriction_message = lines.into();
            }
            ("policyRestrictions", "versions", _) => JsonSplitter::default().push(value, |piece| {
                if let JsonPiece::Scalar { name, .. } | JsonPiece::Open { name, .. } = piece {
                    table.add_restriction(name);
                }
            }),
            _ => {}
        }
    }

    fn add_version(&self, number: &str, manifest: &[u8], table: &mut ReleaseTable) {
        static WORDS: LazyLock<[Finder<'_>; 4]> = LazyLock::new(|| {
            [r#""dist""#, r#""dependencies""#, r#""optionalDependencies""#, WITHDRAWN]
                .map(Finder::new)
        });
        let [dist_name, required_name, optional_name, withdrawn] = &*WORDS;
        // Parsing takes several times as long as searching, and is needed only to tell the manifest's own objects from nested ones.
        let mut dists = objects_named(dist_name, manifest);
        let only_dist = match (dists.next(), dists.next(), optional_name.find(manifest)) {
            (Some(dist), None, None) => {
                Some(Dist::parse(dist)).filter(|dist| dist.tarball.is_some())
            }
            _ => None,
        };
        let (dist, optional_dependencies) =
            only_dist.map_or_else(|| parse_manifest(manifest), |dist| (dist, ""));
        let [link, integrity, shasum] = [dist.tarball, dist.integrity, dist.shasum]
            .map(|value| value.and_then(|value| text(value.get().as_bytes())).unwrap_or_default());
        if link.is_empty() {
            return table.add_unlinked(number);
        }
        // Required dependencies lead only to guesses, so the first object of that name will do.
        let required = objects_named(required_name, manifest).next();
        let required = required.and_then(|text| Some(&text[..=memchr::memchr(b'}', text)?]));
        if !table.names_package && !number.is_empty() {
            let listed = parse_tarball_path(&percent_decode(&link));
            table.names_package = listed.is_some_and(|(package, _)| package == self.package);
        }
        table.add_row(&NewRow {
            key: &tarball_in(&link),
            name: number,
            link: &link,
            digest: strongest_hash(&integrity, &shasum),
            dependencies: required.unwrap_or_default(),
            optional_dependencies: optional_dependencies.as_bytes(),
            facts: RowFacts {
                is_withdrawn: withdrawn.find(manifest).is_some(),
                ..RowFacts::default()
            },
            ..NewRow::default()
        });
    }

    /// A document that is not whole keeps its rows, but proves nothing.
    fn finish(self, is_whole: bool, table: &mut ReleaseTable) {
        table.is_json = is_whole;
        table.is_package_page &= is_whole;
        table.names_package |=
            self.has_package_field && self.name.eq_ignore_ascii_case(&self.package);
        table.names_package &= is_whole;
        if is_whole && table.entries().next().is_none() {
            table.only_version = self.version;
        }
        if is_whole && table.only_version.is_none() {
            table.set_modified(self.modified_ms, "modified");
        } else {
            table.forget_package();
        }
    }
}

impl<'a> Dist<'a> {
    /// Reads the object at the beginning of `json`.
    fn parse(json: &'a [u8]) -> Self {
        Self::deserialize(&mut serde_json::Deserializer::from_slice(json)).unwrap_or_default()
    }
}

/// Returns a version's own `dist`, and its optional dependencies as JSON.
fn parse_manifest(manifest: &[u8]) -> (Dist<'_>, &str) {
    let Manifest { dist, optional_dependencies } =
        serde_json::from_slice(manifest).unwrap_or_default();
    let [dist, optional] =
        [dist, optional_dependencies].map(|value| value.map_or("", RawValue::get));
    (Dist::parse(dist.as_bytes()), optional)
}

fn text(json: &[u8]) -> Option<Cow<'_, str>> {
    serde_json::from_slice(json).ok().map(|Text(text)| text)
}

/// The decoded name of the file at `link`.
fn tarball_in(link: &str) -> Cow<'_, str> {
    percent_decode(file_name(link.split(['?', '#']).next().unwrap_or_default()))
}

fn strongest_hash<'a>(integrity: &'a str, shasum: &'a str) -> &'a str {
    /// `sha512-` and 64 bytes in Base64.
    const SHA512_LEN: usize = 7 + 88;
    let mut hashes = integrity.split_ascii_whitespace();
    hashes.find(|hash| hash.starts_with("sha512-") && hash.len() == SHA512_LEN).unwrap_or(shasum)
}

/// For each object with the quoted `name` at any depth, the rest of `json` from its opening brace.
fn objects_named<'a>(name: &Finder<'_>, json: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    name.find_iter(json).filter_map(move |offset| {
        let value = json[offset + name.needle().len()..]
            .trim_ascii_start()
            .strip_prefix(b":")?
            .trim_ascii_start();
        value.starts_with(b"{").then_some(value)
    })
}

fn parse_hash(hash: &str) -> Option<Digest> {
    match hash.strip_prefix("sha512-") {
        Some(base64) => Digest::from_base64(Algorithm::Sha512, base64),
        None => Digest::from_hex(Algorithm::Sha1, hash),
    }
}
