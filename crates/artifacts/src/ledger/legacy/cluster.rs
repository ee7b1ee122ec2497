//! [`LegacyRecords`]: the keeps in the log of a cluster that has members of an earlier release.
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use straightway_cache::{Keep, Purge};
use straightway_proxy::clock::now_ms;

use super::notes::LegacyCacheKeeps;
use super::record::{LegacyKeepRecord, PurgedStems};
use crate::cluster::{ClusterLink, LegacyRecordContent, LegacyRecordEntry};
use crate::error::KeepError;

/// Maximum number of attempts at a purge when other members modify the same records concurrently.
const MAX_PURGE_ATTEMPTS: usize = 8;
/// How long a purge waits for the cluster to have a quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
/// Concurrency limit for removing records.
const MAX_CONCURRENT_REMOVALS: usize = 32;

#[derive(Debug, Default)]
pub(in crate::ledger) struct LegacyRecords {
    /// A cache of parsed keep records, keyed by the digest of their serialized form.
    by_digest: HashMap<[u8; 32], Arc<LegacyKeepRecord>>,
    /// The digests of the records from which the provisional ledger was built, ordered by record name.
    applied_digests: Vec<[u8; 32]>,
    /// The ID of the cluster from which the local cache got its old-format keeps (eviction exemptions), if known.
    cluster_id: Option<String>,
}

impl LegacyRecords {
    /// Initializes the keep records (eviction exemptions) from their copies in the local cache. This avoids fetching the records from the
    /// cluster, which may have lost their contents.
    pub(in crate::ledger) fn new(notes: LegacyCacheKeeps) -> Self {
        if !notes.is_from_cluster() {
            return Self::default();
        }
        let records: Vec<_> = notes
            .records
            .into_iter()
            .filter_map(|(record, digest)| Some((digest?, record)))
            .collect();
        Self {
            applied_digests: records.iter().map(|(digest, _)| *digest).collect(),
            by_digest: records.into_iter().collect(),
            cluster_id: notes.cluster_id,
        }
    }

    /// Whether the old-format keeps (eviction exemptions) in the local cache came from a cluster other than `cluster_id`. Such keeps were
    /// never in this cluster's Raft log, so they must not be treated as deleted when the log lacks them.
    pub(in crate::ledger) fn is_from_other_cluster(&self, cluster_id: Option<&str>) -> bool {
        self.cluster_id
            .as_deref()
            .zip(cluster_id)
            .is_some_and(|(stored_id, current_id)| stored_id != current_id)
    }

    pub(in crate::ledger) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(in crate::ledger) fn is_empty(&self) -> bool {
        self.applied_digests.is_empty()
    }

    /// Reloads the keep records from the applied Raft log. Returns whether they have changed since the last call.
    pub(in crate::ledger) async fn reload(
        &mut self,
        cluster: &dyn ClusterLink,
    ) -> Result<bool, KeepError> {
        let digests: Vec<_> =
            self.read_all(cluster).await?.iter().map(|(entry, _)| entry.digest).collect();
        Ok(std::mem::replace(&mut self.applied_digests, digests) != self.applied_digests)
    }

    /// Returns the records that the last call to [`Self::reload`] loaded.
    pub(in crate::ledger) fn records(&self) -> Vec<Arc<LegacyKeepRecord>> {
        self.applied_digests
            .iter()
            .filter_map(|digest| self.by_digest.get(digest).cloned())
            .collect()
    }

    /// Removes purged paths from the cluster's records of kept files, in the earlier release's format. Retries if another member changes a
    /// record meanwhile.
    pub(in crate::ledger) async fn purge(
        &mut self,
        cluster: &dyn ClusterLink,
        purges: &[Purge],
    ) -> Result<(), KeepError> {
        let mut purged_stems = PurgedStems::default();
        for purge in purges {
            purged_stems.add(purge);
        }
        for _ in 0..MAX_PURGE_ATTEMPTS {
            let mut is_done = cluster.may_serve() || cluster.ready(QUORUM_TIMEOUT).await;
            for (entry, record) in self.read_all(cluster).await? {
                let updated_record =
                    record.is_touched_by(&purged_stems).then(|| record.without(&purged_stems));
                if let Some(updated_record) = updated_record
                    .filter(|updated_record| updated_record.as_ref() != Some(&*record))
                {
                    is_done &= cluster
                        .write_record(&entry.name, entry.index, updated_record.as_ref().map(encode))
                        .await?;
                }
            }
            if is_done {
                return Ok(());
            }
        }
        Err(KeepError::Busy("other members keep changing the same keep; try again"))
    }

    async fn read_all(
        &mut self,
        cluster: &dyn ClusterLink,
    ) -> Result<Vec<(LegacyRecordEntry, Arc<LegacyKeepRecord>)>, KeepError> {
        let now_ms = now_ms();
        let mut records = Vec::new();
        for entry in cluster.records().into_iter().filter(|entry| entry.is_live(now_ms)) {
            let record = match self.by_digest.get(&entry.digest) {
                Some(record) => record.clone(),
                None => Arc::new(decode(&cluster.read_record(&entry).await?)?),
            };
            self.by_digest.insert(entry.digest, record.clone());
            records.push((entry, record));
        }
        if self.by_digest.len() > 2 * records.len() + self.applied_digests.len() {
            self.by_digest =
                records.iter().map(|(entry, record)| (entry.digest, record.clone())).collect();
        }
        Ok(records)
    }
}

pub(in crate::ledger) async fn remove_all(cluster: &dyn ClusterLink) -> Result<(), KeepError> {
    for batch in cluster.records().chunks(MAX_CONCURRENT_REMOVALS) {
        let removals: Vec<_> = batch
            .iter()
            .map(|entry| cluster.write_record(&entry.name, entry.index, None))
            .collect();
        try_join_all(removals).await?;
    }
    Ok(())
}

fn decode(body: &[u8]) -> Result<LegacyKeepRecord, KeepError> {
    serde_json::from_slice(body).map_err(|error| {
        KeepError::Invalid(format!("the record of a keep cannot be read: {error}"))
    })
}

fn encode(record: &LegacyKeepRecord) -> LegacyRecordContent {
    LegacyRecordContent {
        body: serde_json::to_vec(record).unwrap_or_default(),
        expires_ms: Some(record.until_ms).filter(|until_ms| *until_ms != Keep::FOREVER),
    }
}
