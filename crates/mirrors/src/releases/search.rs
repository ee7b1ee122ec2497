//! Searches in a service's index for the link and the digest of a file.
use super::table::ReleaseTable;
use crate::digest::Digest;
use crate::resource::Resource;

/// An index document to fetch and search for a file's URL or digest.
#[derive(Debug, Clone)]
pub struct IndexPath {
    /// The document's path relative to the mirror.
    pub path: String,
    /// How the document is fetched and cached.
    pub resource: Resource,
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
    find: FindEntry,
}

/// Takes a table and the result of earlier lookups.
type FindEntry = Box<dyn FnOnce(&ReleaseTable, &IndexEntry) -> Option<IndexEntry> + Send + Sync>;

impl Search {
    pub(crate) fn new(
        find: impl FnOnce(&ReleaseTable, &IndexEntry) -> Option<IndexEntry> + Send + Sync + 'static,
    ) -> Self {
        Self { find: Box::new(find) }
    }

    /// Merges what `table` says about the file into `entry`. Returns `false` if it does not describe the file.
    pub fn run(self, table: &ReleaseTable, entry: &mut IndexEntry) -> bool {
        let Some(IndexEntry { link, digest, needs_login }) = (self.find)(table, entry) else {
            return false;
        };
        entry.needs_login |= needs_login;
        entry.link = link.or(entry.link.take());
        entry.digest = digest.or(entry.digest.take());
        true
    }
}

impl IndexEntry {
    pub(crate) fn new(link: Option<String>, digest: Option<Digest>) -> Self {
        Self { link, digest, needs_login: false }
    }
}
