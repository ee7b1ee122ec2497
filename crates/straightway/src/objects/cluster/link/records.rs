//! Legacy records of kept content, which releases before the ledger stored as cluster objects. A record's metadata is in the catalogue, and
//! its body is in the members' caches.
use straightway_artifacts::cluster::{LegacyRecordContent, LegacyRecordEntry, LogError};
use straightway_buffer::Reason;
use straightway_cache::{Object, StoreOptions};
use straightway_cluster::catalogue::{Condition, Entry};
use straightway_cluster::{Cluster, ObjectInfo, PutOutcome};
use straightway_mirrors::Sha256;

use crate::clock::now_ms;
use crate::objects::cluster::local_copy;
use crate::objects::names::{KEEP_PREFIX, object_key, object_of_key};
use crate::storage::Storage;

/// The chunk size in bytes for reading a record from the local cache.
const READ_BYTES: u64 = 1 << 20;

pub(super) fn all(cluster: &Cluster) -> Vec<LegacyRecordEntry> {
    let entries = cluster.catalogue().list(KEEP_PREFIX, None, usize::MAX);
    entries.iter().map(|entry| record_entry(entry)).collect()
}

/// Reads the body of `record`, a cluster object that describes kept content. Fetches it from another member if there is no local copy.
pub(super) async fn read(
    cluster: &Cluster,
    storage: &Storage,
    record: &LegacyRecordEntry,
) -> Result<Vec<u8>, LogError> {
    // Try the local copy without consulting the catalogue, where a newer record may have replaced `record`.
    let has_record_digest = |copy: &Object| copy.meta().digest == Some(record.digest);
    let mut copy = storage.open(&record.copy_key).await?.filter(has_record_digest);
    if copy.is_none() {
        let entry =
            object_of_key(&record.copy_key).and_then(|id| cluster.catalogue().by_object(id));
        let entry = entry.ok_or(LogError::NoCopy)?;
        // `local_copy::open` also removes a stale copy left by an earlier cluster.
        copy = local_copy::open(storage, &entry).await?;
        if copy.is_none() {
            if entry.holders.contains(&cluster.id()) {
                cluster.lost(entry.object);
            }
            cluster.bring(&entry).await?;
            copy = local_copy::open(storage, &entry).await?;
        }
    }
    let copy = copy.ok_or(LogError::NoCopy)?;
    let mut body = Vec::new();
    while (body.len() as u64) < copy.len() {
        let offset = body.len() as u64;
        body.extend(
            copy.read(offset..copy.len().min(offset + READ_BYTES), Reason::SmallRead).await?,
        );
    }
    Ok(body)
}

/// Replaces the record `name`, or removes it if `new_record` is `None`, as a compare-and-swap. Returns `false` and leaves the record
/// unchanged if its version (Raft log index) is not `expected_version`.
pub(super) async fn write(
    cluster: &Cluster,
    storage: &Storage,
    name: &str,
    expected_version: u64,
    new_record: Option<LegacyRecordContent>,
) -> Result<bool, LogError> {
    let key = key_of(name);
    let condition = Condition::Version(expected_version);
    let Some(LegacyRecordContent { body, expires_ms }) = new_record else {
        return Ok(cluster.remove(&key, condition).await?.is_some());
    };
    let object = cluster.new_object();
    let digest = Sha256::digest(&body);
    store_copy(storage, &object_key(object.id()), &body, digest).await?;
    let info = ObjectInfo {
        key,
        len: Some(body.len() as u64),
        digest: Some(digest),
        expires_ms: expires_ms.unwrap_or(0),
        last_modified_ms: now_ms(),
        ..ObjectInfo::default()
    };
    Ok(!matches!(cluster.put(object.id(), info, condition).await?, PutOutcome::Failed))
}

async fn store_copy(
    storage: &Storage,
    key: &str,
    body: &[u8],
    digest: [u8; 32],
) -> Result<(), LogError> {
    let mut writer = storage.writer(key, Some(body.len() as u64), StoreOptions::default()).await?;
    writer.write(body).await?;
    writer.finish(Some(digest)).await?;
    Ok(())
}

fn key_of(name: &str) -> String {
    format!("{KEEP_PREFIX}{name}")
}

fn record_entry(entry: &Entry) -> LegacyRecordEntry {
    LegacyRecordEntry {
        name: entry.key.strip_prefix(KEEP_PREFIX).unwrap_or_default().to_owned(),
        index: entry.index,
        copy_key: object_key(entry.object),
        len: entry.len,
        digest: entry.digest,
        expires_ms: Some(entry.expires_ms).filter(|expires_ms| *expires_ms != 0),
    }
}
