//! Searches in a service's index for the link and the digest of a file.
use crate::digest::Digest;
use crate::index_table::{IndexFormat, IndexTable};
use crate::resource::Resource;

/// An index document to fetch and search for a file's URL or digest.
pub struct IndexLookup {
    /// The document's path relative to the mirror.
    pub path: String,
    /// How the document is fetched and cached.
    pub resource: Resource,
    /// Finds the file in the document.
    pub search: Search,
}

/// A file's download link and digest, as found in a package index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IndexEntry {
    /// The file's download link, exactly as written in the index.
    pub link: Option<String>,
    /// The file's digest.
    pub digest: Option<Digest>,
    /// Whether the origin's credentials must be sent with the link, even if it points to another host.
    pub needs_login: bool,
}

/// A search for one file in an index.
pub struct Search {
    /// How the index becomes the table that [`Self::run`] needs.
    pub format: IndexFormat,
    find: FindEntry,
}

/// Takes a table and the result of earlier lookups.
type FindEntry = Box<dyn FnOnce(&IndexTable, &IndexEntry) -> Option<IndexEntry> + Send + Sync>;

impl Search {
    pub(crate) fn new(
        format: IndexFormat,
        find: impl FnOnce(&IndexTable) -> Option<IndexEntry> + Send + Sync + 'static,
    ) -> Self {
        Self { format, find: Box::new(|table, _| find(table)) }
    }

    /// Merges what `table` says about the file into `entry`. Returns `false` if it does not describe the file.
    pub fn run(self, table: &IndexTable, entry: &mut IndexEntry) -> bool {
        let Some(IndexEntry { link, digest, needs_login }) = (self.find)(table, entry) else {
            return false;
        };
        entry.needs_login |= needs_login;
        entry.link = link.or(entry.link.take());
        entry.digest = digest.or(entry.digest.take());
        true
    }
}

/// Creates a search that calls `parse` with a whole short document and the result of earlier lookups.
pub(crate) fn search_document(
    parse: impl FnOnce(&[u8], &IndexEntry) -> Option<IndexEntry> + Send + Sync + 'static,
) -> Search {
    let find: FindEntry = Box::new(|table, entry| {
        let [document] = table.rows_of("").next()?;
        parse(document, entry)
    });
    Search { format: IndexFormat::WHOLE, find }
}

impl IndexEntry {
    pub(crate) fn new(link: Option<String>, digest: Option<Digest>) -> Self {
        Self { link, digest, needs_login: false }
    }
}
