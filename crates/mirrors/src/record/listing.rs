//! [`PageListing`]: the one decision whether a package's page shows that a file is withdrawn.
//!
//! A page cannot tell whether the service ever had the file, or shows it to other logins. The caller has to know that.
use std::collections::HashSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use serde_json::Value;

use super::{PageEntry, PageExcerpt, RecordKind};
use crate::kinds::npm::preset::parse_tarball_path;
use crate::kinds::pypi::preset::{normalize_name, parse_archive_name};
use crate::path::{file_name, percent_decode};

/// The reason with which a page deprecates or yanks a withdrawn file. It needs no escapes, so other nodes find it in any form of the page.
pub(crate) const WITHDRAWN: &str =
    "the registry has withdrawn this release, and the mirror serves only its own copy";

/// The page of a Python project has its title within this length.
const BEGINNING_BYTES: usize = 32 << 10;

/// The versions and files on a package's page, as hashes of their names.
#[derive(Debug, Default)]
pub struct PageListing {
    /// False for a gateway's page, a malformed one, and npm's document of one version.
    is_package_page: bool,
    /// Whether the page shows that it is about this very package, and so that the service lets its reader see the package.
    pub names_package: bool,
    listed: HashSet<u64>,
    /// The versions that the rules of another mirror have taken off the page.
    restricted: HashSet<u64>,
    /// The versions with a date, which npm keeps after it has withdrawn them.
    dated: HashSet<u64>,
    /// Whether the service has answered that it does not know the package.
    pub is_gone: bool,
    /// The first link on the page.
    pub first_link: Option<String>,
}

/// Makes a [`PageListing`] from the chunks of a page.
#[derive(Debug)]
pub struct ListingReader {
    kind: RecordKind,
    package: String,
    excerpt: PageExcerpt,
    listing: PageListing,
    /// The first [`BEGINNING_BYTES`] of the page, because the excerpt leaves out the text of HTML.
    beginning: Vec<u8>,
}

impl PageListing {
    /// The listing of a package that the service no longer knows.
    pub fn gone() -> Self {
        Self { is_package_page: true, is_gone: true, ..Self::default() }
    }

    /// Whether the service no longer offers the file `name` of `version`. Returns `None` if the page does not tell.
    pub fn omits(&self, version: &str, name: &str) -> Option<bool> {
        let is_listed = self.listed.contains(&hash(version)) || self.listed.contains(&hash(name));
        (self.is_package_page && !self.restricted.contains(&hash(version))).then_some(!is_listed)
    }

    /// Whether the page shows that the service has published `version` at some time.
    pub fn dates(&self, version: &str) -> bool {
        self.dated.contains(&hash(version))
    }

    /// An estimate of the memory that the listing takes.
    pub fn memory_bytes(&self) -> usize {
        let hashes = self.listed.capacity() + self.restricted.capacity() + self.dated.capacity();
        size_of::<Self>() + 10 * hashes + self.first_link.as_ref().map_or(0, String::len)
    }

    fn add(&mut self, kind: RecordKind, entry: &PageEntry<'_>) {
        self.first_link.get_or_insert_with(|| entry.link.clone());
        if is_marked_withdrawn(entry) {
            return;
        }
        self.listed.insert(hash(&entry.name));
        // The name of a tarball may spell its version in another way.
        if kind == RecordKind::Npm {
            let path = entry.link.split('?').next().unwrap_or_default();
            self.listed.insert(hash(&percent_decode(file_name(path))));
        }
    }
}

impl ListingReader {
    /// Begins to read a page of `package`, in any of its forms.
    pub fn new(kind: RecordKind, package: &str) -> Self {
        let excerpt = PageExcerpt::new(kind);
        Self {
            kind,
            package: package.to_owned(),
            excerpt,
            listing: PageListing::default(),
            beginning: Vec::new(),
        }
    }

    /// Reads the next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.beginning.extend(bytes.iter().take(BEGINNING_BYTES - self.beginning.len()));
        self.excerpt.push(bytes, |entry| {
            if !self.listing.names_package {
                self.listing.names_package =
                    package_of(self.kind, &entry).is_some_and(|package| package == self.package);
            }
            self.listing.add(self.kind, &entry);
            false
        });
    }

    /// Ends the page.
    pub fn finish(self) -> PageListing {
        let Self { kind, package, excerpt, mut listing, beginning } = self;
        let Some(text) = excerpt.finish() else { return PageListing::default() };
        let rest: Value = serde_json::from_slice(&text).unwrap_or_default();
        if kind == RecordKind::Npm {
            let names_in = |value: &Value| -> HashSet<u64> {
                value.as_object().into_iter().flatten().map(|(name, _)| hash(name)).collect()
            };
            listing.is_package_page =
                rest["versions"].is_object() || rest["time"]["unpublished"].is_object();
            listing.listed.extend(names_in(&rest["versions"]));
            listing.restricted = names_in(&rest["policyRestrictions"]["versions"]);
            listing.dated = names_in(&rest["time"]);
            // The document of a single version has `dist`.
            listing.names_package |= ["versions", "time", "dist"]
                .iter()
                .any(|field| rest[field].is_object())
                && rest["name"].as_str().is_some_and(|name| name.eq_ignore_ascii_case(&package));
        } else {
            let has_tag = String::from_utf8_lossy(&text).contains("pypi:repository-version");
            let is_named = |name: &str| normalize_name(name).is_some_and(|name| name == package);
            listing.is_package_page = listing.names_package || has_tag || rest["files"].is_array();
            listing.names_package |= if rest.is_object() {
                rest["files"].is_array() && rest["name"].as_str().is_some_and(is_named)
            } else {
                let titles = titles_of(&beginning);
                // An index puts the tag on its other pages too, but those have a title or links.
                let has_links =
                    beginning.windows(5).any(|word| word.eq_ignore_ascii_case(b"href="));
                let is_bare = titles.is_empty() && !has_links;
                has_tag && is_bare
                    || titles.iter().filter_map(|title| project_in(title)).any(is_named)
            };
        }
        listing
    }
}

/// Whether a node lists `entry` only for clients that have pinned it.
pub(crate) fn is_marked_withdrawn(entry: &PageEntry<'_>) -> bool {
    str::from_utf8(entry.text).is_ok_and(|text| text.contains(WITHDRAWN))
}

/// The package to which the file of `entry` belongs, if its name tells.
fn package_of(kind: RecordKind, entry: &PageEntry<'_>) -> Option<String> {
    if kind == RecordKind::Npm {
        parse_tarball_path(&percent_decode(&entry.link)).map(|(package, _)| package)
    } else {
        parse_archive_name(&entry.name).map(|(project, _)| project)
    }
}

/// The texts of the `title` and `h1` elements, in lower case.
fn titles_of(html: &[u8]) -> Vec<String> {
    let html = String::from_utf8_lossy(html).to_ascii_lowercase();
    let elements = html.split('<').filter_map(|element| element.split_once('>'));
    elements
        .filter(|(tag, _)| matches!(tag.split_whitespace().next(), Some("title" | "h1")))
        .map(|(_, text)| text.to_owned())
        .collect()
}

/// The project in the usual title of a Python index's page.
fn project_in(title: &str) -> Option<&str> {
    title.split_once("links for ")?.1.split_whitespace().next()
}

fn hash(name: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use RecordKind::{Npm, PyPi};

    #[test]
    fn a_page_names_its_package_by_a_file_a_title_or_a_field() {
        let tag = r#"<meta name="pypi:repository-version" content="1.0">"#;
        for (kind, page, expected) in [
            (Npm, r#"{"name": "a", "versions": {}}"#, true),
            (Npm, r#"{"name": "a", "dist": {}}"#, true),
            (Npm, r#"{"name": "A", "time": {}}"#, true),
            (Npm, r#"{"versions": {"1": {"dist": {"tarball": "http://h/a/-/a-1.tgz"}}}}"#, true),
            (
                Npm,
                r#"{"name": "b", "versions": {"1": {"dist": {"tarball": "/b/-/b-1.tgz"}}}}"#,
                false,
            ),
            (Npm, r#"{"name": "a", "error": "sign in"}"#, false),
            (Npm, r#"{"versions": {}}"#, false),
            (PyPi, r#"<a href="/b-1.zip">b</a><a href="/A-1.zip">a</a>"#, true),
            (PyPi, r#"{"name": "A", "files": []}"#, true),
            (PyPi, "<h1>Links for A</h1>", true),
            (PyPi, "<title>root/dev: links for a - Index</title><a href='/b-1.zip'>", true),
            (PyPi, tag, true),
            (PyPi, &format!("{tag}<title>Sign in</title>"), false),
            (PyPi, &format!(r#"{tag}<a href="/simple/a/">a</a>"#), false),
            (PyPi, "<p>Sign in to see the links for a</p>", false),
            (PyPi, &format!("{tag}<h1>Links for ab</h1>"), false),
            (PyPi, &format!(r#"{tag}<a href="/b-1.zip">b</a>"#), false),
            (PyPi, r#"{"name": "b", "files": []}"#, false),
            (PyPi, r#"{"name": "a", "error": "no links for a"}"#, false),
            (PyPi, r#"{"files": []}"#, false),
            (PyPi, "no links for a", false),
            (PyPi, "", false),
        ] {
            let mut reader = ListingReader::new(kind, "a");
            page.as_bytes().chunks(3).for_each(|chunk| reader.push(chunk));
            assert_eq!(reader.finish().names_package, expected, "{page}");
        }
    }

    #[test]
    fn only_the_page_of_the_package_can_omit_a_file() {
        let marked = format!(r#"<a href="/a-1.zip" data-yanked="{WITHDRAWN}">a</a>"#);
        for (kind, page, expected) in [
            (Npm, r#"{"versions": {"1": {"dist": {"tarball": "/x"}}}}"#, Some(false)),
            (Npm, r#"{"versions": {"v1": {"dist": {"tarball": "/a-1.zip?b"}}}}"#, Some(false)),
            (Npm, r#"{"versions": {"1": {}}}"#, Some(false)),
            (Npm, r#"{"versions": {"2": {"dist": {"tarball": "/x"}}}}"#, Some(true)),
            (Npm, r#"{"time": {"unpublished": {}}}"#, Some(true)),
            (Npm, r#"{"versions": {}, "policyRestrictions": {"versions": {"1": {}}}}"#, None),
            (Npm, r#"{"versions": {"2": {}"#, None),
            (Npm, r#"{"error": "sign in"}"#, None),
            (Npm, "<html>", None),
            (PyPi, r#"<a href="/a-1.zip" data-yanked="">a</a>"#, Some(false)),
            (PyPi, r#"<a href="/a-2.zip">a</a>"#, Some(true)),
            (PyPi, marked.as_str(), Some(true)),
            (PyPi, r#"{"files": []}"#, Some(true)),
            (PyPi, r#"<a href="/sign-in">a</a><a href="/vpn-2.zip">b</a>"#, None),
            (PyPi, "", None),
        ] {
            let mut reader = ListingReader::new(kind, "a");
            page.as_bytes().chunks(3).for_each(|chunk| reader.push(chunk));
            assert_eq!(reader.finish().omits("1", "a-1.zip"), expected, "{page}");
        }
    }
}
