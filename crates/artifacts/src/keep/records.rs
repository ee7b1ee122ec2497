//! [`RecordCache`]: an in-memory cache of the parsed ledger records of recently requested repositories.
use std::sync::Arc;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use straightway_mirrors::ArtifactName;
use straightway_mirrors::record::StoredRecord;
use straightway_proxy::RepositoryRecords;

use super::views::RepositoryItems;
use crate::ledger::SiteLedger;

/// Memory limit in bytes for the cache of parsed ledger records.
const MAX_CACHED_BYTES: u64 = 64 << 20;
/// Estimated memory use in bytes of one parsed version record, excluding its files and embedded JSON.
const VERSION_BYTES: usize = 1024;
/// Estimated memory use in bytes of each file in a parsed record.
const FILE_BYTES: usize = 400;
/// Estimated memory use of parsed JSON, in bytes per byte of JSON text.
const MEMORY_PER_JSON_BYTE: usize = 10;
/// Shorter records are parsed faster than another thread wakes up.
const MAX_INLINE_BYTES: usize = 8 << 10;

#[derive(Debug)]
pub(crate) struct RecordCache {
    ledger: Arc<SiteLedger>,
    by_name: Cache<String, (Arc<RepositoryRecords>, u64), RecordWeighter>,
}

#[derive(Clone)]
struct RecordWeighter;

impl<K, V> Weighter<K, (V, u64)> for RecordWeighter {
    fn weight(&self, _name: &K, (_, bytes): &(V, u64)) -> u64 {
        *bytes
    }
}

impl RecordCache {
    pub(super) fn new(ledger: Arc<SiteLedger>) -> Self {
        // The low item estimate gives the cache a single shard, so that one large repository is not limited to a small shard's share of the
        // memory.
        Self { ledger, by_name: Cache::with_weighter(32, MAX_CACHED_BYTES, RecordWeighter) }
    }

    /// Returns a repository's parsed records, and caches them for later client requests. Returns `None` if the repository has no records,
    /// or this member's ledger is out of date.
    pub(crate) async fn get(&self, name: &ArtifactName) -> Option<Arc<RepositoryRecords>> {
        if !self.ledger.wait_for_catch_up().await {
            return None;
        }
        let mark = if name.is_beginning { '*' } else { ':' };
        let key = format!("{}{mark}{}", name.kind.about().name, name.repository);
        let generation = self.ledger.revision.count();
        // Concurrent requests share one parse, because a large record takes a hundred megabytes.
        let guard = loop {
            match self.by_name.get_value_or_guard_async(&key).await {
                Ok((known, _)) if known.generation >= generation => return Some(known),
                Ok(_) => {
                    drop(self.by_name.remove_if(&key, |(known, _)| known.generation < generation));
                }
                Err(guard) => break guard,
            }
        };
        let items = self.items(name)?;
        let is_short =
            items.iter().map(RepositoryItems::record_bytes).sum::<usize>() <= MAX_INLINE_BYTES;
        let parse_and_weigh = move || {
            let records = parse(&items, generation);
            let bytes = records.versions.iter().map(weight).sum::<usize>() as u64;
            (records, bytes.clamp(1, MAX_CACHED_BYTES / 2))
        };
        let (records, bytes) = if is_short {
            parse_and_weigh()
        } else {
            self.ledger.runtime.spawn_blocking(parse_and_weigh).await.ok()?
        };
        drop(guard.insert((records.clone(), bytes)));
        Some(records)
    }

    /// Parses a repository's ledger records on the calling thread, or returns `None` if it has none. Bypasses the in-memory cache, so that
    /// a scan of all repositories does not evict the records that clients use.
    pub(crate) fn read_uncached(&self, name: &ArtifactName) -> Option<Arc<RepositoryRecords>> {
        let generation = self.ledger.revision.count();
        Some(parse(&self.items(name)?, generation))
    }

    fn items(&self, name: &ArtifactName) -> Option<Vec<RepositoryItems>> {
        Some(RepositoryItems::load_all(&self.ledger.read(), name)).filter(|items| !items.is_empty())
    }
}

fn parse(items: &[RepositoryItems], generation: u64) -> Arc<RepositoryRecords> {
    let versions = items.iter().flat_map(RepositoryItems::records).collect();
    Arc::new(RepositoryRecords::new(generation, versions))
}

fn weight(StoredRecord { artifact, .. }: &StoredRecord) -> usize {
    let values = serde_json::to_vec(&artifact.referrers).map_or(0, |json| json.len());
    VERSION_BYTES
        + artifact.files.len() * FILE_BYTES
        + values * MEMORY_PER_JSON_BYTE
        + artifact.entry_bytes()
}
