//! [`LedgerCopy`]: this node's in-memory ledger, and its persistence in the cache.
mod load;
mod mend;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use straightway_cache::CacheError;
use straightway_ledger::{
    Action, Change, ChangeStamp, Command, Discard, Effects, File, LeasePhase, Ledger, LedgerId,
    Text,
};
use straightway_proxy::{ChangeCounter, Proxy};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::by_name::UnnamedBlobs;
use super::discards::Discarder;
use super::found::{LedgerSource, LoadedKeeps, LoadedLedger, has_lost_own_names};
use super::history::log_entry;
use super::ids::new_id;
use super::legacy::LegacyCacheKeeps;
use super::protection::EvictionProtection;
use super::selection::ItemSelection;
use super::store::{LedgerStore, LogPosition, PieceRun};
use crate::error::KeepError;
use crate::placement::MemberClaims;
use crate::storage::KeepStorage;

/// Maximum number of legacy keeps (eviction protection records from an earlier release) to delete before releasing the write lock. Each
/// deletion needs a disk flush, during which the ledger cannot change.
const MAX_RELEASES_PER_BATCH: usize = 16;
/// Maximum number of purge history entries that stay queued for a retry after a failed write. The newest entries beyond this limit are
/// dropped.
const MAX_UNRECORDED_PURGES: usize = 1024;

#[derive(Debug)]
pub(crate) struct LedgerCopy {
    pub(crate) storage: KeepStorage,
    pub(crate) claims: RwLock<MemberClaims>,
    /// Wakes the tasks that wait for a change of the ledger.
    pub(crate) change_sender: watch::Sender<()>,
    /// A counter for invalidating cached artifact records. Incremented on each change that may affect records, and when the member falls
    /// behind or catches up.
    pub(crate) revision: ChangeCounter,
    pub(super) unnamed_blobs: Arc<UnnamedBlobs>,
    pub(super) proxy: OnceLock<Weak<Proxy>>,
    /// This node's member ID, set once the node has joined its cluster.
    pub(super) member_id: OnceLock<u64>,
    pub(crate) ledger: RwLock<Ledger>,
    /// The items that have changed since the last [`Self::take_edited`].
    edited_items: Mutex<ItemSelection>,
    /// The history entries of [`Self::record_purge`] that wait for the write lock, or for another attempt after a failed write.
    unrecorded_purges: Mutex<Vec<Change>>,
    /// The write lock. Held from the validation of a change until the change has been applied to the cache.
    writer: tokio::sync::RwLock<LedgerWriter>,
    summary: LedgerFlags,
}

/// Flags derived from the ledger, cached in atomics so that requests can read them without a lock.
#[derive(Debug, Default)]
struct LedgerFlags {
    has_versions: AtomicBool,
    may_have_own_names: AtomicBool,
    protects_any: AtomicBool,
    is_stored: AtomicBool,
}

#[derive(Debug)]
struct LedgerWriter {
    store: LedgerStore,
    protection: EvictionProtection,
    /// The names of the legacy (pre-ledger) keep records in the cache. They are deleted once the ledger that replaces them is persisted.
    legacy_names: Vec<String>,
    /// Whether the ledger is a temporary substitute for the cluster's ledger or for a damaged ledger. A provisional ledger is not
    /// persisted.
    is_provisional: bool,
    /// Whether this process has already given the ledger a new ID with [`LedgerWriteGuard::fork`].
    has_forked: bool,
}

/// A guard for exclusive write access to the ledger.
pub(crate) struct LedgerWriteGuard<'a> {
    copy: &'a LedgerCopy,
    writer: tokio::sync::RwLockWriteGuard<'a, LedgerWriter>,
}

impl LedgerCopy {
    /// Loads the ledger from the cache, and finishes work that a crash interrupted. Also migrates legacy keeps, the eviction protection
    /// records of an earlier release. Returns the ledger copy, the source that it was loaded from, and the legacy keeps.
    pub(super) async fn open(
        storage: KeepStorage,
        is_member: bool,
    ) -> Result<(Self, LedgerSource, LegacyCacheKeeps), KeepError> {
        let (found_keeps, LoadedLedger { ledger, source, pending_discards }) =
            load::read_keeps(&storage, is_member).await?;
        let LoadedKeeps { records, protection, legacy } = found_keeps;
        let store = LedgerStore::new(storage.clone(), &records, source == LedgerSource::Store);
        storage.responses.add_secrets([&store.head().secrets[..], legacy.secrets()].concat()).await;
        let is_provisional = matches!(source, LedgerSource::ClusterKeeps | LedgerSource::Salvage);
        let claims = MemberClaims::restore(
            is_member,
            legacy.claims().chain(protection.claims().map(|(stem, claim)| (&**stem, claim))),
        );
        let writer = LedgerWriter {
            store,
            protection,
            legacy_names: legacy.names().to_vec(),
            is_provisional,
            has_forked: false,
        };
        let copy = Self {
            storage,
            claims: RwLock::new(claims),
            change_sender: watch::Sender::default(),
            revision: ChangeCounter::default(),
            unnamed_blobs: Arc::default(),
            proxy: OnceLock::new(),
            member_id: OnceLock::new(),
            ledger: RwLock::new(ledger),
            edited_items: Mutex::default(),
            unrecorded_purges: Mutex::default(),
            writer: tokio::sync::RwLock::new(writer),
            summary: LedgerFlags::default(),
        };
        let mut write_guard = copy.write_lock().await;
        if source == LedgerSource::Salvage {
            tracing::error!(
                "both copies of the ledger are damaged; the files that it has kept stay protected"
            );
            write_guard.protect().await.unwrap_or_else(|error| log_write_failure(&error));
        } else if source == LedgerSource::OwnKeeps {
            tracing::info!(
                keeps = legacy.names().len(),
                "the keeps of an earlier release are moved into the ledger"
            );
            write_guard.store(None).await.unwrap_or_else(|error| log_write_failure(&error));
        } else if source == LedgerSource::Store {
            // Only log a failure of these writes. The node can serve without them, and retries them later. The protection comes
            // first, because the others may evict.
            write_guard.protect_all().await.unwrap_or_else(|error| log_write_failure(&error));
            write_guard
                .writer
                .store
                .repair(&records)
                .await
                .unwrap_or_else(|error| log_write_failure(&error));
            write_guard.finish_discards(&pending_discards).await;
            copy.storage.separate_twins().await.unwrap_or_else(|error| log_write_failure(&error));
        }
        write_guard.publish(true);
        drop(write_guard);
        Ok((copy, source, legacy))
    }

    /// Locks the ledger for reading. The guard must not be held across an `await`.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Ledger> {
        self.ledger.read()
    }

    pub(crate) async fn write_lock(&self) -> LedgerWriteGuard<'_> {
        LedgerWriteGuard { copy: self, writer: self.writer.write().await }
    }

    /// Keeps the ledger from changing for as long as the guard lives.
    pub(crate) async fn freeze(&self) -> impl Drop + Send {
        self.writer.read().await
    }

    /// Returns the ledger items that have changed since the previous call, and clears that set.
    pub(crate) fn take_edited(&self) -> ItemSelection {
        std::mem::take(&mut self.edited_items.lock())
    }

    pub(crate) fn has_versions(&self) -> bool {
        self.summary.has_versions.load(Ordering::Acquire)
    }

    pub(super) fn may_have_own_names(&self) -> bool {
        self.summary.may_have_own_names.load(Ordering::Acquire)
    }

    /// Whether the ledger persisted in the cache matches the in-memory ledger.
    pub(super) fn is_stored(&self) -> bool {
        self.summary.is_stored.load(Ordering::Acquire)
    }

    /// Whether any file is protected from eviction, because it is kept or leased.
    pub(crate) fn protects_any(&self) -> bool {
        self.summary.protects_any.load(Ordering::Acquire)
    }

    /// Waits until [`Self::protects_any`] returns `true`.
    pub(crate) async fn wait_until_protecting(&self) {
        let mut changes = self.change_sender.subscribe();
        while !self.protects_any() {
            drop(changes.changed().await);
        }
    }

    /// Adds a purge to the ledger's history. A standalone node calls this for purges that affect no ledger item. Concurrent calls share one
    /// disk write.
    pub(crate) async fn record_purge(&self, stamp: ChangeStamp) -> Result<(), KeepError> {
        let command = Command::Purge { purges: Vec::new(), tagged_keys: Vec::new() };
        self.unrecorded_purges.lock().push(Change { stamp, action: Action::Commit(None, command) });
        self.write_unrecorded_purges().await
    }

    /// Writes the queued history entries of purges. If the write fails, they stay queued for the next call.
    pub(super) async fn write_unrecorded_purges(&self) -> Result<(), KeepError> {
        let mut write_guard = self.write_lock().await;
        let changes = std::mem::take(&mut *self.unrecorded_purges.lock());
        if changes.is_empty() {
            return Ok(());
        }
        let lines: Vec<u8> = changes.iter().flat_map(json_line).collect();
        let mut result = write_guard.fork().await;
        if result.is_ok() {
            result =
                write_guard.writer.store.append(&lines, None, true).await.map_err(KeepError::from);
        }
        if result.is_err() {
            let mut queue = self.unrecorded_purges.lock();
            let newer_changes = std::mem::replace(&mut *queue, changes);
            queue.extend(newer_changes);
            queue.truncate(MAX_UNRECORDED_PURGES);
            return result;
        }
        changes.into_iter().try_for_each(|change| write_guard.apply(change).map(drop))
    }

    /// Replaces the persisted change log with a snapshot, if that saves enough space. Writing the snapshot does not block new changes.
    pub(super) async fn compact(&self) -> Result<(), KeepError> {
        let mut write_guard = self.write_lock().await;
        let size = self.read().stored_size();
        let has_lease = !self.read().leases().is_empty();
        if !write_guard.writer.store.should_compact(size, has_lease) {
            return Ok(());
        }
        let cut_point = write_guard.writer.store.begin_compaction().await?;
        let snapshot = self.read().snapshot().clone();
        drop(write_guard);
        let run =
            PieceRun::write(&self.storage, &run_blocking(|| snapshot.into_stream()).await?).await?;
        Ok(self.write_lock().await.writer.store.finish_compaction(run, size, cut_point).await?)
    }
}

/// Methods that change the ledger.
impl LedgerWriteGuard<'_> {
    /// Persists and applies a change on a standalone node. The caller must then pass the returned `discards` to [`Self::finish_discards`].
    ///
    /// # Errors
    /// On error, the change is not applied in memory. It may still have reached the disk, and then takes effect if the node restarts before
    /// the next change.
    pub(crate) async fn write(&mut self, change: Change) -> Result<Effects, KeepError> {
        self.fork().await?;
        self.copy.read().check(&change.action)?;
        let raised_stems = self.raise_claims(&change.action);
        let mut result = self.writer.protection.write(&self.copy.storage).await;
        if raised_stems.is_empty() {
            // This change protects no new files, so a failed write concerns only an earlier change. Ignore the error, because it must not
            // block a removal.
            result = Ok(());
        }
        if result.is_ok() {
            result = self.writer.store.append(&json_line(&change), None, false).await;
        }
        if let Err(error) = result {
            self.update_claims(&raised_stems);
            drop(self.writer.protection.write(&self.copy.storage).await);
            return Err(error.into());
        }
        let effects = self.apply(change)?;
        self.update_claims(&raised_stems);
        self.protect().await.unwrap_or_else(|error| log_write_failure(&error));
        Ok(effects)
    }

    /// Deletes the cached responses that the last change has discarded, and records that this is done.
    pub(crate) async fn finish_discards(&mut self, discards: &BTreeSet<Discard>) {
        if !discards.is_empty() {
            self.discard(discards, 0).await;
            self.mark_finished().await;
        }
    }

    /// Records that the caller has already deleted the responses which the last change discarded. Call this instead of
    /// [`Self::finish_discards`].
    pub(crate) async fn mark_finished(&mut self) {
        self.writer.store.mark_finished().await.unwrap_or_else(|error| log_write_failure(&error));
    }

    /// Applies a change from the Raft log. If this is the ledger's first change, the ledger gets the ID `id`. The change takes effect
    /// before it is persisted. That is safe because it can be replayed from the Raft log after a crash.
    pub(super) async fn apply_from_log(
        &mut self,
        change: Change,
        id: LedgerId,
        position: LogPosition,
    ) -> Result<Effects, KeepError> {
        self.copy.read().check(&change.action)?;
        if self.copy.read().last_change_number() == 0 {
            self.apply(Change { stamp: change.stamp.clone(), action: Action::Branch(id) })?;
            // Persist the empty ledger first, because a restart would take protected keys without a ledger for damage. Index 0 means that
            // no change has been applied.
            self.store(Some(LogPosition { index: 0, ..position }))
                .await
                .unwrap_or_else(|error| log_write_failure(&error));
        }
        let json = json_line(&change);
        let raised_stems = self.raise_claims(&change.action);
        let effects = self.apply(change)?;
        self.update_claims(&raised_stems);
        self.protect().await.unwrap_or_else(|error| log_write_failure(&error));
        self.discard(&effects.discards, position.index).await;
        if !self.writer.store.is_current() {
            return Ok(effects);
        }
        if let Err(error) = self.writer.store.append(&json, Some(position), true).await {
            log_write_failure(&error);
            self.writer.store.mark_outdated();
        }
        Ok(effects)
    }

    /// Replaces the in-memory ledger, and marks the persisted ledger as outdated.
    pub(super) fn replace(&mut self, ledger: Ledger, is_provisional: bool) {
        let _replaced = std::mem::replace(&mut *self.copy.ledger.write(), ledger);
        self.copy.edited_items.lock().add(ItemSelection::All);
        self.writer.is_provisional = is_provisional;
        self.writer.store.mark_outdated();
        self.publish(true);
    }

    /// Gives the ledger the new ID `id`. Retains its content, but ends all leases.
    pub(super) async fn fork_with_id(&mut self, id: LedgerId) -> Result<(), KeepError> {
        let effects =
            self.apply(Change { stamp: ChangeStamp::default(), action: Action::Branch(id) })?;
        self.writer.is_provisional = false;
        self.writer.store.mark_outdated();
        self.discard(&effects.discards, 0).await;
        Ok(())
    }

    /// Gives the ledger a new random ID, once per process. A standalone node's cache file may be a copy or a backup, and copies that
    /// diverge must not share an ID.
    pub(super) async fn fork(&mut self) -> Result<(), KeepError> {
        if self.writer.has_forked && self.writer.store.is_current() {
            return Ok(());
        }
        if !self.writer.store.is_current() {
            self.store(None).await?;
        }
        let change = Change { stamp: ChangeStamp::default(), action: Action::Branch(new_id()) };
        self.writer.store.append(&json_line(&change), None, false).await?;
        let effects = self.apply(change)?;
        self.writer.has_forked = true;
        self.protect().await.unwrap_or_else(|error| log_write_failure(&error));
        self.finish_discards(&effects.discards).await;
        Ok(())
    }

    fn apply(&mut self, change: Change) -> Result<Effects, KeepError> {
        let is_commit = matches!(change.action, Action::Commit(..));
        let mut effects = self.copy.ledger.write().apply(change)?;
        effects.history.iter().for_each(log_entry);
        self.copy.edited_items.lock().add(ItemSelection::Only(std::mem::take(&mut effects.edited)));
        self.update_claims(effects.protected.keys().chain(&effects.unprotected));
        self.publish(is_commit);
        Ok(effects)
    }

    async fn discard(&self, discards: &BTreeSet<Discard>, log_index: u64) {
        let proxy = self.copy.proxy.get().and_then(Weak::upgrade);
        let discarder = Discarder {
            storage: &self.copy.storage,
            ledger: &self.copy.ledger,
            proxy: proxy.as_deref(),
            member_id: self.copy.member_id.get().copied(),
            unnamed_blobs: &self.copy.unnamed_blobs,
            log_index,
        };
        discarder.discard_all(discards).await;
    }

    /// Whether the cache protects any key from eviction, either through the ledger or through an earlier release's protection records.
    fn protects_any(&self) -> bool {
        !self.writer.protection.is_empty() || !self.writer.legacy_names.is_empty()
    }

    fn publish(&self, may_concern_records: bool) {
        let ledger = self.copy.read();
        let summary = &self.copy.summary;
        summary.has_versions.store(ledger.mirrors().next().is_some(), Ordering::Release);
        summary
            .may_have_own_names
            .store(ledger.has_own_names() || has_lost_own_names(&ledger), Ordering::Release);
        drop(ledger);
        summary.protects_any.store(self.protects_any(), Ordering::Release);
        if let Some(proxy) = self.copy.proxy.get().and_then(Weak::upgrade) {
            proxy.reload_mirror_keys();
        }
        if may_concern_records {
            self.copy.revision.bump();
        }
        self.copy.change_sender.send_replace(());
    }
}

impl Drop for LedgerWriteGuard<'_> {
    fn drop(&mut self) {
        self.copy.summary.is_stored.store(self.is_stored(), Ordering::Release);
    }
}

/// Methods that persist the ledger and its eviction protection in the cache.
impl LedgerWriteGuard<'_> {
    pub(super) fn is_provisional(&self) -> bool {
        self.writer.is_provisional
    }

    pub(super) fn is_stored(&self) -> bool {
        self.writer.store.is_current()
    }

    /// Returns the Raft log position of the persisted ledger. Returns `None` if that ledger is outdated, or was last changed outside a
    /// cluster.
    pub(super) fn stored_log_position(&self) -> Option<LogPosition> {
        self.writer.store.head().place.filter(|_| self.is_stored())
    }

    /// Persists a full snapshot of the ledger, and updates the cache's eviction protection to match.
    pub(super) async fn store(&mut self, position: Option<LogPosition>) -> Result<(), KeepError> {
        let snapshot = self.copy.read().snapshot().clone();
        let size = self.copy.read().stored_size();
        let has_legacy_keeps = !self.writer.legacy_names.is_empty();
        self.writer
            .store
            .replace(
                run_blocking(|| snapshot.into_stream()).await?,
                size,
                position,
                has_legacy_keeps,
            )
            .await?;
        self.writer.is_provisional = false;
        Ok(self.protect_all().await?)
    }

    /// Makes the cache's eviction protection match the ledger: protects the listed keys, reserves this node's space for them, and
    /// unprotects all other keys.
    pub(crate) async fn protect_all(&mut self) -> Result<(), CacheError> {
        {
            let ledger = self.copy.read();
            let claims = self.copy.claims.read();
            self.writer.protection.set_all(|| {
                ledger.protected_keys().map(|(stem, bytes)| (stem, claims.claim(stem, bytes)))
            });
        }
        // Notify only if the flag has changed. A notification wakes the task that calls this method, so notifying every time would make
        // that task loop.
        if self.protects_any() != self.copy.protects_any() {
            self.publish(false);
        }
        self.protect().await
    }

    /// Writes pending changes of the eviction protection to the cache. Rewrites all protected keys if the set of disks has changed, so that
    /// their space is reserved again.
    pub(super) async fn protect(&mut self) -> Result<(), CacheError> {
        let writer = &mut *self.writer;
        writer.protection.write(&self.copy.storage).await?;
        if !writer.store.is_current() {
            return Ok(());
        }
        writer.store.mark_existing(self.copy.may_have_own_names()).await?;
        if writer.store.lacks_secrets() {
            writer.store.rewrite_head().await?;
        }
        Ok(())
    }

    /// Deletes one batch of legacy (pre-ledger) keep records from the cache, provided that the ledger replacing them is persisted. Returns
    /// `true` if the caller should call again.
    pub(super) async fn release_legacy_keeps(&mut self) -> Result<bool, CacheError> {
        if !self.is_stored() || !self.writer.store.head().replaces_legacy_keeps {
            return Ok(false);
        }
        self.protect().await?;
        for _ in 0..MAX_RELEASES_PER_BATCH {
            let Some(name) = self.writer.legacy_names.last() else {
                self.publish(false);
                return self.writer.store.finish_migration().await.map(|()| false);
            };
            self.copy.storage.release(name).await?;
            self.writer.legacy_names.pop();
        }
        Ok(true)
    }

    /// Protects the files of a provisional ledger from eviction. Such a ledger is not persisted, and after a restart, protected files
    /// without a ledger would look like damage. To prevent that, a marker is written first.
    pub(super) async fn protect_provisionally(&mut self) -> Result<(), CacheError> {
        self.writer.store.mark_provisional().await?;
        self.protect_all().await
    }

    /// Marks the files that `action` keeps or leases as protected from eviction, and raises their space reservations, in memory only.
    /// Returns the files' keys. Called before the action is persisted.
    fn raise_claims(&mut self, action: &Action) -> Vec<Text> {
        let files: Vec<&File> = match action {
            Action::BeginLease(phase, files) | Action::RenewLease(_, phase, files)
                if *phase != LeasePhase::Unprotected =>
            {
                files.iter().collect()
            }
            Action::Commit(_, Command::Add { additions, .. }) => additions
                .iter()
                .filter(|addition| addition.hold.is_some())
                .flat_map(|addition| &addition.files)
                .collect(),
            _ => Vec::new(),
        };
        let ledger = self.copy.read();
        let claims = self.copy.claims.read();
        let has_several_disks = !self.copy.storage.disks.was_always_single_disk();
        let mut stems = Vec::new();
        for (stem, bytes) in files.into_iter().flat_map(File::keys) {
            let bytes = ledger.claim(stem).unwrap_or_default().max(bytes);
            self.writer.protection.set(stem, Some(claims.claim(stem, bytes)));
            if has_several_disks {
                self.writer.protection.mark_for_rewrite(stem);
            }
            stems.push(stem.clone());
        }
        stems
    }

    /// Resets the space reservations of these stems (key prefixes) to match the ledger.
    fn update_claims<'s>(&mut self, stems: impl IntoIterator<Item = &'s Text>) {
        let ledger = self.copy.read();
        let claims = self.copy.claims.read();
        for stem in stems {
            self.writer
                .protection
                .set(stem, ledger.claim(stem).map(|bytes| claims.claim(stem, bytes)));
        }
    }
}

pub(super) fn log_write_failure(error: &impl std::fmt::Display) {
    tracing::warn!(%error, "the cache has not followed the ledger yet; the node tries again");
}

pub(super) fn json_line(value: &impl serde::Serialize) -> Vec<u8> {
    // Serialization cannot fail, because every map in a ledger has strings or numbers as keys.
    let mut json = serde_json::to_vec(value).unwrap_or_default();
    json.push(b'\n');
    json
}

/// Runs `work` on a blocking thread. Used for operations that are slow on a large ledger.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, KeepError> {
    spawn_blocking(work).await.map_err(|_| KeepError::STOPPING)
}

#[cfg(test)]
mod tests;
