//! [`Rows`]: the files of an index in little memory, found by a key or by a name.
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;

use crate::digest::{Algorithm, Digest};
use crate::path::file_name;

/// What a scanner has read about one file. A field that the index lacks stays empty.
#[derive(Default)]
pub(crate) struct NewRow<'a> {
    /// What a [`Search`](super::Search) finds the row by.
    pub(crate) key: &'a str,
    /// See [`ReleaseRow::name`].
    pub(crate) name: &'a str,
    pub(crate) link: &'a str,
    /// As the index spells it, because few rows are ever used.
    pub(crate) digest: &'a str,
    pub(crate) metadata_digest: &'a str,
    /// A JSON object with a range for each package.
    pub(crate) dependencies: &'a [u8],
    pub(crate) optional_dependencies: &'a [u8],
    pub(crate) facts: RowFacts,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RowFacts {
    pub(crate) size: Option<u64>,
    pub(crate) is_yanked: bool,
    pub(crate) has_metadata: bool,
    /// Whether a node lists the file only for clients that have pinned it.
    pub(crate) is_withdrawn: bool,
}

/// A link is stored in three parts, so that rows share its folder.
#[derive(Clone, Copy)]
enum Column {
    Folder,
    File,
    Query,
    Name,
    Digest,
    MetadataDigest,
    Dependencies,
    OptionalDependencies,
}

struct StoredRow {
    /// The place of each [`Column`] in [`Rows::bytes`].
    columns: [Range<u32>; 8],
    facts: RowFacts,
}

/// The hash of a text and the number of its row. Sorted once the table is complete.
type RowIndex = Vec<(u64, usize)>;

pub(super) struct Rows {
    pub(super) parse_digest: fn(&str) -> Option<Digest>,
    pub(super) hasher: RandomState,
    stored: Vec<StoredRow>,
    by_key: RowIndex,
    by_name: RowIndex,
    bytes: Vec<u8>,
}

/// One file of a [`ReleaseTable`](super::ReleaseTable).
#[derive(Clone, Copy)]
pub struct ReleaseRow<'a> {
    rows: &'a Rows,
    stored: &'a StoredRow,
}

impl Default for Rows {
    fn default() -> Self {
        Self {
            parse_digest: |hex| Digest::from_hex(Algorithm::Sha256, hex),
            hasher: RandomState::new(),
            stored: Vec::new(),
            by_key: Vec::new(),
            by_name: Vec::new(),
            bytes: Vec::new(),
        }
    }
}

impl Rows {
    pub(super) fn push(&mut self, row: &NewRow<'_>) {
        let query_start = memchr::memchr2(b'?', b'#', row.link.as_bytes());
        let (path, query) = row.link.split_at(query_start.unwrap_or(row.link.len()));
        let (folder, file) = path.split_at(path.len() - file_name(path).len());
        let [folder, file, query, name, digest, metadata_digest] =
            [folder, file, query, row.name, row.digest, row.metadata_digest].map(str::as_bytes);
        let texts = [
            folder,
            file,
            query,
            name,
            digest,
            metadata_digest,
            row.dependencies,
            row.optional_dependencies,
        ];
        // Most versions have the dependencies and the folder of the one before.
        let columns = std::array::from_fn(|column| match self.stored.last() {
            Some(above) if self.text_at(&above.columns[column]) == texts[column] => {
                above.columns[column].clone()
            }
            _ => self.append(texts[column]),
        });
        for (index, text) in [(&mut self.by_key, row.key), (&mut self.by_name, row.name)] {
            if !text.is_empty() {
                index.push((self.hasher.hash_one(text), self.stored.len()));
            }
        }
        self.stored.push(StoredRow { columns, facts: row.facts });
    }

    pub(super) fn finish(&mut self) {
        for index in [&mut self.by_key, &mut self.by_name] {
            index.sort_unstable();
            index.shrink_to_fit();
        }
        self.stored.shrink_to_fit();
        self.bytes.shrink_to_fit();
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let indexes = size_of_val(&*self.by_key) + size_of_val(&*self.by_name);
        size_of_val(&*self.stored) + indexes + self.bytes.len()
    }

    /// All rows, in the order of the document.
    pub(super) fn all(&self) -> impl Iterator<Item = ReleaseRow<'_>> {
        self.stored.iter().map(|stored| ReleaseRow { rows: self, stored })
    }

    pub(super) fn with_key(&self, key: &str) -> impl Iterator<Item = ReleaseRow<'_>> + use<'_> {
        self.found_in(&self.by_key, self.hasher.hash_one(key))
    }

    pub(super) fn with_name(&self, name: &str) -> impl Iterator<Item = ReleaseRow<'_>> + use<'_> {
        self.found_in(&self.by_name, self.hasher.hash_one(name))
    }

    fn found_in<'a>(
        &'a self,
        index: &'a RowIndex,
        hash: u64,
    ) -> impl Iterator<Item = ReleaseRow<'a>> {
        let from_first = &index[index.partition_point(|(other, _)| *other < hash)..];
        let found = from_first.iter().take_while(move |(other, _)| *other == hash);
        found.map(|(_, number)| ReleaseRow { rows: self, stored: &self.stored[*number] })
    }

    pub(super) fn append(&mut self, text: &[u8]) -> Range<u32> {
        let end_of = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let start = end_of(&self.bytes);
        self.bytes.extend_from_slice(text);
        start..end_of(&self.bytes)
    }

    pub(super) fn text_at(&self, place: &Range<u32>) -> &[u8] {
        &self.bytes[place.start as usize..place.end as usize]
    }
}

impl<'a> ReleaseRow<'a> {
    /// What the index calls the entry: a version's number or a file's name, as the kind of package has it.
    pub fn name(self) -> &'a str {
        self.text(Column::Name)
    }

    /// The file's URL as the index has it, if it has one.
    pub fn link(self) -> Option<String> {
        self.has_link().then(|| {
            [Column::Folder, Column::File, Column::Query].map(|part| self.text(part)).concat()
        })
    }

    /// The digest that the index states for the file. Of several, its kind chooses one.
    pub fn digest(self) -> Option<Digest> {
        (self.rows.parse_digest)(self.text(Column::Digest))
    }

    /// The file's size in bytes, if the index states it.
    pub fn size(self) -> Option<u64> {
        self.stored.facts.size
    }

    /// Whether installers use the file only if its exact version is pinned.
    pub fn is_yanked(self) -> bool {
        self.stored.facts.is_yanked
    }

    /// Whether the index offers the file's metadata as a separate file.
    pub fn has_metadata(self) -> bool {
        self.stored.facts.has_metadata
    }

    pub(crate) fn metadata_digest(self) -> Option<Digest> {
        (self.rows.parse_digest)(self.text(Column::MetadataDigest))
    }

    /// Ranges by package name.
    pub(crate) fn dependencies(self) -> BTreeMap<String, String> {
        serde_json::from_str(self.text(Column::Dependencies)).unwrap_or_default()
    }

    pub(crate) fn optional_dependencies(self) -> BTreeMap<String, String> {
        match self.text(Column::OptionalDependencies) {
            "" => BTreeMap::new(),
            ranges => serde_json::from_str(ranges).unwrap_or_default(),
        }
    }

    pub(super) fn is_withdrawn(self) -> bool {
        self.stored.facts.is_withdrawn
    }

    /// Whether clients can choose and download this entry.
    pub(crate) fn is_entry(self) -> bool {
        !self.name().is_empty() && self.has_link()
    }

    fn has_link(self) -> bool {
        self.stored.columns[..=Column::Query as usize].iter().any(|place| !place.is_empty())
    }

    fn text(self, column: Column) -> &'a str {
        text_of(self.rows.text_at(&self.stored.columns[column as usize]))
    }
}

impl std::fmt::Debug for ReleaseRow<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ReleaseRow").field(&self.name()).field(&self.link()).finish()
    }
}

/// A field as text, which is empty unless it is UTF-8.
pub(crate) fn text_of(field: &[u8]) -> &str {
    str::from_utf8(field).unwrap_or_default()
}
