//! Copies a [`Replica`] between members, preserving its key and age. Needs no route, credentials or origin.
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use serde::{Deserialize, Serialize};
use straightway_cache::{CacheError, ReadBack};
use straightway_caching::{Policy, Stored};
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::attributes::{self, SliceLayout};
use super::replica::{Replica, split_variant_key, version_of};
use super::responses::{ResponseStore, store_options};
use super::stored_response::{SlicedBody, StoredResponse};
use super::timed::TimedWriter;
use super::variants::VariantList;
use super::verified::{ChecksumScope, is_slice_verified, stored_checksum};
use crate::checksums::SliceChecksum;

/// The disk timeout for copying a replica. It is long because no client is waiting.
const SLOW_DISK_TIMEOUT: Duration = Duration::from_mins(1);
/// Up to this length, an object is too short to be worth a task on another thread.
const MAX_INLINE_BYTES: u64 = 64 << 10;

/// Identifies one cache object to fetch from another member's replica: a slice, or the main entry with the response headers.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReplicaObjectId {
    key: String,
    version: u64,
    /// The slice index. `None` selects the main entry, which holds the response headers and, if the response is not sliced, the body.
    slice: Option<u64>,
}

/// The metadata that a member sends before the bytes of a [`ReplicaObjectId`].
#[derive(Debug, Serialize, Deserialize)]
pub struct ReplicaHeader {
    /// The Raft log index up to which the sender had applied purges when it opened the object. The receiver rejects the copy if it knows of
    /// a later purge.
    applied: u64,
    head: Vec<u8>,
    len: u64,
    /// The encoded [`VariantList`], if the response is a `Vary` variant.
    variants: Option<Vec<u8>>,
    /// The slice's stored checksum. `None` if the object is not a slice or has no checksum.
    sum: Option<u32>,
    /// Whether the object is a slice that has passed the body's digest check.
    is_right: bool,
}

/// The metadata and byte stream of a cache object that is copied between members. The stream ends early on a read error.
pub type ReplicaStream = (ReplicaHeader, BoxStream<'static, Bytes>);

/// Fetches the objects of a replica from other members.
pub trait ReplicaSource: Sync {
    /// Starts fetching `object` from `member`. Returns `None` if the member does not send it.
    fn pull(&self, member: u64, object: ReplicaObjectId) -> BoxFuture<'_, Option<ReplicaStream>>;
    /// The log index of the latest purge that this member has started to apply.
    fn last_purge(&self) -> u64;
    /// The runtime on which the bytes of a pull arrive.
    fn runtime(&self) -> Handle;
}

/// Why a replica was not completed.
#[derive(Debug, Error)]
pub enum ReplicaError {
    /// Some of the response could not be fetched from any member, or arrived corrupt.
    #[error("no member has sent all of it")]
    TransferFailed,
    /// The response may have been purged or replaced during the copy.
    #[error("it may have been purged or replaced meanwhile")]
    Outdated,
    /// This member cannot store the replica.
    #[error(transparent)]
    Cache(#[from] CacheError),
}

impl Replica {
    /// Identifies the cache object that holds slice `part`, or the whole body if the response is not sliced.
    pub fn object(&self, part: u64) -> ReplicaObjectId {
        ReplicaObjectId {
            key: self.key.clone(),
            version: self.version,
            slice: self.slices.is_some().then_some(part),
        }
    }

    /// Returns the length in bytes of slice `part`, or of the whole body if the response is not sliced.
    pub fn part_len(&self, part: u64) -> u64 {
        let Some(slices) = &self.slices else { return self.len };
        slices.len.min(self.len.saturating_sub(slices.len.saturating_mul(part)))
    }
}

impl ResponseStore {
    /// Opens a replica's object to send to another member. `applied_index` is this member's applied log index, read before the call.
    /// Returns `Ok(None)` if this member lacks the object in that version.
    pub async fn send_replica(
        &self,
        object: &ReplicaObjectId,
        applied_index: u64,
    ) -> Result<Option<ReplicaStream>, CacheError> {
        let store = self.uncounted();
        let Some(mut entry) = store.reopen(&object.key).await? else { return Ok(None) };
        if version_of(&entry) != Some(object.version) {
            return Ok(None);
        }
        // Apply soft purges to the headers before sending them, because a new member does not know the soft purges from before it joined.
        let stale_head = self.soft_purges.stale_copy_if_purged(&object.key, &entry.head, None);
        let head = stale_head.as_ref().unwrap_or(&entry.head).to_bytes();
        let mut header = ReplicaHeader {
            applied: applied_index,
            head,
            len: 0,
            variants: None,
            sum: None,
            is_right: false,
        };
        if let Some(index) = object.slice {
            let Some(body) = entry.sliced_body() else { return Ok(None) };
            let Some(slice) = store.try_open_slice(&body, index).await? else { return Ok(None) };
            entry.object = slice;
            header.sum = stored_checksum(&entry.object);
            header.is_right = is_slice_verified(&body, &entry.object);
        } else if let Some((key, ..)) = split_variant_key(&object.key) {
            let Some(list) = store.cache.open_expired(key).await? else { return Ok(None) };
            header.variants = Some(list.attributes().to_vec());
        }
        header.len = entry.object.len();
        Ok(Some((header, store.stream_body(StoredResponse { slices: None, ..entry }).boxed())))
    }

    /// Begins to read a replica's object from the disk itself. Returns `Ok(None)` if this member lacks the object in that version. Blocks.
    pub fn read_back_replica(
        &self,
        object: &ReplicaObjectId,
    ) -> Result<Option<ReadBack>, CacheError> {
        let disks = self.cache.untimed();
        let read_back = |key: &str| disks.disk_of(key).read_back(key);
        // Choose the copy before its version is checked, so that reading fails if it is replaced in between.
        let unsliced = read_back(&object.key);
        let entry = disks.disk_of(&object.key).try_inspect(&object.key)?;
        let entry = entry
            .and_then(StoredResponse::from_object)
            .filter(|entry| version_of(entry) == Some(object.version));
        Ok(entry.and_then(|entry| match object.slice {
            Some(index) => read_back(&entry.sliced_body()?.slice_key(index)),
            None => unsliced,
        }))
    }

    /// Copies the slices with the indices in `parts` from other members, and then stores the response headers. `sources` holds
    /// `(member ID, replica)` pairs, which must all have the same version. `local_replica` is this member's current replica, which is
    /// served until the copy completes.
    ///
    /// # Cancel safety
    /// A later call reuses the slices already copied.
    pub async fn copy_replica(
        &self,
        members: &dyn ReplicaSource,
        sources: &[(u64, &Replica)],
        local_replica: Option<&Replica>,
        parts: &[u64],
    ) -> Result<(), ReplicaError> {
        let copy = ReplicaCopier { store: self.uncounted(), members, sources, local_replica };
        let (_, source_replica) = *sources.first().ok_or(ReplicaError::TransferFailed)?;
        let Some(slices) = &source_replica.slices else { return copy.store_head(None).await };
        if let Some(local_replica) =
            local_replica.filter(|local_replica| local_replica.version == source_replica.version)
        {
            let body =
                copy.store.open_replica(local_replica).await?.and_then(|entry| entry.sliced_body());
            return copy.store_slices(&body.ok_or(ReplicaError::Outdated)?, parts).await;
        }
        let (header, empty_body) = copy.pull(None).await?;
        empty_body.count().await;
        let slices = SliceLayout { body_id: slices.number, len: slices.len, is_striped: false };
        let body = SlicedBody {
            head_key: copy.key_for(&header).await?.into(),
            head: header.head()?.into(),
            slices,
            len: source_replica.len,
        };
        copy.store_slices(&body, parts).await?;
        let is_striped = source_replica.is_divisible && !self.has_all_slices(&body);
        copy.store_head(Some(SliceLayout { is_striped, ..slices })).await
    }
}

struct ReplicaCopier<'a> {
    store: ResponseStore,
    members: &'a dyn ReplicaSource,
    sources: &'a [(u64, &'a Replica)],
    local_replica: Option<&'a Replica>,
}

impl ReplicaCopier<'_> {
    /// Fetches a slice, or the entry with the response headers if `slice` is `None`. Tries the members in turn until one sends it. To
    /// spread the load, the starting member depends on the slice index.
    async fn pull(&self, slice: Option<u64>) -> Result<ReplicaStream, ReplicaError> {
        let mut holders = self.sources.to_vec();
        holders.retain(|(_, replica)| slice.is_none_or(|index| replica.has(index)));
        let start_index = usize::try_from(slice.unwrap_or(0)).unwrap_or(0) % holders.len().max(1);
        holders.rotate_left(start_index);
        for (member, Replica { key, version, .. }) in holders {
            if let Some(stream) = self
                .members
                .pull(member, ReplicaObjectId { key: key.clone(), version: *version, slice })
                .await
            {
                return Ok(stream);
            }
        }
        Err(ReplicaError::TransferFailed)
    }

    /// Returns the local cache key for the copied response. A `Vary` variant's key contains the ID of this member's variant list, so it can
    /// differ from the sender's key.
    async fn key_for(&self, header: &ReplicaHeader) -> Result<String, ReplicaError> {
        let (key, variant) = self.sources.first().ok_or(ReplicaError::TransferFailed)?.1.name();
        let Some(variant) = variant else { return Ok(key.to_owned()) };
        let list = header
            .variants
            .as_ref()
            .and_then(|bytes| VariantList::from_bytes(Bytes::copy_from_slice(bytes.get(1..)?)));
        let mut list_id = 0;
        for vary in list.ok_or(ReplicaError::TransferFailed)?.vary_sets.iter().rev() {
            list_id = self.store.ensure_variant_list(key, vary).await?.id;
        }
        Ok(format!("{key}#{list_id:016x}-{variant}"))
    }

    async fn store_slices(&self, body: &SlicedBody, parts: &[u64]) -> Result<(), ReplicaError> {
        for &index in parts {
            if self.store.open_slice(body, index).await.is_some() {
                continue;
            }
            let (header, chunks) = self.pull(Some(index)).await?;
            let writer =
                self.store.begin_slice(&body.slice_key(index), &body.head, header.len).await?;
            let (mut writer, checksum) = self.receive(writer, &header, chunks).await?;
            let kind =
                if header.is_right { ChecksumScope::VerifiedSlice } else { ChecksumScope::Slice };
            kind.store_checksum(&mut writer, &Policy::default(), &body.head, checksum);
            writer.finish(None).await?;
        }
        Ok(())
    }

    async fn store_head(&self, slices: Option<SliceLayout>) -> Result<(), ReplicaError> {
        let store = &self.store;
        let (header, chunks) = self.pull(None).await?;
        let key = self.key_for(&header).await?;
        let head = header.head()?;
        let mut writer = store.cache.writer(&key, Some(header.len), store_options(&head)).await?;
        // Reject the copy if the sender may have missed an earlier purge. The cache itself handles purges that start after the writer was
        // created.
        if header.applied < self.members.last_purge() || store.missed_purge_count().is_some() {
            return Err(ReplicaError::Outdated);
        }
        writer.set_attributes(attributes::encode_response(&head, slices))?;
        writer.keep_when_expired();
        let (writer, _) = self.receive(writer, &header, chunks).await?;
        let request_key = split_variant_key(&key).map_or(&*key, |(list_key, ..)| list_key);
        let _key_guard = store.lock_key(request_key).await;
        let existing_entry = store.reopen_unless_transient(&key).await?;
        if existing_entry.as_ref().and_then(version_of)
            != self.local_replica.map(|local| local.version)
        {
            return Err(ReplicaError::Outdated);
        }
        store.commit_replacement(writer, &key, slices).await?;
        if slices.is_some() {
            store.add_spares(request_key, &key).await;
        }
        Ok(())
    }

    /// Writes an object's bytes, and checks their length and checksum. Returns the writer and the checksum.
    async fn receive(
        &self,
        writer: TimedWriter,
        header: &ReplicaHeader,
        chunks: BoxStream<'static, Bytes>,
    ) -> Result<(TimedWriter, u32), ReplicaError> {
        let write = write_chunks(writer.with_timeout(SLOW_DISK_TIMEOUT), chunks).boxed();
        let (writer, checksum) = if header.len <= MAX_INLINE_BYTES {
            write.await?
        } else {
            // The set aborts the task if the copy is cancelled.
            let mut task = JoinSet::new();
            task.spawn_on(write, &self.members.runtime());
            task.join_next().await.and_then(Result::ok).ok_or(CacheError::Closed)??
        };
        let is_intact = writer.written() == header.len
            && header.sum.is_none_or(|expected| expected == checksum);
        is_intact.then_some((writer, checksum)).ok_or(ReplicaError::TransferFailed)
    }
}

impl ReplicaHeader {
    fn head(&self) -> Result<Stored, ReplicaError> {
        Stored::from_bytes(self.head.clone().into()).ok_or(ReplicaError::TransferFailed)
    }
}

/// Writes `chunks` from the buffers in which they arrived, so that they displace no clients' bodies from memory. Returns their checksum.
async fn write_chunks(
    mut writer: TimedWriter,
    mut chunks: BoxStream<'static, Bytes>,
) -> Result<(TimedWriter, u32), CacheError> {
    let mut checksum = SliceChecksum::new();
    while let Some(chunk) = chunks.next().await {
        checksum.update(&chunk);
        writer.write_shared(chunk).await?;
    }
    Ok((writer, checksum.take()))
}
