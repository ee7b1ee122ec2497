//! [`RecentRecords`]: the parsed records of the repositories that were asked for last.
use std::sync::Arc;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use straightway_mirrors::ArtifactName;
use straightway_mirrors::record::StoredRecord;
use straightway_proxy::RepositoryRecords;

use super::views::RepositoryItems;
use crate::ledger::SiteLedger;

/// Bytes of memory for all parsed records together.
const RECENT_BYTES: u64 = 64 << 20;
/// Estimated memory use of one parsed version. The next two constants add the cost per file and per byte of embedded JSON.
const VERSION_BYTES: usize = 1024;
const FILE_BYTES: usize = 400;
const VALUE_BYTES: usize = 10;

#[derive(Debug)]
pub(crate) struct RecentRecords {
    ledger: Arc<SiteLedger>,
    by_name: Cache<String, (Arc<RepositoryRecords>, u64), ByBytes>,
}

#[derive(Clone)]
struct ByBytes;

impl<K, V> Weighter<K, (V, u64)> for ByBytes {
    fn weight(&self, _name: &K, (_, bytes): &(V, u64)) -> u64 {
        *bytes
    }
}

impl RecentRecords {
    pub(super) fn new(ledger: Arc<SiteLedger>) -> Self {
        // So few items make one shard, which a single large repository may fill.
        Self { ledger, by_name: Cache::with_weighter(32, RECENT_BYTES, ByBytes) }
    }

    /// Returns a repository's parsed records, and caches them for later client requests. Returns `None` if the repository has no records,
    /// or this member's ledger is out of date.
    pub(crate) async fn get(&self, name: &ArtifactName) -> Option<Arc<RepositoryRecords>> {
        if !self.ledger.await_changes().await {
            return None;
        }
        let key = format!("{}:{}", name.kind.about().name, name.repository);
        let generation = self.ledger.copy.revision.count();
        if let Some((known, _)) =
            self.by_name.get(&key).filter(|(known, _)| known.generation == generation)
        {
            return Some(known);
        }
        let items = self.items(name)?;
        let parsing = self.ledger.runtime.spawn_blocking(move || {
            let records = parse(&items, generation);
            let bytes = records.versions.iter().map(weight).sum::<usize>() as u64;
            (records, bytes.clamp(1, RECENT_BYTES / 2))
        });
        let (records, bytes) = parsing.await.ok()?;
        self.by_name.insert(key, (records.clone(), bytes));
        Some(records)
    }

    /// Like [`Self::get`], but blocks and bypasses the in-memory cache, so that a scan of all repositories does not evict the records that
    /// clients use.
    pub(crate) fn read(&self, name: &ArtifactName) -> Option<Arc<RepositoryRecords>> {
        let generation = self.ledger.copy.revision.count();
        Some(parse(&self.items(name)?, generation))
    }

    fn items(&self, name: &ArtifactName) -> Option<Vec<RepositoryItems>> {
        Some(RepositoryItems::all(&self.ledger.copy.read(), name)).filter(|items| !items.is_empty())
    }
}

fn parse(items: &[RepositoryItems], generation: u64) -> Arc<RepositoryRecords> {
    Arc::new(RepositoryRecords {
        generation,
        versions: items.iter().flat_map(RepositoryItems::records).collect(),
    })
}

fn weight(StoredRecord { artifact, .. }: &StoredRecord) -> usize {
    let values = serde_json::to_vec(&artifact.referrers).map_or(0, |json| json.len());
    VERSION_BYTES
        + artifact.files.len() * FILE_BYTES
        + values * VALUE_BYTES
        + artifact.entry_bytes()
}
