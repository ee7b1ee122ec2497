//! [`TableCache`]: what the node has parsed from file lists, package indexes, records and descriptions, once for each version of them.
//!
//! A table grants nothing. Its user first finds the response or record from which it was made, with the client's own cache keys, so a
//! table has the same readers and ends with its source.
use std::cmp::Reverse;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use straightway_mirrors::FileTable;
use straightway_mirrors::record::{ArtifactRecord, file_table};

use crate::bounded_table::BoundedTable;

/// The memory limit for the tables of lists, and separately of records. 200,000 files take about 40 MB.
pub(crate) const MAX_TABLE_BYTES: usize = 128 << 20;
/// The estimated memory of a cache entry without rows.
const ENTRY_OVERHEAD_BYTES: usize = 512;
/// Maximum number of files to check when deciding whether a client may see an imported artifact. One readable file is enough.
const MAX_ACCESS_CHECK_FILES: usize = 256;

#[derive(Debug)]
pub(crate) struct RecordTable {
    pub(crate) files: Arc<FileTable>,
    /// Whether the operator has excluded the file at each index of the record.
    omitted: Vec<bool>,
    /// The indexes of the largest chosen files, largest first.
    pub(super) largest: Vec<usize>,
}

/// Holds the newest version of each table, in at most `MAX_BYTES` of memory.
#[derive(Debug)]
pub(crate) struct TableCache<T, const MAX_BYTES: usize> {
    hasher: RandomState,
    entries: Mutex<Cache<u64, TableEntry<T>, EntryWeighter>>,
    /// Lets concurrent requests wait for the one that makes their table.
    locks: BoundedTable<Weak<tokio::sync::Mutex<()>>, 1024>,
}

#[derive(Debug)]
struct TableEntry<T> {
    version: u64,
    table: Arc<T>,
    bytes: usize,
}

#[derive(Debug, Clone)]
struct EntryWeighter;

impl RecordTable {
    pub(super) fn new(record: &ArtifactRecord) -> Self {
        let omitted: Vec<_> = record.files.iter().map(|file| file.is_omitted).collect();
        let mut largest: Vec<_> = (0..omitted.len()).filter(|index| !omitted[*index]).collect();
        largest.sort_by_key(|index| Reverse(record.files[*index].size));
        largest.truncate(MAX_ACCESS_CHECK_FILES);
        largest.shrink_to_fit();
        Self { files: Arc::new(file_table(record)), omitted, largest }
    }

    pub(crate) fn is_omitted(&self, path: &str) -> bool {
        self.files.file(path).is_some_and(|row| self.omitted[row.source])
    }
}

impl<T, const MAX_BYTES: usize> Default for TableCache<T, MAX_BYTES> {
    fn default() -> Self {
        Self {
            hasher: RandomState::new(),
            entries: Cache::with_weighter(MAX_BYTES as u64, EntryWeighter).into(),
            locks: BoundedTable::default(),
        }
    }
}

impl<T, const MAX_BYTES: usize> TableCache<T, MAX_BYTES> {
    /// Returns the table for this version of `source`. If there is none, `make` yields it and its memory in bytes, or fails with `None`.
    pub(crate) async fn find_or_make(
        &self,
        source: impl Hash,
        version: impl Hash,
        make: impl Future<Output = Option<(T, usize)>>,
    ) -> Option<Arc<T>> {
        let key = self.hasher.hash_one(source);
        let version = self.hasher.hash_one(version);
        let find = || {
            let entries = self.entries.lock();
            entries
                .get(&key)
                .filter(|entry| entry.version == version)
                .map(|entry| entry.table.clone())
        };
        if let Some(table) = find() {
            return Some(table);
        }
        let lock = self.locks.share(key, tokio::sync::Mutex::default);
        let _guard = lock.lock().await;
        if let Some(table) = find() {
            return Some(table);
        }
        let (table, bytes) = make.await?;
        let table = Arc::new(table);
        self.entries.lock().insert(key, TableEntry { version, table: table.clone(), bytes });
        Some(table)
    }

    pub(crate) fn remove(&self, source: impl Hash) {
        self.entries.lock().remove(&self.hasher.hash_one(source));
    }
}

impl<T> Weighter<u64, TableEntry<T>> for EntryWeighter {
    fn weight(&self, _key: &u64, entry: &TableEntry<T>) -> u64 {
        (ENTRY_OVERHEAD_BYTES + entry.bytes) as u64
    }
}
