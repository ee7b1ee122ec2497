//! [`ReleaseList`]: the entries of a package's page, with the dates at which they were published.
use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use serde::Deserialize;
use serde_json::Value;

use super::{PageEntry, PageExcerpt, RecordKind};
use crate::document::html::attribute;

/// No real date is this late. A generated page uses such a date for a version whose age is unknown.
const UNKNOWN_FROM_YEAR: i16 = 9000;

/// What a page says about the age of an entry, in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReleaseDate {
    /// It was published at this time.
    At(u64),
    /// It existed at this time, and may be any older.
    Before(u64),
    /// Nothing bounds its age.
    Unknown,
}

/// The versions in an npm document, or the files on the page of a Python project.
#[derive(Debug, Default)]
pub struct ReleaseList {
    /// By [name](PageEntry::name), with the [binaries](Self::binaries_of).
    entries: BTreeMap<String, Vec<String>>,
    /// npm also has the dates of versions that it no longer lists.
    dates: BTreeMap<String, u64>,
    modified_ms: Option<u64>,
    /// The dist-tags of npm.
    pub tags: BTreeMap<String, String>,
    /// For npm's document of one version or tag, that version.
    pub only_version: Option<String>,
}

/// Makes a [`ReleaseList`] from the chunks of a page.
#[derive(Debug)]
pub struct ReleaseReader {
    kind: RecordKind,
    excerpt: PageExcerpt,
    list: ReleaseList,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct EntryFields {
    #[serde(rename = "upload-time")]
    upload_time: Option<String>,
    #[serde(rename = "optionalDependencies")]
    optional_dependencies: BTreeMap<String, String>,
}

impl ReleaseList {
    /// The client's `Accept` that selects the form with dates, for both npm and Python.
    pub const DATED_FORM: &str = "application/vnd.pypi.simple.v1+json";
    /// The `Accept` that selects the other form.
    pub const UNDATED_FORM: &str = "application/vnd.npm.install-v1+json";

    /// The names of the entries.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.entries.keys().map(String::as_str)
    }

    /// Whether the page lists or dates the entry. If not, the page may be older than the entry.
    pub fn knows(&self, name: &str) -> bool {
        self.entries.contains_key(name) || self.dates.contains_key(name)
    }

    /// When the entry was published.
    pub fn date_of(&self, name: &str) -> ReleaseDate {
        match (self.dates.get(name), self.modified_ms) {
            (Some(published_ms), _) => ReleaseDate::At(*published_ms),
            (None, Some(modified_ms)) if self.knows(name) => ReleaseDate::Before(modified_ms),
            _ => ReleaseDate::Unknown,
        }
    }

    /// The optional dependencies that a version of npm pins to its own number. Packages ship the program for each platform in this way.
    pub fn binaries_of(&self, name: &str) -> &[String] {
        self.entries.get(name).map_or(&[], Vec::as_slice)
    }

    /// An estimate of the memory that the list takes.
    pub fn memory_bytes(&self) -> usize {
        let names = self.entries.keys().chain(self.entries.values().flatten());
        let names = names.chain(self.dates.keys()).chain(self.tags.keys());
        names.map(|name| 3 * size_of::<String>() + name.len()).sum()
    }

    fn add(&mut self, kind: RecordKind, PageEntry { name, text, .. }: PageEntry<'_>) {
        let fields = if text.starts_with(b"<") {
            let upload_time = attribute(text, "data-upload-time").map(String::from);
            EntryFields { upload_time, ..EntryFields::default() }
        } else {
            serde_json::from_slice(text).unwrap_or_default()
        };
        // The publisher writes all fields of an npm version.
        let upload_time = fields.upload_time.filter(|_| kind == RecordKind::PyPi);
        if let Some(published_ms) = upload_time.as_deref().and_then(parse_time) {
            self.dates.insert(name.clone(), published_ms);
        }
        let pinned = fields.optional_dependencies.into_iter().filter(|(_, range)| *range == name);
        let binaries = pinned.map(|(package, _)| package).collect();
        self.entries.insert(name, binaries);
    }
}

impl ReleaseReader {
    /// Begins to read a page of this kind of package, in any of its forms.
    pub fn new(kind: RecordKind) -> Self {
        Self { kind, excerpt: PageExcerpt::new(kind), list: ReleaseList::default() }
    }

    /// Reads the next bytes. The result does not depend on how the page is split.
    pub fn push(&mut self, bytes: &[u8]) {
        self.excerpt.push(bytes, |entry| {
            self.list.add(self.kind, entry);
            false
        });
    }

    /// Ends the page. A malformed one gives the entries before its fault.
    pub fn finish(self) -> ReleaseList {
        let Self { kind, excerpt, mut list } = self;
        let text = excerpt.finish().filter(|_| kind == RecordKind::Npm);
        let package: Value = serde_json::from_slice(&text.unwrap_or_default()).unwrap_or_default();
        let texts_of = |field: &str| {
            let members = package[field].as_object().into_iter().flatten();
            members.filter_map(|(name, value)| Some((name.clone(), value.as_str()?)))
        };
        list.only_version =
            package["version"].as_str().filter(|_| list.entries.is_empty()).map(str::to_owned);
        if list.only_version.is_none() {
            list.tags = texts_of("dist-tags").map(|(tag, to)| (tag, to.to_owned())).collect();
            list.dates.extend(
                texts_of("time").filter_map(|(name, time)| Some((name, parse_time(time)?))),
            );
            let modified = package["modified"].as_str().and_then(parse_time);
            // A mirror that has only the short form gives each version the date of the last change, as the latest possible one.
            if list.dates.values().filter(|date| Some(**date) == modified).count() > 1 {
                list.dates.retain(|_, date| Some(*date) != modified);
            }
            list.modified_ms = modified.max(list.dates.remove("modified"));
        }
        list
    }
}

/// Parses a time of RFC 3339, or a day, into Unix milliseconds. Without an offset, it is in UTC.
pub fn parse_time(text: &str) -> Option<u64> {
    let without_offset = || TimeZone::UTC.to_timestamp(text.parse()?);
    let time = text.parse().or_else(|_| without_offset()).ok()?;
    let is_real = TimeZone::UTC.to_datetime(time).year() < UNKNOWN_FROM_YEAR;
    u64::try_from(time.as_millisecond()).ok().filter(|_| is_real)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::ReleaseDate::{At, Before, Unknown};
    use super::*;

    const NPM: &str = r#"{"time": {"1": "1970-01-01T00:00:01.000Z", "0": "1970-01-01T00:00:02", "3": "9999-01-01T00:00:00Z",
        "modified": "1970-01-01T01:00:05+01:00", "unpublished": {}}, "dist-tags": {"latest": "2"}, "versions": {
        "1": {"dist": {"tarball": "/1"}, "optionalDependencies": {"a": "1", "b": "^1"}},
        "2": {"dist": {"tarball": "/2"}, "upload-time": "1970-01-01T00:00:01Z", "optionalDependencies": []}}}"#;

    fn read(kind: RecordKind, page: &[u8], step: usize) -> ReleaseList {
        let mut reader = ReleaseReader::new(kind);
        page.chunks(step).for_each(|chunk| reader.push(chunk));
        reader.finish()
    }

    #[test]
    fn only_the_registry_dates_a_version() {
        let list = read(RecordKind::Npm, NPM.as_bytes(), 7);
        let dates = ["0", "1", "2", "3", "4"].map(|version| list.date_of(version));
        assert_eq!(dates, [At(2000), At(1000), Before(5000), Unknown, Unknown]);
        assert_eq!(list.binaries_of("1"), ["a"]);
        assert_eq!(list.tags["latest"], "2");
    }

    #[test]
    fn each_python_file_has_its_own_date() {
        for page in [
            r#"{"files": [{"url": "/a.whl", "upload-time": "1970-01-01T00:00:01.000001Z"}, {"url": "/b.whl", "upload-time": null}]}"#,
            r#"<a href="/a.whl#sha256=0" data-upload-time="1970-01-01T00:00:01Z">a</a><a href="/b.whl">b</a>"#,
        ] {
            let list = read(RecordKind::PyPi, page.as_bytes(), 5);
            let dates: Vec<_> = list.names().map(|name| list.date_of(name)).collect();
            assert_eq!(dates, [At(1000), Unknown], "{page}");
        }
    }

    proptest! {
        #[test]
        fn damage_has_the_same_effect_at_any_split(at in 0..NPM.len(), byte: u8, step in 1..99_usize) {
            let mut page = NPM.as_bytes().to_vec();
            page[at] = byte;
            let [split, whole] = [step, usize::MAX].map(|step| read(RecordKind::Npm, &page, step));
            prop_assert_eq!(format!("{split:?}"), format!("{whole:?}"));
        }
    }
}
