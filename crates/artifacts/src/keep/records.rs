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
/// Estimates of the memory for a version, for each of its files, and for each byte of JSON that it holds as values.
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

    /// The records of a repository, for a client. `None`: it has none, or this member lacks changes.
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

    /// As [`Self::get`], on a thread that may block. A run over all repositories does not displace those of clients.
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
