//! [`AgreedKeeps`]: the one way by which a record changes.
//!
//! In a cluster, each record is an object under a key that no client can name, and the table of each member follows the catalogue. So
//! the log orders all changes, a member that returns or joins learns the present keeps and no others, and members of earlier versions
//! only see ordinary objects.
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sha2::{Digest as _, Sha256};
use straightway_buffer::Reason;
use straightway_cache::{CacheError, Keep};
use straightway_cluster::catalogue::{Condition, Entry};
use straightway_cluster::{Cluster, Consistency, ObjectInfo, PutOutcome};
use straightway_proxy::clock::now_ms;
use tokio::sync::Mutex;

use super::messages::KeepError;
use super::record::{KeepRecord, SHELF_PREFIX};
use super::spared::SparedResponses;
use super::table::{KeepTable, RecordCopy};

/// How the keys of the cluster's objects begin that are the records of keeps.
pub const KEEP_PREFIX: &str = "\u{1}keep:";
/// How often a change is repeated because another member has changed the same record meanwhile.
const ATTEMPTS: usize = 8;

/// The table, and the order of its changes.
#[derive(Debug)]
pub(super) struct AgreedKeeps {
    pub(super) table: KeepTable,
    /// Held while the table changes. It is never held during a change of the cluster.
    turn: Mutex<()>,
    /// Whether the table of a member has yet to follow its catalogue, or has failed to.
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
        let Some(cluster) = &self.table.cluster else {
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
        let key = format!("{KEEP_PREFIX}{name}");
        for _ in 0..ATTEMPTS {
            let entry = cluster.read(&key, Consistency::Linearizable).await?;
            let (earlier, condition) = match entry.filter(|entry| entry.live(now_ms())) {
                Some(entry) => {
                    (Some(self.read(cluster, &entry).await?), Condition::Version(entry.index))
                }
                None => (None, Condition::Absent),
            };
            let is_done = match edit(earlier.as_deref()) {
                record if record.as_ref() == earlier.as_deref() => true,
                Some(record) => self.publish(cluster, &record, condition).await?,
                None => cluster.remove(&key, condition).await?.is_some(),
            };
            if is_done {
                return Ok(earlier);
            }
        }
        Err(KeepError::Busy("other members keep changing the same keep; try again"))
    }

    /// Brings a member's table to the state of its catalogue, which must be current. Returns the first failure, after it has tried all
    /// records.
    pub(super) async fn follow(&self) -> Result<(), KeepError> {
        let Some(cluster) = &self.table.cluster else { return Ok(()) };
        let _turn = self.turn.lock().await;
        let mut entries = records_in(cluster);
        // Asked after the list is made, because the table must not pass a snapshot before the responses are judged by it.
        while let Some(seen) = self.table.storage.responses.doubt() {
            // The doubt begins before the snapshot is installed.
            cluster.read(KEEP_PREFIX, Consistency::Linearizable).await?;
            entries = records_in(cluster);
            let mut present = Vec::new();
            for entry in entries.iter().filter(|entry| !name_of(entry).starts_with(SHELF_PREFIX)) {
                match self.read(cluster, entry).await {
                    Ok(record) => present.push(record),
                    // This member has kept nothing by it.
                    Err(_) if self.table.get(name_of(entry)).is_none() => {}
                    Err(error) => return Err(error),
                }
            }
            self.sort_out(&present).await?;
            self.table.storage.responses.end_doubt(seen).await;
        }
        let names: HashSet<_> = entries.iter().map(|entry| name_of(entry)).collect();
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

    async fn follow_entry(&self, cluster: &Cluster, entry: &Arc<Entry>) -> Result<(), KeepError> {
        let source = self.source_of(entry);
        let held = self.table.get(name_of(entry));
        let Some(held) = held.filter(|held| held.source.as_ref() == Some(&source)) else {
            let record = self.copy_and_read(cluster, entry).await?;
            return Ok(self.table.put(record, Some(source)).await?);
        };
        if self.table.storage.disks.may_hold(&source.key) {
            return Ok(());
        }
        // The copy was lost with a disk, and may have been the only one.
        let body = serde_json::to_vec(&*self.table.whole(&held).await?).unwrap_or_default();
        if Sha256::digest(&body)[..] == source.digest {
            Ok(self.store_copy(&source.key, &body).await.map(drop)?)
        } else {
            self.copy_and_read(cluster, entry).await.map(drop)
        }
    }

    fn source_of(&self, entry: &Entry) -> RecordCopy {
        RecordCopy {
            key: self.table.access.key_of(entry.object),
            bytes: entry.len,
            digest: entry.digest,
        }
    }

    /// Returns the digest.
    async fn store_copy(&self, key: &str, body: &[u8]) -> Result<[u8; 32], CacheError> {
        let (len, digest) = (body.len() as u64, Sha256::digest(body).into());
        let mut writer = self.table.access.writer(key, len).await?;
        writer.write(body).await?;
        writer.finish(Some(digest)).await.map(|_| digest)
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

    /// `false`: the condition does not hold.
    async fn publish(
        &self,
        cluster: &Cluster,
        record: &KeepRecord,
        condition: Condition,
    ) -> Result<bool, KeepError> {
        let body = serde_json::to_vec(record).unwrap_or_default();
        let (object, len) = (cluster.new_object(), Some(body.len() as u64));
        let digest = Some(self.store_copy(&self.table.access.key_of(object.id()), &body).await?);
        let info = ObjectInfo {
            key: format!("{KEEP_PREFIX}{}", record.name),
            len,
            digest,
            expires_ms: if record.until_ms == Keep::FOREVER { 0 } else { record.until_ms },
            last_modified_ms: now_ms(),
            ..ObjectInfo::default()
        };
        Ok(!matches!(cluster.put(object.id(), info, condition).await?, PutOutcome::Failed))
    }

    pub(super) async fn read(
        &self,
        cluster: &Cluster,
        entry: &Arc<Entry>,
    ) -> Result<Arc<KeepRecord>, KeepError> {
        match self.table.get(name_of(entry)) {
            Some(held) if held.source == Some(self.source_of(entry)) => {
                match self.table.whole(&held).await {
                    Err(_) => self.copy_and_read(cluster, entry).await,
                    found => found,
                }
            }
            _ => self.copy_and_read(cluster, entry).await,
        }
    }

    /// Each member becomes a holder, so the record lasts as long as any cache does.
    async fn copy_and_read(
        &self,
        cluster: &Cluster,
        entry: &Arc<Entry>,
    ) -> Result<Arc<KeepRecord>, KeepError> {
        let mut copy = self.table.access.open_copy(entry).await?;
        if copy.is_none() {
            if entry.holders.contains(&cluster.id()) {
                cluster.lost(entry.object);
            }
            cluster.bring(entry).await?;
            copy = self.table.access.open_copy(entry).await?;
        }
        let copy =
            copy.ok_or(KeepError::Busy("no member has sent the record of a keep; try again"))?;
        let mut body = Vec::new();
        while (body.len() as u64) < copy.len() {
            let from = body.len() as u64;
            body.extend(
                copy.read(from..copy.len().min(from + (1 << 20)), Reason::SmallRead).await?,
            );
        }
        let record = serde_json::from_slice(&body).map_err(|error| {
            KeepError::Invalid(format!(
                "the record of a keep cannot be read ({error}); upgrade this member"
            ))
        });
        record.map(Arc::new)
    }
}

fn records_in(cluster: &Cluster) -> Vec<Arc<Entry>> {
    let (mut entries, now_ms) = (cluster.catalogue().list(KEEP_PREFIX, None, usize::MAX), now_ms());
    entries.retain(|entry| entry.live(now_ms));
    entries
}

fn name_of(entry: &Entry) -> &str {
    entry.key.strip_prefix(KEEP_PREFIX).unwrap_or_default()
}

/// The cache goes on with a change whose future is dropped, so the table must too.
pub(crate) async fn detached<T: Send + 'static>(
    change: impl Future<Output = Result<T, KeepError>> + Send + 'static,
) -> Result<T, KeepError> {
    tokio::spawn(change).await.map_err(|_| KeepError::Cache(CacheError::Closed))?
}
