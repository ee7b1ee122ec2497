//! [`AgreedKeeps`]: the one way by which a record changes.
//!
//! In a cluster, each record is in the log, and the table of each member follows that. So the log orders all changes, and a member that
//! returns or joins learns the present keeps and no others.
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sha2::{Digest as _, Sha256};
use straightway_cache::{CacheError, Keep};
use straightway_proxy::clock::now_ms;
use tokio::sync::Mutex;

use super::messages::KeepError;
use super::record::{KeepRecord, SHELF_PREFIX};
use super::spared::SparedResponses;
use super::table::{KeepTable, RecordCopy};
use crate::cluster::{ClusterLink, NewLogRecord, RecordEntry};

/// How often a change is repeated because another member has changed the same record meanwhile.
const ATTEMPTS: usize = 8;

/// The table, and the order of its changes.
#[derive(Debug)]
pub(super) struct AgreedKeeps {
    pub(super) table: KeepTable,
    /// Held while the table changes. It is never held during a change of the cluster.
    turn: Mutex<()>,
    /// Whether the table of a member has yet to follow its log, or has failed to.
    pub(super) is_behind: AtomicBool,
}

impl AgreedKeeps {
    pub(super) fn new(table: KeepTable) -> Self {
        let is_behind = AtomicBool::new(table.cluster.is_some());
        Self { table, turn: Mutex::default(), is_behind }
    }

    /// Replaces the record of a name by what `edit` makes of it, durably. Returns the earlier one. The tables of members have the change
    /// after [`Self::follow`].
    pub(super) async fn change(
        &self,
        name: &str,
        edit: impl Fn(Option<&KeepRecord>) -> Option<KeepRecord>,
    ) -> Result<Option<Arc<KeepRecord>>, KeepError> {
        let Some(cluster) = self.table.cluster.as_deref() else {
            let _turn = self.turn.lock().await;
            let earlier = match self.table.get(name) {
                Some(held) => match self.table.whole(&held).await {
                    // A damaged shelf must not prevent the import that replaces it.
                    Err(KeepError::Busy(_) | KeepError::Cache(CacheError::Corrupt { .. })) => None,
                    read => Some(read?),
                },
                None => None,
            };
            match edit(earlier.as_deref()) {
                Some(record) if record.is_shelf() && Some(&record) == earlier.as_deref() => {}
                Some(record) => self.table.put(Arc::new(record), None).await?,
                None => self.table.remove(name).await?,
            }
            return Ok(earlier);
        };
        for _ in 0..ATTEMPTS {
            let entry = cluster.current_record(name).await?.filter(|entry| entry.is_live(now_ms()));
            let earlier = match &entry {
                Some(entry) => Some(self.read(cluster, entry).await?),
                None => None,
            };
            let edited = edit(earlier.as_deref());
            let expected = entry.map(|entry| entry.index);
            let is_done = edited.as_ref() == earlier.as_deref()
                || cluster.write_record(name, expected, edited.as_ref().map(encode)).await?;
            if is_done {
                return Ok(earlier);
            }
        }
        Err(KeepError::Busy("other members keep changing the same keep; try again"))
    }

    /// Brings a member's table to the state of its log, which must be current. Returns the first failure, after it has tried all
    /// records.
    pub(super) async fn follow(&self) -> Result<(), KeepError> {
        let Some(cluster) = self.table.cluster.as_deref() else { return Ok(()) };
        let _turn = self.turn.lock().await;
        let mut entries = records_in(cluster);
        // Asked after the list is made, because the table must not pass a snapshot before the responses are judged by it.
        while let Some(seen) = self.table.storage.responses.doubt() {
            // The doubt begins before the snapshot is installed. Reading any name waits until this member has applied the log.
            cluster.current_record("").await?;
            entries = records_in(cluster);
            let mut present = Vec::new();
            for entry in entries.iter().filter(|entry| !entry.name.starts_with(SHELF_PREFIX)) {
                match self.read(cluster, entry).await {
                    Ok(record) => present.push(record),
                    // This member has kept nothing by it.
                    Err(_) if self.table.get(&entry.name).is_none() => {}
                    Err(error) => return Err(error),
                }
            }
            self.sort_out(&present).await?;
            self.table.storage.responses.end_doubt(seen).await;
        }
        let names: HashSet<_> = entries.iter().map(|entry| &*entry.name).collect();
        let mut result = Ok(());
        for held in self.table.all() {
            if held.source.is_some() && !names.contains(&*held.record.name) {
                result = result.and(self.table.remove(&held.record.name).await.map_err(Into::into));
            }
        }
        for entry in &entries {
            result = result.and(self.follow_entry(cluster, entry).await);
        }
        self.is_behind.store(result.is_err(), Ordering::Release);
        result
    }

    /// Drops the responses that may have been purged, judged by the cluster's `present` records.
    pub(super) async fn sort_out(&self, present: &[Arc<KeepRecord>]) -> Result<(), CacheError> {
        let all = self.table.all();
        let earlier: Vec<_> = all.iter().map(|held| held.record.clone()).collect();
        let mut spared = SparedResponses::between(&earlier, present);
        for held in all.iter().filter(|held| held.source.is_none() || self.table.cluster.is_none())
        {
            spared.add_whole(&held.record);
        }
        self.table.storage.responses.sort_out(spared.into_test()).await
    }

    async fn follow_entry(
        &self,
        cluster: &dyn ClusterLink,
        entry: &RecordEntry,
    ) -> Result<(), KeepError> {
        let source = source_of(entry);
        let held = self.table.get(&entry.name);
        let Some(held) = held.filter(|held| held.source.as_ref() == Some(&source)) else {
            let record = fetch(cluster, entry).await?;
            return Ok(self.table.put(record, Some(source)).await?);
        };
        if self.table.storage.disks.may_hold(&source.key) {
            return Ok(());
        }
        // The copy was lost with a disk, and may have been the only one.
        let body = serde_json::to_vec(&*self.table.whole(&held).await?).unwrap_or_default();
        if Sha256::digest(&body)[..] == source.digest {
            Ok(cluster.restore_record(entry, &body).await?)
        } else {
            fetch(cluster, entry).await.map(drop)
        }
    }

    /// Gives the cache the stems that this node owns now, and returns its refusals with the names of their keeps.
    pub(super) async fn place(&self) -> Vec<(String, CacheError)> {
        let (_turn, mut refusals) = (self.turn.lock().await, Vec::new());
        for held in self.table.all().into_iter().filter(|held| !self.table.is_placed(held)) {
            let name = held.record.name.clone();
            let Ok(record) = self.table.whole(&held).await else { continue };
            refusals.extend(self.table.put(record, held.source).await.err().map(|it| (name, it)));
        }
        refusals
    }

    /// Gives the cluster the keeps that this node has made before it became a member.
    pub(super) async fn share_own(&self) -> Result<(), KeepError> {
        for held in self.table.all().into_iter().filter(|held| held.source.is_none()) {
            let record = self.table.whole(&held).await?;
            let own = || KeepRecord::clone(&record);
            self.change(&held.record.name, |agreed| Some(own().added_to(agreed))).await?;
        }
        Ok(())
    }

    /// The record of an entry, from the table if that has this version.
    pub(super) async fn read(
        &self,
        cluster: &dyn ClusterLink,
        entry: &RecordEntry,
    ) -> Result<Arc<KeepRecord>, KeepError> {
        let held = self.table.get(&entry.name).filter(|held| held.source == Some(source_of(entry)));
        if let Some(held) = held
            && let Ok(record) = self.table.whole(&held).await
        {
            return Ok(record);
        }
        fetch(cluster, entry).await
    }
}

fn encode(record: &KeepRecord) -> NewLogRecord {
    NewLogRecord {
        body: serde_json::to_vec(record).unwrap_or_default(),
        expires_ms: Some(record.until_ms).filter(|until_ms| *until_ms != Keep::FOREVER),
    }
}

async fn fetch(
    cluster: &dyn ClusterLink,
    entry: &RecordEntry,
) -> Result<Arc<KeepRecord>, KeepError> {
    let record = serde_json::from_slice(&cluster.read_record(entry).await?).map_err(|error| {
        KeepError::Invalid(format!(
            "the record of a keep cannot be read ({error}); upgrade this member"
        ))
    });
    record.map(Arc::new)
}

fn source_of(entry: &RecordEntry) -> RecordCopy {
    RecordCopy { key: entry.copy_key.clone(), bytes: entry.len, digest: entry.digest }
}

fn records_in(cluster: &dyn ClusterLink) -> Vec<RecordEntry> {
    let now_ms = now_ms();
    let mut entries = cluster.records();
    entries.retain(|entry| entry.is_live(now_ms));
    entries
}

/// The cache goes on with a change whose future is dropped, so the table must too.
pub(crate) async fn detached<T: Send + 'static>(
    change: impl Future<Output = Result<T, KeepError>> + Send + 'static,
) -> Result<T, KeepError> {
    tokio::spawn(change).await.map_err(|_| KeepError::Cache(CacheError::Closed))?
}
