//! [`KeepTable`]: the keeps of this node. Each is a keep of the cache, whose note is its record.
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use straightway_cache::{CacheError, Keep, KeepStem};
use straightway_proxy::ResponseStore;
use straightway_proxy::clock::now_ms;
use straightway_proxy::keep::KeySecret;
use tokio::sync::watch;

use super::claims::MemberClaims;
use super::messages::KeepError;
use super::placement::SMALL_BYTES;
use super::record::KeepRecord;
use super::storage::KeepStorage;
use crate::cluster::{ClusterLink, KeeperChoice};

/// The arrangement of a single disk. With any other one, a start charges each disk anew.
const ONE_DISK: u64 = 1;

/// The records by their names.
#[derive(Debug)]
pub(super) struct KeepTable {
    pub(super) storage: KeepStorage,
    pub(super) cluster: Option<Arc<dyn ClusterLink>>,
    held: RwLock<BTreeMap<String, HeldKeep>>,
    /// Only in a cluster.
    pub(super) claims: RwLock<MemberClaims>,
    /// Notified after each change.
    pub(super) changed: watch::Sender<()>,
    /// Whether a shelf has had an own model since the start.
    pub(super) has_own_models: AtomicBool,
}

/// A record on this node.
#[derive(Debug, Clone)]
pub(super) struct HeldKeep {
    pub(super) record: Arc<KeepRecord>,
    /// `None`: it was made outside a cluster.
    pub(super) source: Option<RecordCopy>,
    /// A hash of its stems in the cache, and of the disks that share them. `None`: the cache has refused some.
    stems: Option<u64>,
    /// No other version of any record has it.
    pub(super) serial: u64,
    /// As [`KeepRecord::own_roots`]. They stay in memory, so the names stay closed while the shelf cannot be read.
    pub(super) own_roots: BTreeSet<String>,
}

/// The note of a keep in the cache, in JSON.
#[derive(Serialize, Deserialize)]
pub(super) struct KeepNote<R> {
    pub(super) record: R,
    source: Option<RecordCopy>,
    /// The cluster that has the source. Another one knows nothing of the keep, which must not pass for its removal.
    cluster: Option<String>,
    /// Those of its keys. They stay with the cache if it leaves its cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    secrets: Vec<KeySecret>,
}

impl KeepNote<KeepRecord> {
    pub(super) fn of(keep: &Keep) -> Option<Self> {
        serde_json::from_slice(&keep.note).ok()
    }
}

/// The object of the cluster that a record was read from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecordCopy {
    /// The key of this member's copy, which is kept too.
    pub(super) key: String,
    pub(super) bytes: u64,
    pub(super) digest: [u8; 32],
}

impl KeepTable {
    /// Reads the records in the cache.
    pub(super) async fn load(storage: KeepStorage, cluster: Option<Arc<dyn ClusterLink>>) -> Self {
        let (mut held, mut claims) = (BTreeMap::new(), MemberClaims::default());
        for name in storage.disks.keep_names() {
            let Ok(Some(keep)) = storage.disks.read_keep(&name).await else { continue };
            if let Some(mut note) = KeepNote::of(&keep) {
                let own_roots = note.record.own_roots();
                // A member of a version without shelves has dropped their content. The cluster still has it.
                if note.record.is_shelf() && std::mem::take(&mut note.record.artifacts).is_empty() {
                    drop(storage.release(&name).await);
                    continue;
                }
                let own = id_of(cluster.as_deref());
                let is_foreign = own.is_some() && note.cluster.is_some() && note.cluster != own;
                // No hash fits a note that lacks its cluster, so it is written again.
                let disks = if own.is_some() && note.cluster != own { 0 } else { ONE_DISK };
                let (record, source) = (Arc::new(note.record), note.source.filter(|_| !is_foreign));
                let stems = Some(hash(&keep.stems, (disks, note.secrets.len())));
                storage.responses.add_secrets(note.secrets).await;
                if cluster.is_some() {
                    claims.restore(&keep.stems);
                }
                held.insert(
                    name,
                    HeldKeep { record, source, stems, serial: next_serial(), own_roots },
                );
            }
        }
        let (claims, changed) = (RwLock::new(claims), watch::Sender::default());
        let has_own_models = AtomicBool::new(held.values().any(|it| !it.own_roots.is_empty()));
        Self { storage, cluster, held: RwLock::new(held), claims, changed, has_own_models }
    }

    /// The keeps that have not ended, by name.
    pub(super) fn all(&self) -> Vec<HeldKeep> {
        let (now_ms, mut held) = (now_ms(), self.held.write());
        held.retain(|_, own| own.record.until_ms > now_ms);
        held.values().cloned().collect()
    }

    /// Returns once there is a keep.
    pub(super) async fn any(&self) {
        let mut changed = self.changed.subscribe();
        while self.held.read().is_empty() {
            drop(changed.changed().await);
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<HeldKeep> {
        self.held.read().get(name).filter(|own| own.record.until_ms > now_ms()).cloned()
    }

    /// What follows `prefix` in the first names that have it.
    pub(super) fn names_after(&self, prefix: &str, at_most: usize) -> Vec<String> {
        let held = self.held.read();
        let names = held.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        names
            .map_while(|(name, _)| Some(name.strip_prefix(prefix)?.to_owned()))
            .take(at_most)
            .collect()
    }

    /// A record with the content of its shelf. That may be newer than `held`, unless the table cannot change meanwhile.
    pub(super) async fn whole(&self, held: &HeldKeep) -> Result<Arc<KeepRecord>, KeepError> {
        if !held.record.is_shelf() || !held.record.artifacts.is_empty() {
            return Ok(held.record.clone());
        }
        let KeepStorage { disks, watch, timeout, .. } = &self.storage;
        let keep = watch.limit(*timeout, || disks.read_keep(&held.record.name)).await?;
        let note = tokio::task::spawn_blocking(move || KeepNote::of(&keep?)).await.ok().flatten();
        Ok(Arc::new(
            note.ok_or(KeepError::Busy(
                "the records of a repository have just changed; try again",
            ))?
            .record,
        ))
    }

    /// The member that reports the loss of the responses under a stem, and fetches them again. `None`: this node.
    pub(super) fn owner(&self, stem: &str) -> Option<u64> {
        Some(self.cluster.as_ref()?.keeper(stem, KeeperChoice::LastingFirst)?.id)
    }

    /// Puts a record in force, in place of the one of its name. A member holds it even if its cache refuses, and then protects the
    /// stems that it has protected before.
    pub(super) async fn put(
        &self,
        record: Arc<KeepRecord>,
        source: Option<RecordCopy>,
    ) -> Result<(), CacheError> {
        let own_roots = record.own_roots();
        self.has_own_models.fetch_or(!own_roots.is_empty(), Ordering::Release);
        let mut held = HeldKeep { record, source, stems: None, serial: next_serial(), own_roots };
        let (name, until_ms) = (held.record.name.clone(), held.record.until_ms);
        let cluster = id_of(self.cluster.as_deref());
        let (disks, secrets) = (self.surroundings(), self.storage.responses.shared_secrets());
        let note =
            KeepNote { record: &*held.record, source: held.source.clone(), cluster, secrets };
        let (note, stems) = (serde_json::to_vec(&note).unwrap_or_default(), self.stems_of(&held));
        let mut keep = Keep { name: name.clone(), until_ms, stems, note: note.into() };

        // The placement decides what a member is given, and it may exceed its limit while files move.
        let is_voter = self.cluster.as_ref().is_some_and(|own| own.is_lasting(own.id()))
            && !held.record.is_shelf();
        let result = if !is_voter && self.asks_for_more(&held.record, &keep.stems) {
            self.storage.keep(keep.clone()).await
        } else {
            self.storage.amend(keep.clone()).await
        };
        match &result {
            Ok(()) => held.stems = Some(hash(&keep.stems, disks)),
            Err(_) if self.cluster.is_none() => return result,
            Err(_) => {
                let responses = &self.storage.responses;
                keep.stems.retain(|own| own.bytes <= SMALL_BYTES || responses.is_kept(&own.stem));
                if let Err(error) = self.storage.keep(keep).await {
                    tracing::debug!(name, %error, "the record of a keep is only in memory");
                }
            }
        }
        if result.is_ok() && held.record.is_shelf() {
            let (name, pointers) = (name.clone(), held.record.pointers.clone());
            held.record =
                Arc::new(KeepRecord { name, until_ms, pointers, ..KeepRecord::default() });
        }
        self.held.write().insert(name, held);
        self.changed.send_replace(());
        result
    }

    pub(super) async fn remove(&self, name: &str) -> Result<(), CacheError> {
        self.storage.release(name).await?;
        self.held.write().remove(name);
        self.changed.send_replace(());
        Ok(())
    }

    /// Whether the cache has exactly the stems of a keep that this node owns now.
    pub(super) fn is_placed(&self, held: &HeldKeep) -> bool {
        held.stems == Some(hash(&self.stems_of(held), self.surroundings()))
    }

    /// The arrangement of the disks and the number of secrets. After a change of either, each keep is written again.
    fn surroundings(&self) -> (u64, usize) {
        (self.storage.disks.arrangement(), self.storage.responses.shared_secrets().len())
    }

    /// Whether a record needs space that the cache has not granted to the one that it replaces.
    fn asks_for_more(&self, record: &KeepRecord, stems: &[KeepStem]) -> bool {
        let is_new = |own: &KeepStem| {
            ResponseStore::is_response_key(&own.stem)
                && !self.storage.responses.is_kept_anywhere(&own.stem)
        };
        let granted = self.get(&record.name).filter(|held| !held.is_refused());
        granted.is_none_or(|held| held.record.summary().bytes < record.summary().bytes)
            || stems.iter().any(is_new)
    }

    fn stems_of(&self, held: &HeldKeep) -> Vec<KeepStem> {
        let claims = self.claims.read();
        let of_paths = held.record.stems().map(|own| match &self.cluster {
            Some(cluster) => claims.claim(own, cluster.id()),
            None => KeepStem { stem: own.0.to_owned(), bytes: own.1 },
        });
        let source =
            held.source.iter().map(|own| KeepStem { stem: own.key.clone(), bytes: own.bytes });
        of_paths.chain(source).collect()
    }
}

impl HeldKeep {
    /// Whether the cache has refused some of its stems.
    pub(super) fn is_refused(&self) -> bool {
        self.stems.is_none()
    }
}

fn next_serial() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn id_of(cluster: Option<&dyn ClusterLink>) -> Option<String> {
    cluster?.cluster_id()
}

fn hash(stems: &[KeepStem], disks: (u64, usize)) -> u64 {
    let stems: Vec<_> = stems.iter().map(|own| (&own.stem, own.bytes)).collect();
    BuildHasherDefault::<DefaultHasher>::default().hash_one((stems, disks))
}
