//! [`RecordedListCache`]: caches long file lists generated from artifact records, because S3 clients read each list in many paginated requests.
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::time::Duration;

use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use straightway_mirrors::{ListedFile, SortedFiles};
use tokio::time::Instant;

/// The minimum size of a file list document that is cached. A shorter document is cheap enough to generate for each request.
const MIN_DOCUMENT_BYTES: usize = 16 << 10;
/// The memory limit for all cached file lists. It is enough for the 200,000 files that a bundle can have.
const MAX_BYTES: u64 = 64 << 20;
/// How long a cached file list is reused. An eviction or the end of an outage can make a list outdated without changing its cache key, so
/// lists must expire.
const LIST_TTL: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub(super) struct RecordedListCache {
    hasher: RandomState,
    lists: Mutex<Cache<u64, RecordedList, ListWeighter>>,
}

#[derive(Debug)]
struct RecordedList {
    files: SortedFiles,
    memory_bytes: u64,
    created_at: Instant,
}

#[derive(Debug, Clone)]
struct ListWeighter;

impl RecordedListCache {
    pub(super) fn new() -> Self {
        Self {
            hasher: RandomState::new(),
            lists: Cache::with_weighter(64, MAX_BYTES, ListWeighter).into(),
        }
    }

    /// Hashes `state` into the cache key for a file list. `state` must change with each import, purge and reload, so that an outdated list
    /// is no longer found.
    pub(super) fn key(&self, state: impl Hash) -> u64 {
        self.hasher.hash_one(state)
    }

    pub(super) fn find(&self, key: u64) -> Option<SortedFiles> {
        let lists = self.lists.lock();
        lists
            .get(&key)
            .filter(|list| list.created_at.elapsed() < LIST_TTL)
            .map(|list| list.files.clone())
    }

    /// Parses the file list in `document`, caches it under `key` and returns it. Returns `None` if the document is too short to be worth
    /// caching, or is not a file list.
    pub(super) fn parse_and_insert(&self, key: u64, document: &[u8]) -> Option<SortedFiles> {
        if document.len() < MIN_DOCUMENT_BYTES {
            return None;
        }
        let files = SortedFiles::new(ListedFile::parse_page(document).ok()?);
        let memory_bytes = files.memory_bytes() as u64;
        let mut lists = self.lists.lock();
        lists.retain(|_, list| list.created_at.elapsed() < LIST_TTL);
        lists.insert(
            key,
            RecordedList { files: files.clone(), memory_bytes, created_at: Instant::now() },
        );
        Some(files)
    }
}

impl Weighter<u64, RecordedList> for ListWeighter {
    fn weight(&self, _key: &u64, list: &RecordedList) -> u64 {
        list.memory_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_long_list_is_remembered_and_only_for_its_lifetime() {
        let lists = RecordedListCache::new();
        for (key, len) in [(1, 1), (2, MIN_DOCUMENT_BYTES)] {
            lists.parse_and_insert(
                key,
                format!(r#"[{{"type":"file","path":"{}"}}]"#, "a".repeat(len)).as_bytes(),
            );
        }
        assert!(lists.find(1).is_none() && lists.find(2).is_some());
        tokio::time::advance(LIST_TTL).await;
        assert!(lists.find(2).is_none());
    }
}
