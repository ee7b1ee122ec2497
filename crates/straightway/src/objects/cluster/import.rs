//! Handles the objects that were cached before the node entered a cluster. The founder imports them into the cluster's catalogue, and a
//! joining node removes them. Origin responses stay only if they are kept (protected from eviction).
//!
//! The import runs once, before the node serves requests, because clients cannot purge or replace an object that is not in the catalogue.
//! An object that fails to import is dropped, because a later attempt could undo a purge. An interrupted import safely resumes at the next
//! start, since no client has been served yet.
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use straightway_buffer::Reason;
use straightway_cache::{CacheError, ObjectMeta};
use straightway_cluster::catalogue::Condition;
use straightway_cluster::{Cluster, ClusterError, ObjectInfo};
use straightway_mirrors::Sha256;
use tokio::time::{Instant, sleep};

use super::store::store_options;
use crate::clock::now_ms;
use crate::objects::fields::StoredHeaders;
use crate::objects::names::{is_object_key, is_url, object_key};
use crate::storage::Storage;
use straightway_proxy::{BackgroundHasher, MissedPurgeCause, is_response};

/// The file in the data folder that marks that the import is complete.
const MARKER: &str = "imported";
/// Number of bytes copied at a time.
const COPY_CHUNK_BYTES: u64 = 64 * 1024;
/// Time between two reports of the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of attempts to import an object.
const MAX_ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The timeout for each check that the cluster is ready.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of objects removed at a time.
const REMOVAL_BATCH: usize = 64;
/// Maximum number of distinct error messages in the import summary. Further errors are counted as "other reasons".
const MAX_DISTINCT_ERRORS: usize = 16;

/// Whether this member still has to import or remove the objects that it cached before it joined the cluster.
pub(crate) fn is_due(data_dir: &Path) -> bool {
    !data_dir.join(MARKER).exists()
}

/// Returns this node's priority for becoming the founder of a new cluster: the number of uploaded objects still to import, plus 1 if the
/// cache is not empty. Joining nodes discard their uploads, so the node with the most uploads should be the founder.
pub(crate) async fn founder_priority(storage: &Storage, data_dir: &Path) -> u64 {
    let mut priority = storage.stats().objects.min(1);
    let mut walk = storage.walk();
    if is_due(data_dir) {
        while let Some(entry) = walk.next().await {
            priority +=
                u64::from(entry.is_ok_and(|meta| !is_object_key(&meta.key) && !is_url(&meta.key)));
        }
    }
    priority
}

/// Handles the objects cached before this node became a member. The cluster's founder (`is_founder`) imports them into the cluster, and a
/// joining node removes them. Kept (eviction-protected) files stay in both cases.
///
/// # Errors
/// Fails if completion cannot be recorded on disk. A restart would then repeat the import, and could restore objects purged in between.
pub(crate) async fn run(
    cluster: &Cluster,
    storage: &Storage,
    data_dir: &Path,
    is_founder: bool,
) -> io::Result<()> {
    if !is_due(data_dir) {
        return Ok(());
    }
    let is_sole_member = || is_founder && cluster.catalogue().members().len() <= 1;
    // Wait for a leader only while this node is the sole member, because it then elects itself soon. Never wait for other members.
    while is_sole_member() && !cluster.ready(READY_TIMEOUT).await {
        sleep(RETRY_DELAY).await;
    }
    let is_sole_member = is_sole_member();
    let evictions = storage.stats().evictions;
    let mut summary = ImportTotals::default();
    let mut last_report = Instant::now();
    let mut keys_to_remove = Vec::with_capacity(REMOVAL_BATCH);
    let mut walk = storage.walk();
    while let Some(entry) = walk.next().await {
        match entry {
            Ok(meta) if is_object_key(&meta.key) || storage.responses().is_kept(&meta.key) => {
                continue;
            }
            Ok(meta) => {
                let import_result = if is_sole_member {
                    import_with_retries(cluster, storage, &meta).await
                } else {
                    Ok(ImportOutcome::Imported)
                };
                summary.count(import_result);
                keys_to_remove.push(meta.key);
            }
            Err(error) => summary.count(Err(error.into())),
        }
        if keys_to_remove.len() == REMOVAL_BATCH {
            discard(storage, &mut keys_to_remove).await;
        }
        if last_report.elapsed() >= PROGRESS_INTERVAL {
            last_report = Instant::now();
            tracing::info!(
                objects = summary.objects,
                "importing the objects of the cache into the cluster"
            );
        }
    }
    discard(storage, &mut keys_to_remove).await;
    let evictions = storage.stats().evictions.saturating_sub(evictions);
    summary.log_summary(is_sole_member, evictions);
    // The remaining kept files may have missed purges, because this cache may have belonged to the cluster before.
    if !storage.keep_names().is_empty() {
        storage.responses().handle_missed_purges(MissedPurgeCause::OtherCache).await?;
    }
    File::create(data_dir.join(MARKER))?.sync_all()?;
    File::open(data_dir)?.sync_all()
}

/// Removes the objects under `keys` from the cache, and clears `keys`. A crash may undo the removal. That is harmless, because cluster
/// clients cannot request these objects.
async fn discard(storage: &Storage, keys: &mut Vec<String>) {
    if let Err(error) = storage.discard(keys).await {
        // A warning is enough, because cluster clients cannot request these objects and their space will be reused.
        tracing::warn!(%error, "objects stored before the node joined could not be removed");
    }
    keys.clear();
}

#[derive(Debug, Default)]
struct ImportTotals {
    objects: u64,
    /// The number of objects that could not be imported, by error message.
    failures_by_reason: BTreeMap<String, u64>,
}

/// The result of importing one object.
enum ImportOutcome {
    Imported,
    /// The object was skipped, because it was evicted, has expired or is an origin response that can be fetched again.
    Skipped,
}

impl ImportTotals {
    fn count(&mut self, import_result: Result<ImportOutcome, ObjectImportError>) {
        match import_result {
            Ok(ImportOutcome::Imported) => self.objects += 1,
            Ok(ImportOutcome::Skipped) => {}
            Err(error) => {
                let reason = error.to_string();
                let is_listed = self.failures_by_reason.len() < MAX_DISTINCT_ERRORS
                    || self.failures_by_reason.contains_key(&reason);
                let reason = if is_listed { reason } else { "other reasons".to_owned() };
                *self.failures_by_reason.entry(reason).or_default() += 1;
            }
        }
    }

    fn log_summary(&self, is_sole_member: bool, evictions: u64) {
        let objects = self.objects;
        match (is_sole_member, objects) {
            (false, 0) => {}
            (false, _) => tracing::warn!(
                objects,
                "every object stored before this node joined has been removed, unless it is kept"
            ),
            (true, 0) if self.failures_by_reason.is_empty() && evictions == 0 => {}
            (true, _) => {
                tracing::info!(objects, "the objects of the cache were imported into the cluster");
            }
        }
        for (reason, objects) in &self.failures_by_reason {
            tracing::warn!(
                objects,
                reason,
                "objects stored before the node joined were not imported"
            );
        }
        if is_sole_member && evictions > 0 {
            tracing::warn!(
                objects = evictions,
                "objects stored before the node joined were evicted while the others were copied: the cache was full"
            );
        }
    }
}

/// Why an object could not be imported.
#[derive(Debug, thiserror::Error)]
enum ObjectImportError {
    #[error(transparent)]
    Cache(#[from] CacheError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

/// Imports an object, and retries after errors that may be temporary.
async fn import_with_retries(
    cluster: &Cluster,
    storage: &Storage,
    meta: &ObjectMeta,
) -> Result<ImportOutcome, ObjectImportError> {
    let mut attempts = 1;
    loop {
        match import(cluster, storage, meta).await {
            // Do not retry, because the catalogue would reject the object again.
            Err(ObjectImportError::Cluster(
                error @ (ClusterError::Invalid { .. } | ClusterError::Config { .. }),
            )) => return Err(error.into()),
            // Retry without limit while the disk is stalled, because giving up would lose the object.
            Err(_) if storage.is_stalled() => sleep(RETRY_DELAY).await,
            Err(error) if attempts < MAX_ATTEMPTS => {
                tracing::debug!(key = meta.key, %error, "an object could not be imported; trying again");
                attempts += 1;
                sleep(RETRY_DELAY).await;
            }
            result => return result,
        }
    }
}

/// Copies an object to a new object ID and commits it to the catalogue, unless the catalogue has its key already.
async fn import(
    cluster: &Cluster,
    storage: &Storage,
    meta: &ObjectMeta,
) -> Result<ImportOutcome, ObjectImportError> {
    // An earlier, interrupted import has already committed this key.
    if cluster.catalogue().get(&meta.key).is_some() {
        return Ok(ImportOutcome::Imported);
    }
    let Some(object) = storage.open(&meta.key).await? else { return Ok(ImportOutcome::Skipped) };
    if is_response(object.attributes()) {
        // Skip cached origin responses, which can be fetched again. Kept responses never reach this function.
        return Ok(ImportOutcome::Skipped);
    }
    let meta = object.meta();
    let mut info = ObjectInfo {
        key: meta.key.clone(),
        len: Some(meta.len),
        digest: None,
        content_type: meta.content_type.clone().unwrap_or_default(),
        content_encoding: StoredHeaders::decode(object.attributes()).content_encoding(),
        tags: meta.tags.clone(),
        expires_ms: meta.expires_ms.unwrap_or(0),
        last_modified_ms: meta.last_modified_ms,
    };
    cluster.check(&info)?;
    let attributes = object.attributes().clone();
    let new_object = if attributes.is_empty() {
        cluster.new_object()
    } else {
        cluster.new_object_with_attributes()
    };
    let options = store_options(&info, now_ms());
    let mut writer = storage.writer(&object_key(new_object.id()), info.len, options).await?;
    writer.set_attributes(attributes)?;
    let mut hasher = BackgroundHasher::new(Sha256::new(), |sha256, bytes| sha256.update(bytes));
    let mut offset = 0;
    while offset < object.len() {
        let end = offset.saturating_add(COPY_CHUNK_BYTES).min(object.len());
        let chunk = object.read(offset..end, Reason::Relocate).await?;
        hasher.update(chunk.clone()).await.map_err(|_| CacheError::Closed)?;
        writer.write(&chunk).await?;
        offset = end;
    }
    let digest = hasher.finish().await.map_err(|_| CacheError::Closed)?.finalize();
    writer.finish(Some(digest)).await?;
    info.digest = Some(digest);
    cluster.put(new_object.id(), info, Condition::Absent).await?;
    Ok(ImportOutcome::Imported)
}
