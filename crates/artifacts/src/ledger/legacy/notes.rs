//! [`LegacyCacheKeeps`]: the keeps that an earlier release has left in a cache.
use std::sync::Arc;

use serde::Deserialize;
use straightway_cache::{Keep, KeepStem};
use straightway_proxy::keep::{KEPT_ELSEWHERE_MARKER, KeySecret};

use super::record::LegacyKeepRecord;
use crate::placement::StemClaim;

#[derive(Debug, Default)]
pub(in crate::ledger) struct LegacyCacheKeeps {
    /// The keep (eviction exemption) records, as `(record, digest)` pairs. If a record was copied from a cluster, `digest` is the digest of
    /// the cluster's original record.
    pub(super) records: Vec<(Arc<LegacyKeepRecord>, Option<[u8; 32]>)>,
    /// The ID of the cluster that the records were copied from, if known.
    pub(super) cluster_id: Option<String>,
    names: Vec<String>,
    stems: Vec<KeepStem>,
    secrets: Vec<KeySecret>,
}

/// The JSON payload that an earlier release stored in the `note` field of a cache keep.
#[derive(Deserialize)]
struct KeepNote {
    record: LegacyKeepRecord,
    source: Option<RecordCopy>,
    cluster: Option<String>,
    #[serde(default)]
    secrets: Vec<KeySecret>,
}

#[derive(Deserialize)]
struct RecordCopy {
    digest: [u8; 32],
}

impl LegacyCacheKeeps {
    /// Adds `keep` if it contains a record in the legacy (pre-ledger) format. Otherwise does nothing.
    pub(in crate::ledger) fn add(&mut self, keep: &Keep) {
        let Ok(KeepNote { record, source, cluster, secrets }) = serde_json::from_slice(&keep.note)
        else {
            return;
        };
        self.names.push(keep.name.clone());
        self.stems.extend(keep.stems.iter().cloned());
        if secrets.len() > self.secrets.len() {
            self.secrets = secrets;
        }
        self.cluster_id = self.cluster_id.take().or(cluster);
        // Skip empty shelves (lists of artifact records). A member whose release predates shelves stored them without their content.
        if !record.is_shelf() || !record.artifacts.is_empty() {
            self.records.push((Arc::new(record), source.map(|source| source.digest)));
        }
    }

    pub(in crate::ledger) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Whether all keeps were copied from a cluster.
    pub(in crate::ledger) fn is_from_cluster(&self) -> bool {
        self.records.iter().all(|(_, digest)| digest.is_some())
    }

    pub(in crate::ledger) fn records(&self) -> impl Iterator<Item = &LegacyKeepRecord> {
        self.records.iter().map(|(record, _)| &**record)
    }

    /// Returns the names of the legacy keeps found in the cache.
    pub(in crate::ledger) fn names(&self) -> &[String] {
        &self.names
    }

    pub(in crate::ledger) fn secrets(&self) -> &[KeySecret] {
        &self.secrets
    }

    pub(in crate::ledger) fn claims(&self) -> impl Iterator<Item = (&str, StemClaim)> {
        self.stems.iter().map(|KeepStem { stem, bytes }| {
            match stem.strip_prefix(KEPT_ELSEWHERE_MARKER) {
                Some(stem) => (stem, StemClaim::Elsewhere),
                None => (&**stem, StemClaim::Here(*bytes)),
            }
        })
    }
}
