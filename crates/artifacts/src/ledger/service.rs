//! [`SiteLedger`]: the ledger of a node or its cluster, as commands change it.
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::{RwLock, RwLockReadGuard};
use straightway_cache::{CacheError, Disks, Purge, Purged};
use straightway_cluster::timer::next_check;
use straightway_ledger::{
    Action, Change, ChangeStamp, Command, Effects, Ledger, LedgerError, MirrorId, RepositoryId,
};
use straightway_mirrors::{ArtifactName, Family};
use straightway_proxy::Ownership;
use straightway_proxy::clock::now_ms;
use straightway_proxy::{ChangeCounter, Proxy, ResponseStore};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::by_name::UnnamedBlobs;
use super::catch_up::{self, MemberLedger, PeerLedgerStatus};
use super::copy::{LedgerCopy, log_write_failure};
use super::expected::ExpectedLedgers;
use super::feature::ReleaseFeature;
use super::follower::LogFollower;
use super::found::{LedgerSource, has_lost_own_names};
use super::legacy;
use super::spared;
use super::watermark::MemberFolder;
use crate::cluster::{
    CallError, ClusterLink, LedgerStatus, LedgerSyncState, MajorityMonitor, MemberAnswer,
};
use crate::error::KeepError;
use crate::placement::MemberClaims;
use crate::storage::KeepStorage;

/// How often a member checks whether its ledger copy has to catch up.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The retry interval for catching up with the cluster's ledger at startup.
const START_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long startup waits for the ledger to catch up with the cluster.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a command waits for the ledger to catch up with the cluster, or for a quorum.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client request waits for the ledger to catch up with the cluster.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The retry interval for failed ledger writes to the cache. Also the maximum pause between two attempts to catch up.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(10);

const NOT_MIGRATED_ERROR: KeepError = KeepError::Busy(
    "keeps cannot change until all members run this release and answer; upgrade or start the others, or remove them from the cluster",
);
const BEHIND_ERROR: KeepError = KeepError::Busy(
    "this member has missed changes of the ledger, and no other one has sent them yet; start the other members, or remove those that are gone for good",
);
const NO_MAJORITY_ERROR: KeepError = KeepError::Busy(
    "this member cannot reach a majority of its cluster; ask another member, or start the others",
);

/// The ledger of a node, or of the cluster that it is a member of.
#[derive(Debug)]
pub struct SiteLedger {
    pub(crate) copy: LedgerCopy,
    pub(crate) responses: ResponseStore,
    pub(crate) revision: ChangeCounter,
    pub(crate) unnamed_blobs: Arc<UnnamedBlobs>,
    pub(super) expected: ExpectedLedgers,
    disks: Disks,
    /// Applies Raft log entries to the ledger. `None` on a standalone node.
    follower: Option<LogFollower>,
    /// The link to the cluster, set once the node has joined.
    cluster: OnceLock<Arc<dyn ClusterLink>>,
    majority_watch: MajorityMonitor,
    /// Whether `--serve-without-majority` is set, which lets a partitioned member serve its kept files.
    may_serve_without_majority: AtomicBool,
    /// Whether the node started with a non-empty ledger from outside the cluster, such as from running standalone.
    pub(crate) has_prior_keeps: bool,
    /// The node's main runtime. Blocking work is spawned here, because the network threads have no blocking pool.
    pub(crate) runtime: Handle,
}

/// Startup and background maintenance.
impl SiteLedger {
    /// Loads the ledger from the cache, and migrates the keeps of an earlier release. A cluster member passes its data `folder`, and must
    /// call this before applying the Raft log.
    ///
    /// # Errors
    /// The cache has failed, or a later release has written its ledger.
    #[inline(never)]
    pub fn open(
        storage: KeepStorage,
        folder: Option<&MemberFolder>,
    ) -> BoxFuture<'_, Result<Arc<Self>, KeepError>> {
        Box::pin(async move {
            let (copy, source, legacy) = LedgerCopy::open(storage, folder.is_some()).await?;
            let has_files = matches!(source, LedgerSource::Store | LedgerSource::OwnKeeps)
                && copy.read().size() > 0;
            let has_prior_keeps =
                has_files && copy.write_lock().await.stored_log_position().is_none();
            let mut follower = None;
            if let Some(folder) = folder {
                follower = Some(LogFollower::open(&copy, source, folder, legacy).await);
            } else {
                recover_standalone(&copy).await?;
            }
            Ok(Arc::new(Self {
                responses: copy.storage.responses.clone(),
                revision: copy.revision.clone(),
                unnamed_blobs: copy.unnamed_blobs.clone(),
                disks: copy.storage.disks.clone(),
                copy,
                expected: ExpectedLedgers::default(),
                follower,
                cluster: OnceLock::new(),
                majority_watch: MajorityMonitor::default(),
                may_serve_without_majority: AtomicBool::new(false),
                has_prior_keeps,
                runtime: Handle::current(),
            }))
        })
    }

    /// Connects the ledger to `cluster`, and tries for a few seconds to catch up with the cluster's ledger.
    ///
    /// # Errors
    /// Fails if the local ledger conflicts with the cluster's, or if the local ledger is unexpectedly missing and no peer supplies a copy.
    /// The member must then abort its startup.
    pub(crate) async fn join(&self, cluster: Arc<dyn ClusterLink>) -> Result<(), KeepError> {
        self.copy.member_id.get_or_init(|| cluster.id());
        self.cluster.get_or_init(|| cluster);
        let Some(member) = self.member() else { return Ok(()) };
        let started_at = Instant::now();
        loop {
            match member.catch_up().await {
                Err(
                    error @ KeepError::Ledger(
                        LedgerError::OwnNameConflict(_) | LedgerError::MirrorConflict { .. },
                    ),
                ) => {
                    return Err(error);
                }
                Err(error) => tracing::debug!(%error, "the ledger has not caught up yet"),
                Ok(()) => {}
            }
            let is_ledger_missing = member.follower.is_ledger_missing();
            let should_wait = is_ledger_missing
                || self.is_behind()
                    && member.cluster.members().iter().all(|other| member.cluster.answers(*other));
            if !should_wait || started_at.elapsed() >= START_TIMEOUT {
                return if is_ledger_missing { Err(KeepError::LedgerMissing) } else { Ok(()) };
            }
            sleep(START_RETRY_DELAY).await;
        }
    }

    pub(crate) fn claims(&self) -> &RwLock<MemberClaims> {
        &self.copy.claims
    }

    pub(crate) fn set_proxy(&self, proxy: &Arc<Proxy>) {
        self.copy.proxy.get_or_init(|| Arc::downgrade(proxy));
    }

    /// Keeps the ledger in sync with the cluster, persisted and compacted. Runs until the future is dropped.
    pub(crate) async fn maintain(self: &Arc<Self>) {
        let catch_up_loop = async {
            let Some(member) = self.member() else { return };
            let mut state_rx = member.follower.sync_state_tx.subscribe();
            loop {
                let started_at = Instant::now();
                state_rx.mark_unchanged();
                self.catch_up().await;
                // Pause in proportion to the attempt's duration, because an attempt is slow when there are very many keeps.
                let next_attempt_at =
                    Instant::now() + (started_at.elapsed() * 4).min(MAINTENANCE_INTERVAL);
                drop(
                    timeout_at(next_check(CHECK_INTERVAL).max(next_attempt_at), state_rx.changed())
                        .await,
                );
            }
        };
        let persist_loop = async {
            let mut changes = self.copy.change_sender.subscribe();
            let mut disk_mask = self.disks.active_mask();
            let mut last_persisted_at = Instant::now();
            loop {
                let has_changed =
                    timeout_at(next_check(CHECK_INTERVAL), changes.changed()).await.is_ok();
                let previous_mask = std::mem::replace(&mut disk_mask, self.disks.active_mask());
                if has_changed
                    || previous_mask != disk_mask
                    || last_persisted_at.elapsed() >= MAINTENANCE_INTERVAL
                {
                    let ledger = self.clone();
                    if let Err(error) =
                        run_detached(async move { ledger.persist_and_compact().await }).await
                    {
                        log_write_failure(&error);
                        sleep(MAINTENANCE_INTERVAL).await;
                    }
                    last_persisted_at = Instant::now();
                }
            }
        };
        let majority_loop = async {
            if let Some(cluster) = self.cluster() {
                self.majority_watch.run(&**cluster).await;
            }
        };
        tokio::join!(catch_up_loop, persist_loop, majority_loop, self.expected.follow(&self.copy));
    }

    async fn persist_and_compact(&self) -> Result<(), KeepError> {
        if let Some(follower) = &self.follower {
            let state = follower.state.lock().await;
            let mut write_guard = self.copy.write_lock().await;
            if follower.sync_state() == LedgerSyncState::Current
                && !state.watermark.is_blank
                && !write_guard.is_stored()
            {
                write_guard.store(Some(state.watermark.place)).await?;
            }
        }
        self.copy.write_lock().await.protect().await?;
        while self.copy.write_lock().await.release_legacy_keeps().await? {}
        self.copy.compact().await?;
        Box::pin(self.copy.write_unrecorded_purges()).await
    }

    /// Makes one attempt to catch up with the cluster's ledger, unless this member is up to date.
    pub(crate) async fn catch_up(self: &Arc<Self>) {
        if self.sync_state() == LedgerSyncState::Current
            && self.responses.missed_purge_count().is_none()
        {
            return;
        }
        let ledger = self.clone();
        let attempt = run_detached(async move {
            match ledger.member() {
                Some(member) => member.catch_up().await,
                None => Ok(()),
            }
        });
        let failure = attempt.await.err();
        let Some(follower) = &self.follower else { return };
        let failure = failure
            .filter(|error| !matches!(error, KeepError::Busy(_)))
            .map(|error| error.to_string());
        let previous_failure =
            std::mem::replace(&mut *follower.last_failure.lock(), failure.clone());
        if let Some(error) = failure.filter(|error| previous_failure.as_ref() != Some(error)) {
            tracing::warn!(
                error,
                "this member cannot get the cluster's ledger, and goes on trying"
            );
        }
    }
}

/// Queries of this member's copy.
impl SiteLedger {
    /// Locks this member's copy of the ledger for reading. The guard must not be held across an `await`.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Ledger> {
        self.copy.read()
    }

    /// Whether this member's copy of the ledger protects any file from eviction.
    pub(crate) fn protects_any(&self) -> bool {
        self.copy.protects_any()
    }
}

/// Methods that change the ledger, or check whether it can be changed.
impl SiteLedger {
    /// Commits a change to the ledger. On success, the change is durable, and each member has either applied it or can no longer serve
    /// reads.
    ///
    /// # Errors
    /// If the change is rejected, nothing has changed. After a cache or cluster failure, the change may still take effect.
    ///
    /// # Cancel safety
    /// The change is applied completely or not at all.
    pub(crate) async fn commit(
        self: &Arc<Self>,
        stamp: ChangeStamp,
        action: Action,
    ) -> Result<Effects, KeepError> {
        let change = Change { stamp: ChangeStamp { member: self.member_id(), ..stamp }, action };
        let Some(member) = self.member() else {
            let ledger = self.clone();
            let write_task = self.runtime.spawn(async move {
                let mut write_guard = ledger.copy.write_lock().await;
                let effects = write_guard.write(change).await?;
                write_guard.finish_discards(&effects.discards).await;
                Ok(effects)
            });
            return write_task.await.map_err(|_| KeepError::STOPPING)?;
        };
        self.require_current().await?;
        self.require(ReleaseFeature::of_action(&change.action)).await?;
        Box::pin(member.commit(change)).await
    }

    /// Commits a ledger change and a cache purge atomically, in the same Raft log entry. Counts only the objects that clients have
    /// uploaded.
    pub(crate) async fn commit_with_purge(
        &self,
        stamp: ChangeStamp,
        command: Command,
        purge: &Purge,
    ) -> Result<Purged, KeepError> {
        let member = self.member().ok_or(KeepError::STOPPING)?;
        let stamp = ChangeStamp { member: self.member_id(), ..stamp };
        let change = Change { stamp, action: Action::Commit(None, command) };
        let (_, objects) = Box::pin(member.commit_with(change, Some(purge))).await?;
        Ok(Purged { objects: objects.unwrap_or_default(), complete: objects.is_some() })
    }

    /// Removes the purged paths from the legacy keep records. Used in a cluster that has not migrated to a ledger yet.
    pub(crate) async fn purge_legacy_keeps(
        self: &Arc<Self>,
        purges: &[Purge],
    ) -> Result<(), KeepError> {
        let Some(member) = self.member() else { return Ok(()) };
        member.follower.legacy_records.lock().await.purge(&**member.cluster, purges).await?;
        self.catch_up().await;
        Ok(())
    }

    /// Whether each other member that answers has a status that passes `is_fit`.
    pub(crate) async fn are_peers(&self, is_fit: impl Fn(&LedgerStatus) -> bool) -> bool {
        let Some(member) = self.member() else { return true };
        let is_unfit = |(_, peer): &(_, _)| matches!(peer, PeerLedgerStatus::Reported(status) if !is_fit(status));
        !member.peer_statuses().await.iter().any(is_unfit)
    }

    /// Whether all other reachable members have an up-to-date ledger. Background changes are postponed until then. A member that is still
    /// downloading the ledger would miss such a change, and its clients would have to wait while it catches up.
    pub(crate) async fn are_peers_current(&self) -> bool {
        self.are_peers(|status| status.standing == LedgerSyncState::Current).await
    }

    /// Removes the legacy keep records (an earlier release's eviction protection) from the Raft log. The ledger replaces them, so this does
    /// nothing until every voter has stored the ledger.
    pub(crate) async fn drop_legacy_keeps(&self) -> Result<(), KeepError> {
        let Some(member) = self.member().filter(|member| !member.cluster.records().is_empty())
        else {
            return Ok(());
        };
        let has_stored = |peer: PeerLedgerStatus| match peer {
            PeerLedgerStatus::Reported(status) => {
                status.standing == LedgerSyncState::Current && status.is_stored
            }
            PeerLedgerStatus::OlderRelease => false,
            PeerLedgerStatus::Unreachable(is_voter) => !is_voter,
        };
        let local_standing =
            PeerLedgerStatus::Reported(catch_up::status(&self.copy, member.follower));
        if member
            .peer_statuses()
            .await
            .into_iter()
            .map(|(_, peer)| peer)
            .chain([local_standing])
            .all(has_stored)
        {
            legacy::remove_all(&**member.cluster).await?;
        }
        Ok(())
    }

    /// Waits until this node has applied all ledger changes that were acknowledged before the call.
    ///
    /// # Errors
    /// The member cannot reach a majority or is behind, or the cluster has no ledger yet.
    pub(crate) async fn require_current(&self) -> Result<(), KeepError> {
        let Some(member) = self.member() else { return Ok(()) };
        self.require_majority()?;
        let mut state_rx = member.follower.sync_state_tx.subscribe();
        drop(
            timeout(COMMAND_TIMEOUT, state_rx.wait_for(|state| *state == LedgerSyncState::Current))
                .await,
        );
        if !member.cluster.may_serve() && !member.cluster.ready(COMMAND_TIMEOUT).await {
            return Err(
                straightway_cluster::ClusterError::NoQuorum { waited: COMMAND_TIMEOUT }.into()
            );
        }
        match self.sync_state() {
            LedgerSyncState::Current => Ok(()),
            LedgerSyncState::Unswitched => Err(NOT_MIGRATED_ERROR),
            LedgerSyncState::Switching | LedgerSyncState::Behind => Err(BEHIND_ERROR),
        }
    }

    /// Returns whether the cluster records eviction protection in a ledger, rather than in legacy keep records. If this member does not
    /// know yet, waits a few seconds. Always `true` on a standalone node.
    pub(crate) async fn has_migrated(&self) -> Result<bool, KeepError> {
        let Some(follower) = &self.follower else { return Ok(true) };
        self.require_majority()?;
        let is_known = |state: &LedgerSyncState| {
            matches!(state, LedgerSyncState::Current | LedgerSyncState::Unswitched)
        };
        drop(timeout(COMMAND_TIMEOUT, follower.sync_state_tx.subscribe().wait_for(is_known)).await);
        Some(self.sync_state())
            .filter(is_known)
            .map(|state| state == LedgerSyncState::Current)
            .ok_or(BEHIND_ERROR)
    }

    /// Fails if a member that answers runs a release without the `needed` feature.
    pub(crate) async fn require(&self, needed: Option<ReleaseFeature>) -> Result<(), KeepError> {
        match needed {
            Some(it) if !self.are_peers(|status| it.is_in(status)).await => Err(it.error()),
            _ => Ok(()),
        }
    }

    /// Returns the wall-clock times of all reachable members in milliseconds, sorted. Callers use the median, so that one wrong clock does
    /// no harm.
    pub(crate) async fn member_clocks_ms(&self) -> Vec<u64> {
        let mut clocks_ms = Vec::new();
        if let Some(member) = self.member() {
            for (_, peer) in member.peer_statuses().await {
                clocks_ms.extend(if let PeerLedgerStatus::Reported(status) = peer {
                    Some(status.time_ms)
                } else {
                    None
                });
            }
        }
        clocks_ms.push(now_ms());
        clocks_ms.sort_unstable();
        clocks_ms
    }
}

/// The ledger's synchronization state within its cluster.
impl SiteLedger {
    /// Returns the handle to the cluster, or `None` if the node is standalone or has not joined yet.
    pub(crate) fn cluster(&self) -> Option<&Arc<dyn ClusterLink>> {
        self.cluster.get()
    }

    /// Returns this node's member ID, or `None` if the node is standalone or has not joined yet.
    pub(crate) fn member_id(&self) -> Option<u64> {
        self.cluster().map(|cluster| cluster.id())
    }

    /// Returns whether this ledger copy is in sync with the cluster. A standalone node is always [`LedgerSyncState::Current`].
    pub(crate) fn sync_state(&self) -> LedgerSyncState {
        self.follower.as_ref().map_or(LedgerSyncState::Current, LogFollower::sync_state)
    }

    /// Whether this member has missed changes to the cluster's ledger and must catch up.
    pub fn is_behind(&self) -> bool {
        self.follower.as_ref().is_some_and(LogFollower::is_behind)
    }

    /// Whether this member is known to be cut off from the majority. Does not wait.
    pub(crate) fn lacks_majority(&self) -> bool {
        self.cluster().is_some_and(|cluster| self.majority_watch.is_lost(&**cluster))
    }

    pub(crate) fn require_majority(&self) -> Result<(), KeepError> {
        if self.lacks_majority() { Err(NO_MAJORITY_ERROR) } else { Ok(()) }
    }

    pub(crate) fn set_serve_without_majority(&self, is_allowed: bool) {
        self.may_serve_without_majority.store(is_allowed, Ordering::Relaxed);
    }

    /// Whether this member is partitioned but still serves its kept files, as `--serve-without-majority` allows. Always `false` if the
    /// member knows that it has missed changes.
    pub(crate) fn serves_without_majority(&self) -> bool {
        self.may_serve_without_majority.load(Ordering::Relaxed)
            && self.lacks_majority()
            && !self.is_behind()
            && self.responses.missed_purge_count().is_none()
    }

    /// Waits briefly for this member's ledger to catch up, if it is behind. Returns `false` if the ledger is still behind.
    pub(crate) async fn wait_for_catch_up(&self) -> bool {
        if let Some(follower) = self.follower.as_ref().filter(|follower| follower.is_behind())
            && !self.lacks_majority()
        {
            drop(
                timeout(
                    REQUEST_TIMEOUT,
                    follower
                        .sync_state_tx
                        .subscribe()
                        .wait_for(|state| *state != LedgerSyncState::Behind),
                )
                .await,
            );
        }
        !self.is_behind()
    }

    /// Whether the ledger may contain any own version. Lock-free, because every request of a mirror calls this.
    pub(crate) fn may_have_own_names(&self) -> bool {
        self.copy.may_have_own_names() || self.is_behind() || self.expected.may_miss_any()
    }

    /// Whether `name` has an own version at one of the mirrors that pass `mirror_filter`.
    pub(crate) async fn ownership(
        &self,
        name: &ArtifactName,
        mirror_filter: impl Fn(&Ledger, &MirrorId) -> bool,
    ) -> Ownership {
        let repository = name.repository.as_str();
        // Only a model can be published without a reservation, so no other request is worth delaying.
        let is_current = if name.kind.family() == Family::Hub {
            self.wait_for_catch_up().await
        } else {
            !self.is_behind()
        };
        let ledger = self.copy.read();
        let has_name = |mirror: &MirrorId| {
            ledger.is_own_name(&RepositoryId::new(mirror.clone(), repository))
                && mirror_filter(&ledger, mirror)
        };
        if ledger.mirrors().any(has_name) || self.expected.misses_own_name(&ledger, repository) {
            Ownership::Own
        } else if !is_current || has_lost_own_names(&ledger) {
            Ownership::Unknown
        } else {
            Ownership::Service
        }
    }

    /// Applies a Raft log entry. Returns `true` if the caller must treat the entry as a missed purge: it could not be applied, and it might
    /// have removed cached responses.
    pub(crate) async fn apply_entry(&self, index: u64, entry: &[u8]) -> bool {
        match &self.follower {
            Some(follower) => {
                follower.apply(&self.copy, self.cluster().map(Arc::as_ref), index, entry).await
            }
            None => false,
        }
    }

    /// Marks the ledger as outdated, because a Raft snapshot has replaced the log entries up to `index`. Snapshots do not include the
    /// ledger.
    pub(crate) async fn skip_entries(&self, index: u64) {
        if let Some(follower) = &self.follower {
            follower.skip_entries(index).await;
        }
    }

    pub(crate) fn handle_status_call(&self) -> Result<MemberAnswer, CallError> {
        let follower = self.follower.as_ref().ok_or("it is in no cluster")?;
        Ok(MemberAnswer::LedgerStatus(catch_up::status(&self.copy, follower)))
    }

    pub(crate) async fn handle_copy_call(&self) -> Result<MemberAnswer, CallError> {
        let transfer = self.member().ok_or("it is starting")?.snapshot_for_transfer().await;
        Ok(MemberAnswer::LedgerCopy(Box::new(transfer.ok_or("it lacks changes itself")?)))
    }

    fn member(&self) -> Option<MemberLedger<'_>> {
        Some(MemberLedger {
            copy: &self.copy,
            responses: &self.responses,
            follower: self.follower.as_ref()?,
            cluster: self.cluster.get()?,
        })
    }
}

/// Performs startup recovery on a standalone node. If purges may have been missed, drops the responses that could be affected. Also ends
/// the previous process's leases (temporary eviction protection).
async fn recover_standalone(copy: &LedgerCopy) -> Result<(), KeepError> {
    let responses = &copy.storage.responses;
    let mut write_guard = copy.write_lock().await;
    if let Some(doubt_marker) = responses.missed_purge_count() {
        let spared_files = spared::all_files_of(&copy.read());
        responses.purge_all_except(spared_files).await?;
        // Clear the marker for missed purges only if the cache is not a cluster member's. A member that runs standalone still has to learn
        // what its cluster has purged.
        if write_guard.stored_log_position().is_none() && !write_guard.is_provisional() {
            responses.clear_missed_purges(doubt_marker).await;
        }
    }
    if !copy.read().leases().is_empty() {
        write_guard.fork().await.unwrap_or_else(|error| log_write_failure(&error));
    }
    Ok(())
}

/// Runs `change` in a separate task, so that it completes even if the caller is cancelled. Cache writes continue after cancellation, so
/// stopping halfway would leave the ledger and the cache inconsistent.
pub(crate) async fn run_detached<T: Send + 'static>(
    change: impl Future<Output = Result<T, KeepError>> + Send + 'static,
) -> Result<T, KeepError> {
    tokio::spawn(change).await.map_err(|_| KeepError::Cache(CacheError::Closed))?
}
