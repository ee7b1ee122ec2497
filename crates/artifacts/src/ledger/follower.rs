//! [`LogFollower`]: applies the entries of the cluster's log to a member's copy, for as long as that has missed none.
//!
//! ```text
//!   Unswitched --- its own founding -----------------------> Current
//!       |  another member's founding                         ^  |
//!       v                                                    |  |  a snapshot, an unreadable entry, an older cache
//!   Switching ---- a change -------> Behind --- catch_up ----/  v
//! ```
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use straightway_ledger::{Change, Effects, Ledger, LedgerContent, LedgerId};
use straightway_proxy::{ChangeCounter, MissedPurgeCause};
use tokio::sync::{oneshot, watch};

use super::copy::{LedgerCopy, LedgerWriteGuard, log_write_failure};
use super::entry::{EntryReader, LogEntry};
use super::found::LedgerSource;
use super::legacy::{LegacyCacheKeeps, LegacyRecords};
use super::store::LogPosition;
use super::watermark::{LedgerWatermark, MemberFolder, WatermarkFile};
use crate::cluster::{ClusterLink, LedgerSyncState, LegacyRecordEntry};
use crate::error::KeepError;

/// Maximum number of changes buffered while this member waits to download the ledger from a peer. On overflow the buffered changes are
/// dropped, and the member must download a ledger that already includes them.
const MAX_BUFFERED_CHANGES: usize = 1024;

const WRITE_FAILED_ERROR: KeepError = KeepError::Busy(
    "this member cannot write the ledger to its cache, so the command may not last; check its disk, or repeat the command at another member",
);

type ChangeOutcome = Result<Effects, KeepError>;

#[derive(Debug)]
pub(super) struct LogFollower {
    pub(super) sync_state_tx: watch::Sender<LedgerSyncState>,
    /// Whether this member has missed ledger changes. Duplicates `sync_state_tx` for lock-free reads.
    is_behind: AtomicBool,
    /// The counter that invalidates cached artifact records, shared with the [`LedgerCopy`].
    revision: ChangeCounter,
    /// Whether the ledger was unexpectedly missing from the cache at startup, although this member used to keep files. Going on with an
    /// empty ledger would put those files at risk.
    is_ledger_missing: AtomicBool,
    /// The follower's mutable state. Lock order: acquire this mutex before the ledger's write lock ([`LedgerWriteGuard`]).
    pub(super) state: tokio::sync::Mutex<FollowerState>,
    /// The eviction protection records that an older release wrote to the Raft log, in the format that predates the ledger. The mutex also
    /// ensures that only one attempt to catch up runs at a time.
    pub(super) legacy_records: tokio::sync::Mutex<LegacyRecords>,
    /// The last logged error from catching up, so that the same error is not logged repeatedly.
    pub(super) last_failure: Mutex<Option<String>>,
    /// The channels on which local commands wait for the outcome of their changes, by change ID.
    waiters: Mutex<HashMap<u64, oneshot::Sender<ChangeOutcome>>>,
}

#[derive(Debug)]
pub(super) struct FollowerState {
    watermark_file: WatermarkFile,
    /// The latest known log position of the cluster's ledger. While this member is out of date, that is the position of the last change it
    /// missed.
    pub(super) watermark: LedgerWatermark,
    entry_reader: EntryReader,
    /// The log index that a ledger downloaded from a peer must have reached for this member to catch up. The changes after this index are
    /// in `buffered_changes`, and can be replayed.
    pub(super) required_index: u64,
    /// The buffered changes after `required_index`, as `(log index, change ID, change)`.
    buffered_changes: Vec<(u64, u64, Box<Change>)>,
    /// This member's last attempt to make its own copy the cluster's ledger.
    pub(super) founding: Option<BootstrapAttempt>,
    /// The ledger that this node had before it joined, saved so that it can be merged into the cluster's ledger. Only set while the node
    /// uses a temporary substitute for the cluster's ledger.
    pub(super) own_ledger: Option<Ledger>,
}

/// An attempt to make this member's copy the cluster's ledger.
#[derive(Debug)]
pub(super) struct BootstrapAttempt {
    pub(super) id: u64,
    /// The eviction protection records, in an older release's format, from which the proposed ledger was built. If a purge changes these
    /// records in the meantime, the attempt is void.
    pub(super) records: Vec<LegacyRecordEntry>,
}

/// A handle that receives the outcome of a proposed change once this member has applied it.
pub(super) struct AwaitedChange<'a> {
    follower: &'a LogFollower,
    change_id: u64,
    receiver: oneshot::Receiver<ChangeOutcome>,
}

impl LogFollower {
    /// Creates the follower at startup. Determines whether the ledger in the cache is up to date, by comparing its log position with the
    /// position in the data folder.
    pub(super) async fn open(
        copy: &LedgerCopy,
        source: LedgerSource,
        folder: &MemberFolder,
        legacy: LegacyCacheKeeps,
    ) -> Self {
        let watermark_file = WatermarkFile::new(&folder.path);
        let saved_watermark = watermark_file.read().await;
        let mut watermark = saved_watermark.unwrap_or_else(LedgerWatermark::unknown);
        let stored_position = copy.write_lock().await.stored_log_position().filter(|position| {
            position.folder == watermark.place.folder && position.index >= watermark.place.index
        });
        let sync_state = match saved_watermark {
            None => LedgerSyncState::Unswitched,
            Some(_)
                if stored_position.is_some()
                    || watermark.is_blank && source == LedgerSource::Nothing =>
            {
                LedgerSyncState::Current
            }
            Some(_) => LedgerSyncState::Behind,
        };
        watermark.place = stored_position.unwrap_or(watermark.place);
        watermark.is_blank &= source == LedgerSource::Nothing;
        if sync_state == LedgerSyncState::Behind {
            tracing::warn!(
                "the cache lacks changes of the cluster's ledger, and gets them from another member"
            );
            copy.storage.responses.handle_skipped_purges(MissedPurgeCause::OtherCache).await;
        }
        let state = FollowerState {
            watermark_file,
            watermark,
            entry_reader: EntryReader::default(),
            required_index: watermark.place.index,
            buffered_changes: Vec::new(),
            founding: None,
            // If a joining node has rebuilt its ledger after damage, save that ledger for the merge, because no other member knows which
            // files it kept.
            own_ledger: (source == LedgerSource::Salvage && saved_watermark.is_none())
                .then(|| copy.read().clone()),
        };
        Self {
            sync_state_tx: watch::Sender::new(sync_state),
            is_behind: (sync_state == LedgerSyncState::Behind).into(),
            revision: copy.revision.clone(),
            is_ledger_missing: (watermark.has_holds
                && source == LedgerSource::Nothing
                && !folder.is_cache_given_up)
                .into(),
            state: state.into(),
            legacy_records: LegacyRecords::new(legacy).into(),
            last_failure: Mutex::default(),
            waiters: Mutex::default(),
        }
    }

    pub(super) fn sync_state(&self) -> LedgerSyncState {
        *self.sync_state_tx.borrow()
    }

    /// Whether this member has missed ledger changes and must catch up. Lock-free.
    pub(super) fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Acquire)
    }

    /// Whether the ledger is missing from the cache, although this member used to protect files from eviction. The disk with the ledger may
    /// just be unmounted, so the cluster must not adopt this member's empty ledger.
    pub(super) fn is_ledger_missing(&self) -> bool {
        self.is_ledger_missing.load(Ordering::Acquire)
    }

    pub(super) fn await_change(&self, change_id: u64) -> AwaitedChange<'_> {
        let (sender, receiver) = oneshot::channel();
        self.waiters.lock().insert(change_id, sender);
        AwaitedChange { follower: self, change_id, receiver }
    }

    /// Applies a Raft log entry to this member's copy of the ledger. Returns `true` if the caller must handle a missed purge: the entry
    /// could not be applied, and it might have removed cached responses.
    pub(super) async fn apply(
        &self,
        copy: &LedgerCopy,
        cluster: Option<&dyn ClusterLink>,
        index: u64,
        bytes: &[u8],
    ) -> bool {
        let mut state = self.state.lock().await;
        let Some(entry) = state.entry_reader.read(bytes) else { return false };
        let is_current = self.sync_state() == LedgerSyncState::Current;
        if is_current && index <= state.watermark.place.index {
            return false;
        }
        let is_own_attempt = |founding: &BootstrapAttempt, id| {
            founding.id == id
                && cluster.is_some_and(|cluster| cluster.records() == founding.records)
        };
        match entry {
            LogEntry::Change(id, change) if is_current => {
                self.apply_change(
                    &mut state,
                    &mut copy.write_lock().await,
                    copy,
                    (index, id, change),
                )
                .await;
                false
            }
            LogEntry::Change(id, change) => {
                let removes_responses = change.action.removes_responses();
                if state.buffered_changes.len() < MAX_BUFFERED_CHANGES {
                    state.buffered_changes.push((index, id, change));
                } else {
                    state.widen_gap(index);
                }
                self.fall_behind(&mut state, index, LedgerSyncState::Behind).await;
                removes_responses
            }
            LogEntry::Bootstrap(id)
                if state.founding.as_ref().is_some_and(|founding| is_own_attempt(founding, id)) =>
            {
                let mut write_guard = copy.write_lock().await;
                if copy.read().last_change_number() > 0 {
                    write_guard
                        .fork_with_id(LedgerId(id))
                        .await
                        .unwrap_or_else(|error| log_write_failure(&error));
                }
                state.widen_gap(index);
                self.become_current(&mut state, &mut write_guard, copy, index).await;
                false
            }
            LogEntry::Bootstrap(_) => {
                state.widen_gap(index);
                // Another member's copy has become the cluster's ledger. This member is now behind, unless its own copy is provisional,
                // which means that it was built from the same legacy keeps.
                let has_same_source = self.sync_state() != LedgerSyncState::Behind
                    && copy.write_lock().await.is_provisional();
                let sync_state = if has_same_source {
                    LedgerSyncState::Switching
                } else {
                    LedgerSyncState::Behind
                };
                self.fall_behind(&mut state, index, sync_state).await;
                false
            }
            LogEntry::Unreadable(error) => {
                tracing::info!(index, %error, "a change in the log cannot be read, so this member fetches the ledger of another one");
                state.widen_gap(index);
                self.fall_behind(&mut state, index, LedgerSyncState::Behind).await;
                true
            }
        }
    }

    /// Marks the ledger copy as outdated, because a Raft snapshot has replaced the log entries up to `index`. Snapshots do not include the
    /// ledger.
    pub(super) async fn skip_entries(&self, index: u64) {
        let mut state = self.state.lock().await;
        state.widen_gap(index);
        self.fall_behind(&mut state, index, LedgerSyncState::Behind).await;
    }

    /// Finishes catching up: persists the in-memory ledger, which includes all changes up to `index`, and applies the buffered later
    /// changes.
    pub(super) async fn become_current(
        &self,
        state: &mut FollowerState,
        write_guard: &mut LedgerWriteGuard<'_>,
        copy: &LedgerCopy,
        index: u64,
    ) {
        state.watermark.place.index = index;
        state.own_ledger = None;
        self.is_ledger_missing.store(false, Ordering::Release);
        // A ledger that has never changed need not be persisted, unless the cache holds older keeps that it must replace.
        state.watermark.is_blank =
            copy.read().last_change_number() == 0 && copy.storage.disks.keep_names().is_empty();
        if !state.watermark.is_blank {
            write_guard
                .store(Some(state.watermark.place))
                .await
                .unwrap_or_else(|error| log_write_failure(&error));
        }
        state.watermark.has_holds = copy.protects_any();
        state.watermark_file.write(state.watermark).await;
        for buffered_change in std::mem::take(&mut state.buffered_changes)
            .into_iter()
            .filter(|(change_index, ..)| *change_index > index)
        {
            self.apply_change(state, write_guard, copy, buffered_change).await;
        }
        self.set_sync_state(LedgerSyncState::Current);
    }

    /// Records that the cluster has no ledger yet ([`LedgerSyncState::Unswitched`]), and deletes the saved log position. Used when a member
    /// wrongly assumed that it had missed ledger changes.
    pub(super) async fn become_unswitched(&self, state: &FollowerState) {
        state.watermark_file.remove().await;
        self.set_sync_state(LedgerSyncState::Unswitched);
    }

    async fn apply_change(
        &self,
        state: &mut FollowerState,
        write_guard: &mut LedgerWriteGuard<'_>,
        copy: &LedgerCopy,
        (index, change_id, change): (u64, u64, Box<Change>),
    ) {
        let position = LogPosition { index, ..state.watermark.place };
        let outcome = write_guard.apply_from_log(*change, LedgerId(change_id), position).await;
        if outcome.is_ok() {
            state.watermark = LedgerWatermark {
                place: position,
                is_blank: false,
                has_holds: copy.protects_any(),
            };
            state.watermark_file.write(state.watermark).await;
        }
        if let Some(waiter) = self.waiters.lock().remove(&change_id) {
            drop(waiter.send(outcome.and_then(|effects| {
                write_guard.is_stored().then_some(effects).ok_or(WRITE_FAILED_ERROR)
            })));
        }
    }

    fn set_sync_state(&self, sync_state: LedgerSyncState) {
        let is_behind = sync_state == LedgerSyncState::Behind;
        if self.is_behind.swap(is_behind, Ordering::AcqRel) != is_behind {
            self.revision.bump();
        }
        self.sync_state_tx.send_replace(sync_state);
    }

    async fn fall_behind(
        &self,
        state: &mut FollowerState,
        index: u64,
        sync_state: LedgerSyncState,
    ) {
        self.set_sync_state(sync_state);
        state.watermark.place.index = state.watermark.place.index.max(index);
        state.watermark.is_blank = false;
        state.watermark_file.write(state.watermark).await;
    }
}

impl FollowerState {
    /// Returns the content that this node contributes to the cluster's ledger in a merge. This is normally its current ledger. If the
    /// current ledger is only a temporary substitute, returns the ledger that the node had before it joined, or `None` if it had none.
    pub(super) fn content_to_merge(
        &self,
        write_guard: &LedgerWriteGuard<'_>,
        copy: &LedgerCopy,
    ) -> Option<LedgerContent> {
        if write_guard.is_provisional() {
            return self.own_ledger.as_ref().map(|ledger| ledger.content().clone());
        }
        Some(copy.read().content().clone())
    }

    fn widen_gap(&mut self, index: u64) {
        self.required_index = self.required_index.max(index);
        self.buffered_changes.clear();
    }
}

impl AwaitedChange<'_> {
    /// Returns the result of the proposed change without waiting, or `None` if this member has not applied the change.
    pub(super) fn outcome(mut self) -> Option<ChangeOutcome> {
        self.receiver.try_recv().ok()
    }
}

impl Drop for AwaitedChange<'_> {
    fn drop(&mut self) {
        self.follower.waiters.lock().remove(&self.change_id);
    }
}
