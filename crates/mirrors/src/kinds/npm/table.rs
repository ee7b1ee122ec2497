//! The table of an npm package's document: the tarball and the dependencies of each version.
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use memchr::memmem::Finder;
use nodejs_semver::{Range, Version};
use serde::Deserialize;

use crate::digest::{Algorithm, Digest};
use crate::document::parse_bounded;
use crate::document::split::{JsonPiece, JsonSplitter};
use crate::index_table::{IndexFormat, IndexTable, RowScanner, text_of};
use crate::lookup::{IndexEntry, Search};
use crate::path::file_name;

/// A version's key is the file name of its tarball. Its fields are its number, its link before and after that name, its hash, and its
/// required and optional dependencies as JSON. A tag's key is `/TAG`, and it has only the number.
pub(crate) const PACKAGE_DOCUMENT: IndexFormat =
    IndexFormat { name: "package", scanner: scan_document };

/// The version of a package that a client would install.
#[derive(Debug)]
pub struct ChosenVersion<'a> {
    pub(crate) number: &'a str,
    /// Ranges by package name.
    pub(crate) dependencies: BTreeMap<String, String>,
    pub(crate) optional_dependencies: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Manifest<'a> {
    #[serde(borrow)]
    dist: Dist<'a>,
}

#[derive(Deserialize)]
struct Dist<'a> {
    #[serde(borrow)]
    tarball: Option<Text<'a>>,
    integrity: Option<Text<'a>>,
    shasum: Option<Text<'a>>,
}

/// serde borrows a `Cow` only if it is a field's own type.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl Dist<'_> {
    /// The strongest hash, as the document has it.
    fn hash(&self) -> &str {
        /// `sha512-` and 64 bytes in Base64.
        const SHA512_LEN: usize = 7 + 88;
        let mut hashes = self.integrity.iter().flat_map(|hashes| hashes.0.split_ascii_whitespace());
        let sha512 = hashes.find(|hash| hash.starts_with("sha512-") && hash.len() == SHA512_LEN);
        sha512.or(self.shasum.as_ref().map(|hash| &*hash.0)).unwrap_or_default()
    }
}

/// Reads the link and the digest from the document of a single version.
pub(super) fn version_entry(document: &[u8]) -> Option<IndexEntry> {
    let Manifest { dist } = serde_json::from_slice(document).ok()?;
    let digest = parse_hash(dist.hash());
    Some(IndexEntry::new(dist.tarball.map(|link| link.0.into_owned()), digest))
}

/// Creates a search for the file named `tarball` in its package's document.
pub(super) fn search_package(tarball: String) -> Search {
    Search::new(PACKAGE_DOCUMENT, move |table| {
        let [_, folder, query, hash] = table.text_row(&tarball)?;
        Some(IndexEntry::new(Some(format!("{folder}{tarball}{query}")), parse_hash(hash)))
    })
}

/// Chooses for a range or a tag as npm does: `latest` if that fits, or else the highest version that does.
pub(crate) fn choose_version<'a>(table: &'a IndexTable, wanted: &str) -> Option<ChosenVersion<'a>> {
    let tagged = |tag: &str| table.text_row(&format!("/{tag}")).map(|[number]| number);
    let row_of = |number: &str| {
        table
            .all_rows::<6>()
            .find(|[listed, folder, ..]| *listed == number.as_bytes() && !folder.is_empty())
    };
    let in_range = || {
        let range = Range::parse(wanted).ok()?;
        let fit =
            |number: &str| Version::parse(number).ok().filter(|version| range.satisfies(version));
        tagged("latest").filter(|latest| fit(latest).is_some()).or_else(|| {
            let numbers = table.all_rows().map(|[number]| text_of(number));
            // Most versions of a long document are daily builds, which only a range with a hyphen can mean.
            let candidates = numbers.filter(|number| wanted.contains('-') || !number.contains('-'));
            Some(candidates.filter_map(|number| Some((fit(number)?, number))).max()?.1)
        })
    };
    let [number, _, _, _, required, optional] =
        row_of(tagged(wanted).unwrap_or(wanted)).or_else(|| row_of(in_range()?))?;
    let [dependencies, optional_dependencies] =
        [required, optional].map(|ranges| serde_json::from_slice(ranges).unwrap_or_default());
    Some(ChosenVersion { number: text_of(number), dependencies, optional_dependencies })
}

fn scan_document() -> RowScanner {
    let mut splitter = JsonSplitter::default();
    // The document of one version or tag has `dist` at its top.
    let mut only_version = serde_json::Value::Null;
    Box::new(move |chunk, table| {
        splitter.push(chunk.unwrap_or_default(), |piece| match piece {
            JsonPiece::Item { parent: "dist-tags", name: Some(tag), value } => {
                if let Ok(Text(number)) = serde_json::from_slice(value) {
                    table.push(
                        &format!("/{tag}"),
                        [&*number, "", "", "", "", ""].map(str::as_bytes),
                    );
                }
            }
            JsonPiece::Item {
                parent: "dist",
                name: Some(name @ ("tarball" | "integrity" | "shasum")),
                value,
            } => {
                only_version["dist"][name] = parse_bounded(value).unwrap_or_default();
            }
            JsonPiece::Close { name: "dist" } => {
                add_version("", only_version.take().to_string().as_bytes(), table);
            }
            JsonPiece::Item { name, value: value @ [b'{', ..], .. } => {
                add_version(name.unwrap_or_default(), value, table);
            }
            _ => {}
        });
    })
}

fn add_version(number: &str, manifest: &[u8], table: &mut IndexTable) {
    static NAMES: LazyLock<[Finder<'_>; 3]> = LazyLock::new(|| {
        [r#""dist""#, r#""dependencies""#, r#""optionalDependencies""#].map(Finder::new)
    });
    let [mut dists, required, optional] =
        NAMES.each_ref().map(|name| objects_named(name, manifest));
    // Parsing takes several times as long as searching, and is needed only to tell the manifest's own `dist` from a nested one.
    let dist = match (dists.next(), dists.next()) {
        (Some(dist), None) => Dist::deserialize(&mut serde_json::Deserializer::from_slice(dist)),
        _ => serde_json::from_slice(manifest).map(|Manifest { dist }| dist),
    };
    let Ok(dist) = dist else { return };
    let Some(Text(link)) = &dist.tarball else { return };
    let (path, query) =
        link.split_at(memchr::memchr2(b'?', b'#', link.as_bytes()).unwrap_or(link.len()));
    let (folder, tarball) = path.split_at(path.len() - file_name(path).len());
    // Dependencies lead only to guesses, so the first object of that name will do.
    let [required, optional] = [required, optional].map(|mut objects| {
        objects
            .next()
            .and_then(|text| Some(&text[..=memchr::memchr(b'}', text)?]))
            .unwrap_or_default()
    });
    let [number, folder, query, hash] = [number, folder, query, dist.hash()].map(str::as_bytes);
    table.push(tarball, [number, folder, query, hash, required, optional]);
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
