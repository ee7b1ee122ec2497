//! [`ReleaseTable`]: what one version of an index says about its files, and the one decision whether it shows that a file is withdrawn.
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fmt;
use std::hash::BuildHasher as _;
use std::ops::Range;

use super::dates::{ReleaseDate, parse_time};
use super::rows::{NewRow, ReleaseRow, Rows, text_of};

/// Maximum memory of one table. A row takes about 250 bytes.
const MAX_TABLE_BYTES: usize = 128 << 20;
/// The reason with which a page deprecates or yanks a withdrawn file. It needs no escapes, so other nodes find it in any form of the page.
pub(crate) const WITHDRAWN: &str =
    "the registry has withdrawn this release, and the mirror serves only its own copy";

/// The rows of an index, with what it says about its package as a whole.
#[derive(Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "an index states each of them apart from the others"
)]
pub struct ReleaseTable {
    pub(super) rows: Rows,
    /// False for a gateway's page, a malformed one, and the document of one version.
    pub(crate) is_package_page: bool,
    /// Whether the page is one whole JSON object.
    pub is_json: bool,
    /// Whether the page may have tags that could not be read.
    pub has_malformed_tags: bool,
    /// Whether the page shows that it is about this very package, and so that the service lets its reader see the package.
    pub names_package: bool,
    /// Whether the service has answered that it does not know the package.
    pub is_gone: bool,
    /// Whether the links need the credentials of the index, even on another host.
    pub(crate) links_need_login: bool,
    /// For the document of one version or tag, that version.
    pub only_version: Option<String>,
    /// Why the rules of a mirror have taken versions off the page, with one line for each reason.
    pub restriction_message: String,
    /// The hashes of those versions.
    restricted: HashSet<u64>,
    /// The hashes of the versions that are listed without a file.
    unlinked: HashSet<u64>,
    /// By the hash of an entry's name, in Unix milliseconds. A service may also date the versions that it no longer lists.
    dates: HashMap<u64, Option<u64>>,
    /// When the page last changed.
    modified_ms: Option<u64>,
    /// The places of each tag and its version.
    tags: Vec<[Range<u32>; 2]>,
    pub(super) document_bytes: u64,
}

impl ReleaseTable {
    /// The table of a package that the service no longer knows.
    pub fn gone() -> Self {
        Self { is_package_page: true, is_gone: true, ..Self::default() }
    }

    /// All rows, in the order of the document.
    pub fn rows(&self) -> impl Iterator<Item = ReleaseRow<'_>> {
        self.rows.all()
    }

    /// The rows that clients can choose and download, in the order of the document.
    pub fn entries(&self) -> impl Iterator<Item = ReleaseRow<'_>> {
        self.rows().filter(|row| row.is_entry())
    }

    /// The entry with this [name](ReleaseRow::name). Of several, the last one counts.
    pub fn entry(&self, name: &str) -> Option<ReleaseRow<'_>> {
        self.rows.with_name(name).filter(|row| row.is_entry()).last()
    }

    /// The names of the entries.
    pub fn names(&self) -> BTreeSet<&str> {
        self.entries().map(ReleaseRow::name).collect()
    }

    /// Each tag with its version, in the order of the document.
    pub fn tags(&self) -> impl Iterator<Item = (&str, &str)> {
        self.tags
            .iter()
            .map(|places| places.each_ref().map(|place| text_of(self.rows.text_at(place))).into())
    }

    /// The version to which `tag` leads.
    pub fn tagged(&self, tag: &str) -> Option<&str> {
        self.tags().filter(|(name, _)| *name == tag).last().map(|(_, version)| version)
    }

    /// Whether the page lists or dates the entry. If not, the page may be older than the entry.
    pub fn knows(&self, name: &str) -> bool {
        self.entry(name).is_some() || self.published_ms(name).is_some()
    }

    /// When the entry was published.
    pub fn date_of(&self, name: &str) -> ReleaseDate {
        match (self.published_ms(name), self.modified_ms) {
            (Some(published_ms), _) => ReleaseDate::At(published_ms),
            (None, Some(modified_ms)) if self.knows(name) => ReleaseDate::Before(modified_ms),
            _ => ReleaseDate::Unknown,
        }
    }

    /// Whether the page shows that the service has published `version` at some time.
    pub fn has_published(&self, version: &str) -> bool {
        self.dates.contains_key(&self.hash(version))
    }

    /// The optional dependencies that a version pins to its own number. Packages ship the program for each platform in this way.
    pub fn binaries_of(&self, name: &str) -> Vec<String> {
        let optional = self.entry(name).into_iter().flat_map(ReleaseRow::optional_dependencies);
        optional.filter(|(_, range)| range == name).map(|(package, _)| package).collect()
    }

    /// Whether the rules of a mirror have taken `version` off the page.
    pub fn restricts(&self, version: &str) -> bool {
        self.restricted.contains(&self.hash(version))
    }

    /// Whether the service no longer offers the file `name` of `version`. Returns `None` if the page does not tell.
    ///
    /// A page cannot tell whether the service ever had the file, or shows it to other logins. The caller has to know that.
    pub fn omits(&self, version: &str, name: &str) -> Option<bool> {
        // The name of a file may spell its version in another way.
        let by_name = self.rows.with_name(version).chain(self.rows.with_name(name));
        let is_listed = by_name
            .chain(self.rows.with_key(name).filter(|row| row.is_entry()))
            .any(|row| !row.is_withdrawn())
            || self.unlinked.contains(&self.hash(version));
        (self.is_package_page && !self.restricts(version)).then_some(!is_listed)
    }

    /// An estimate of the memory that the table takes.
    pub fn memory_bytes(&self) -> usize {
        let by_hash = 10 * (self.restricted.capacity() + self.unlinked.capacity())
            + 26 * self.dates.capacity();
        let package = size_of_val(&*self.tags) + self.restriction_message.len();
        size_of::<Self>() + self.rows.memory_bytes() + by_hash + package
    }

    /// The length of the document from which the table was made.
    pub fn document_bytes(&self) -> u64 {
        self.document_bytes
    }

    /// The rows with the `key` that their scanner has given them, in the order of the document.
    pub(crate) fn rows_with_key(
        &self,
        key: &str,
    ) -> impl Iterator<Item = ReleaseRow<'_>> + use<'_> {
        self.rows.with_key(key)
    }

    pub(crate) fn add_row(&mut self, row: &NewRow<'_>) {
        if self.fits() {
            self.rows.push(row);
        }
    }

    pub(crate) fn add_tag(&mut self, tag: &str, version: &str) {
        if self.fits() {
            self.tags.push([tag, version].map(|text| self.rows.append(text.as_bytes())));
        }
    }

    pub(crate) fn add_date(&mut self, name: &str, time: &str) {
        if self.fits() {
            self.dates.insert(self.hash(name), parse_time(time));
        }
    }

    pub(crate) fn add_unlinked(&mut self, version: &str) {
        if self.fits() {
            self.unlinked.insert(self.hash(version));
        }
    }

    pub(crate) fn add_restriction(&mut self, version: &str) {
        if self.fits() {
            self.restricted.insert(self.hash(version));
        }
    }

    /// Notes when the page last changed. `stated_ms` is what it says apart from its dates, among which that time has the name `name`.
    pub(crate) fn set_modified(&mut self, stated_ms: Option<u64>, name: &str) {
        // A mirror that has only the short form gives each version the date of the last change, as the latest possible one.
        let same_dates =
            self.dates.values_mut().filter(|date| date.is_some() && **date == stated_ms);
        let same_dates: Vec<_> = same_dates.collect();
        if same_dates.len() > 1 {
            for date in same_dates {
                *date = None;
            }
        }
        self.modified_ms = stated_ms.max(self.dates.remove(&self.hash(name)).flatten());
    }

    /// Drops what holds only for the whole page of a package.
    pub(crate) fn forget_package(&mut self) {
        self.tags.clear();
        self.dates.clear();
    }

    pub(super) fn fits(&self) -> bool {
        self.memory_bytes() <= MAX_TABLE_BYTES
    }

    fn published_ms(&self, name: &str) -> Option<u64> {
        self.dates.get(&self.hash(name)).copied().flatten()
    }

    fn hash(&self, name: &str) -> u64 {
        self.rows.hasher.hash_one(name)
    }
}

impl fmt::Debug for ReleaseTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReleaseTable").field("rows", &self.rows().count()).finish_non_exhaustive()
    }
}
