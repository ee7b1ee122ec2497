//! Synchronizes a member's ledger copy with the cluster.
//!
//! Raft snapshots do not include the ledger. An outdated member therefore merges its local-only content into the cluster's ledger, and then
//! downloads the ledger from an up-to-date member. If no member is up to date, the best copy becomes the cluster's ledger, which is called
//! *founding*. The same procedure handles a new cluster, an upgrade, a join, a rescue, and a lost or restored disk.
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use straightway_cluster::ClusterError;
use straightway_ledger::{Action, Change, ChangeStamp, Command, Effects, LeaseId, Ledger};
use straightway_mirrors::record::RecordKind;
use straightway_proxy::ResponseStore;
use straightway_proxy::clock::now_ms;
use tokio::time::{Instant, timeout_at};

use super::allowance::time_allowance;
use super::copy::{LedgerCopy, LedgerWriteGuard, json_line, log_write_failure, run_blocking};
use super::entry;
use super::follower::{BootstrapAttempt, LogFollower};
use super::found::is_salvaged;
use super::ids::blank_ledger;
use super::legacy::{LegacyRecords, migrate};
use super::spared;
use crate::cluster::{
    ClusterLink, LedgerStatus, LedgerSyncState, LedgerTransfer, MemberAnswer, MemberCall,
};
use crate::error::KeepError;

/// Timeout for reaching a quorum, and for a request for another member's ledger status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for another member to start sending its ledger copy.
const COPY_TIMEOUT: Duration = Duration::from_mins(1);
const OUTCOME_UNKNOWN_ERROR: KeepError = KeepError::Busy(
    "this member has fallen behind, so it cannot tell whether the command has taken effect; repeat it",
);

/// The components that a member needs to synchronize its ledger copy with the cluster.
#[derive(Clone, Copy)]
pub(super) struct MemberLedger<'a> {
    pub(super) copy: &'a LedgerCopy,
    pub(super) responses: &'a ResponseStore,
    pub(super) follower: &'a LogFollower,
    pub(super) cluster: &'a Arc<dyn ClusterLink>,
}

/// The result of asking another member for the status of its ledger copy.
#[derive(Debug, Clone, Copy)]
pub(super) enum PeerLedgerStatus {
    Reported(LedgerStatus),
    /// The member runs an older release, which has no ledger.
    OlderRelease,
    /// The member did not respond. The flag is `true` if the member is a [voter](ClusterLink::is_lasting).
    Unreachable(bool),
}

/// The next action for a member whose ledger copy is not up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CatchUpStep {
    CopyFrom(u64),
    Bootstrap,
    /// Continue to use the legacy keep records, because the cluster has no ledger yet. Another member must first create the ledger or be
    /// upgraded.
    ServeLegacy,
    /// Try again later. Either an unreachable member may have the up-to-date ledger, or it is another member's job to create the ledger.
    Wait,
}

/// Decides the next action for a member whose ledger copy is not up to date. `was_current` is `true` if the copy was once in sync with this
/// cluster.
fn next_step(
    member: u64,
    status: LedgerStatus,
    was_current: bool,
    peers: &[(u64, PeerLedgerStatus)],
) -> CatchUpStep {
    let sync_state_of = |peer: &PeerLedgerStatus| match peer {
        PeerLedgerStatus::Reported(status) => Some(status.standing),
        PeerLedgerStatus::OlderRelease => Some(LedgerSyncState::Unswitched),
        PeerLedgerStatus::Unreachable(_) => None,
    };
    if let Some((current_member, _)) =
        peers.iter().find(|(_, peer)| sync_state_of(peer) == Some(LedgerSyncState::Current))
    {
        return CatchUpStep::CopyFrom(*current_member);
    }
    let is_outranked = |(peer_id, peer): &(u64, PeerLedgerStatus)| match peer {
        PeerLedgerStatus::Reported(peer_status) => {
            (peer_status.rank, member) < (status.rank, *peer_id)
        }
        PeerLedgerStatus::OlderRelease => false,
        PeerLedgerStatus::Unreachable(is_voter) => !is_voter,
    };
    let is_unswitched = |sync_state| sync_state == Some(LedgerSyncState::Unswitched);
    if status.rank > 0 && peers.iter().all(is_outranked) {
        CatchUpStep::Bootstrap
    } else if is_unswitched(Some(status.standing))
        || status.standing == LedgerSyncState::Behind
            && !was_current
            && peers.iter().any(|(_, peer)| is_unswitched(sync_state_of(peer)))
    {
        CatchUpStep::ServeLegacy
    } else {
        CatchUpStep::Wait
    }
}

/// Builds this member's response to [`MemberCall::LedgerStatus`], which describes how up to date its ledger copy is.
pub(super) fn status(copy: &LedgerCopy, follower: &LogFollower) -> LedgerStatus {
    let ledger = copy.read();

    let rank = match ledger.last_change_number() {
        _ if follower.is_ledger_missing() => 0,
        0 => 1,
        _ if is_salvaged(&ledger) => 2,
        number => 2 + number,
    };
    LedgerStatus {
        standing: follower.sync_state(),
        rank,
        is_stored: copy.is_stored(),
        time_ms: now_ms(),
        has_own_packages: true,
        spares_own: true,
        record_kinds: RecordKind::ALL.len(),
        prunes_with_tags: true,
        has_labels: true,
        has_successors: true,
    }
}

impl MemberLedger<'_> {
    /// Makes one attempt to bring the ledger copy up to date. If this member may have missed purges, then drops the cached responses that
    /// could be affected.
    pub(super) async fn catch_up(self) -> Result<(), KeepError> {
        let mut legacy = self.follower.legacy_records.lock().await;
        if self.follower.sync_state() != LedgerSyncState::Current {
            self.take_step(&mut legacy).await?;
        }
        if self.follower.sync_state() == LedgerSyncState::Current {
            legacy.clear();
        }
        self.resolve_doubt(LedgerSyncState::Current).await
    }

    /// If the cache may have missed purges, drops all responses that the ledger does not list, and lets the cache serve again. This is safe
    /// only while the ledger includes every purge, so it does nothing unless the member is still in the sync state `expected_state`.
    async fn resolve_doubt(self, expected_state: LedgerSyncState) -> Result<(), KeepError> {
        let responses = self.responses;
        // Read `doubt_marker` before the sync state. A member that misses a purge is marked as behind before the marker changes, so this
        // order cannot pair a new marker with an old sync state.
        let Some(doubt_marker) = responses.missed_purge_count() else { return Ok(()) };
        let _state = self.follower.state.lock().await;
        if self.follower.sync_state() == expected_state {
            let spared_files = spared::all_files_of(&self.copy.read());
            responses.purge_all_except(spared_files).await?;
            responses.clear_missed_purges(doubt_marker).await;
        }
        Ok(())
    }

    /// Takes a ledger snapshot for [`MemberCall::LedgerCopy`]. Returns `None` if this member's copy is not up to date.
    pub(super) async fn snapshot_for_transfer(self) -> Option<LedgerTransfer> {
        let applied_index = self.cluster.applied();
        let state = self.follower.state.lock().await;
        (self.follower.sync_state() == LedgerSyncState::Current).then(|| LedgerTransfer {
            index: applied_index.max(state.watermark.place.index),
            snapshot: self.copy.read().snapshot().clone(),
        })
    }

    pub(super) async fn peer_statuses(self) -> Vec<(u64, PeerLedgerStatus)> {
        let mut other_members = self.cluster.members();
        other_members.retain(|member| *member != self.cluster.id());
        let query_member = |member| async move {
            let peer =
                match self.cluster.call(member, MemberCall::LedgerStatus, STATUS_TIMEOUT).await {
                    Ok(MemberAnswer::LedgerStatus(status)) => PeerLedgerStatus::Reported(status),
                    Err(error) if error.is_unknown_call() => PeerLedgerStatus::OlderRelease,
                    _ => PeerLedgerStatus::Unreachable(self.cluster.is_lasting(member)),
                };
            (member, peer)
        };
        join_all(other_members.into_iter().map(query_member).collect::<Vec<_>>()).await
    }

    /// Commits `change` through the Raft log, and returns its effects on this member's copy.
    pub(super) async fn commit(self, change: Change) -> Result<Effects, KeepError> {
        self.commit_with(change, None).await?.0.unwrap_or(Err(OUTCOME_UNKNOWN_ERROR))
    }

    /// Commits `change` and `purge` in one entry. Returns what this member knows of the change's outcome and of the number of purged objects.
    pub(super) async fn commit_with(
        self,
        change: Change,
        purge: Option<&straightway_cache::Purge>,
    ) -> Result<(Option<Result<Effects, KeepError>>, Option<u64>), KeepError> {
        let change_id = getrandom::u64().unwrap_or_default();
        let pending_change = self.follower.await_change(change_id);
        let allowance = time_allowance(self.copy);
        let is_timeout =
            |error: &KeepError| matches!(error, KeepError::Cluster(ClusterError::Timeout { .. }));
        let error = match self.propose(change_id, &json_line(&change), purge).await {
            Ok(objects) => return Ok((pending_change.outcome(), Some(objects))),
            Err(error) if is_timeout(&error) => error,
            Err(error) => return Err(error),
        };
        // Applying a large change takes longer than the log waits. The follower holds its state meanwhile.
        let deadline = Instant::now() + allowance;
        drop(timeout_at(deadline, self.follower.state.lock()).await);
        let Some(outcome) = pending_change.outcome() else { return Err(error) };
        // A later entry confirms that each member has applied the change or cannot serve. No lease has this ID.
        let barrier = json_line(&Change {
            stamp: ChangeStamp::default(),
            action: Action::EndLease(LeaseId(0)),
        });
        while Instant::now() < deadline {
            match self.propose(getrandom::u64().unwrap_or_default(), &barrier, None).await {
                Err(error) if is_timeout(&error) => {}
                result => return result.map(|_| (Some(outcome), None)),
            }
        }
        Err(error)
    }

    /// Appends the ledger change `json` to the Raft log, split over several entries if needed. `change_id` identifies the change in those
    /// entries. The last entry also carries `purge`, if given. Returns the number of purged objects.
    async fn propose(
        self,
        change_id: u64,
        json: &[u8],
        purge: Option<&straightway_cache::Purge>,
    ) -> Result<u64, KeepError> {
        /// Maximum number of log entries appended concurrently.
        const AT_ONCE: usize = 8;
        let Some((parts, final_entry)) = entry::encode_change(change_id, json) else {
            let message =
                "the command is too large for the cluster's log; name fewer artifacts at a time";
            return Err(KeepError::Invalid(message.to_owned()));
        };
        for batch in parts.chunks(AT_ONCE) {
            let appends: Vec<_> =
                batch.iter().map(|part| self.cluster.append(part, None)).collect();
            futures_util::future::try_join_all(appends).await?;
        }
        Ok(self.cluster.append(&final_entry, purge).await?)
    }

    async fn take_step(self, legacy: &mut LegacyRecords) -> Result<(), KeepError> {
        // Read `doubt_marker`, the marker for missed purges, before waiting for the log. It is set before a Raft snapshot is installed, so
        // the wait then covers that installation.
        let doubt_marker = self.responses.missed_purge_count();
        self.await_log().await?;
        if legacy.is_from_other_cluster(self.cluster.cluster_id().as_deref()) {
            let mut write_guard = self.copy.write_lock().await;
            if write_guard.is_provisional() {
                write_guard.store(None).await?;
            }
            legacy.clear();
        }
        let watermark = self.follower.state.lock().await.watermark;
        let was_current = self
            .copy
            .write_lock()
            .await
            .stored_log_position()
            .is_some_and(|position| position.folder == watermark.place.folder);
        let status = status(self.copy, self.follower);
        match next_step(self.cluster.id(), status, was_current, &self.peer_statuses().await) {
            CatchUpStep::CopyFrom(member) => self.copy_from(member).await,
            CatchUpStep::Bootstrap => {
                let records = self.cluster.records();
                if !was_current {
                    self.follow_legacy(legacy, doubt_marker).await?;
                }
                let attempt_id = getrandom::u64().unwrap_or_default();
                self.follower.state.lock().await.founding =
                    Some(BootstrapAttempt { id: attempt_id, records });
                Ok(self
                    .cluster
                    .append(&entry::encode_bootstrap(attempt_id), None)
                    .await
                    .map(drop)?)
            }
            CatchUpStep::ServeLegacy => {
                self.follow_legacy(legacy, doubt_marker).await?;
                let state = self.follower.state.lock().await;
                if self.follower.sync_state() == LedgerSyncState::Behind
                    && state.watermark == watermark
                {
                    self.follower.become_unswitched(&state).await;
                }
                Ok(())
            }
            CatchUpStep::Wait => Ok(()),
        }
    }

    async fn copy_from(self, member: u64) -> Result<(), KeepError> {
        let mut peer_copy = self.fetch(member).await?;
        let local_content = self
            .follower
            .state
            .lock()
            .await
            .content_to_merge(&self.copy.write_lock().await, self.copy);
        if let Some(content) =
            local_content.filter(|content| !peer_copy.1.position().covers(content.position()))
        {
            let action = Action::Commit(None, Command::Merge(Box::new(content)));
            peer_copy.1.check(&action)?;
            let change = Change {
                stamp: ChangeStamp { time_ms: now_ms(), ..ChangeStamp::default() },
                action,
            };
            let json = run_blocking(move || json_line(&change)).await?;
            self.propose(getrandom::u64().unwrap_or_default(), &json, None).await?;
            peer_copy = self.fetch(member).await?;
        }
        let (index, ledger) = peer_copy;
        // Wait until this member has seen the log entry of every change in the downloaded ledger. If one of those changes removed
        // responses, the `doubt_marker` read below then shows the missed purge.
        self.await_log().await?;
        let mut state = self.follower.state.lock().await;
        let mut write_guard = self.copy.write_lock().await;
        let lacks_local_content = state
            .content_to_merge(&write_guard, self.copy)
            .is_some_and(|content| !ledger.position().covers(content.position()));
        if index < state.required_index
            || lacks_local_content
            || self.follower.sync_state() == LedgerSyncState::Current
        {
            return Ok(());
        }
        let doubt_marker = self.responses.missed_purge_count();
        self.replace(&mut write_guard, ledger, doubt_marker, false).await?;
        self.follower.become_current(&mut state, &mut write_guard, self.copy, index).await;
        if let Some(marker) = doubt_marker {
            self.responses.clear_missed_purges(marker).await;
        }
        Ok(())
    }

    /// Builds a provisional ledger while the cluster has none yet. Its source is the legacy keep records, in which an earlier release wrote
    /// eviction protection to the Raft log. `doubt_marker` is `Some` if this member may have missed purges.
    async fn follow_legacy(
        self,
        legacy: &mut LegacyRecords,
        doubt_marker: Option<u64>,
    ) -> Result<(), KeepError> {
        let has_changed = legacy.reload(&**self.cluster).await?;
        if !has_changed && (doubt_marker.is_none() || legacy.is_empty()) {
            return self.resolve_doubt(LedgerSyncState::Unswitched).await;
        }
        let mut state = self.follower.state.lock().await;
        let mut write_guard = self.copy.write_lock().await;
        if self.follower.sync_state() == LedgerSyncState::Current {
            return Ok(());
        }
        if !write_guard.is_provisional() {
            state.own_ledger = Some(self.copy.read().clone());
        }
        let mut ledger = state.own_ledger.clone().unwrap_or_else(blank_ledger);
        let records = legacy.records();
        let ledger = run_blocking(move || {
            migrate(&mut ledger, records.iter().map(Arc::as_ref));
            ledger
        });
        self.replace(&mut write_guard, ledger.await?, doubt_marker, true).await?;
        write_guard.protect_provisionally().await.unwrap_or_else(|error| log_write_failure(&error));
        if let Some(marker) = doubt_marker {
            self.responses.clear_missed_purges(marker).await;
        }
        Ok(())
    }

    /// Replaces this member's ledger copy with `ledger`. `doubt_marker` is `Some` if the member may have missed purges. In that case, first
    /// compares the two ledgers and drops the cached responses that may have been purged.
    async fn replace(
        self,
        write_guard: &mut LedgerWriteGuard<'_>,
        ledger: Ledger,
        doubt_marker: Option<u64>,
        is_provisional: bool,
    ) -> Result<(), KeepError> {
        if doubt_marker.is_some() {
            let spared_files = spared::unpurged_between(&self.copy.read(), &ledger);
            self.responses.purge_all_except(spared_files).await?;
        }
        write_guard.replace(ledger, is_provisional);
        Ok(())
    }

    /// Downloads the ledger from an up-to-date member. Returns it with the last log index that it includes.
    async fn fetch(self, member: u64) -> Result<(u64, Ledger), KeepError> {
        match self.cluster.call(member, MemberCall::LedgerCopy, COPY_TIMEOUT).await {
            Ok(MemberAnswer::LedgerCopy(transfer)) => {
                run_blocking(move || (transfer.index, Ledger::restore(transfer.snapshot))).await
            }
            Ok(_) => Err(KeepError::MemberUnreachable(format!(
                "member {member} has not sent its ledger"
            ))),
            Err(reason) => Err(KeepError::MemberUnreachable(format!(
                "member {member} has not sent its ledger, because {reason}"
            ))),
        }
    }

    async fn await_log(self) -> Result<(), KeepError> {
        if self.cluster.ready(STATUS_TIMEOUT).await {
            return Ok(());
        }
        Err(KeepError::Busy("no majority of the members answers; start the others"))
    }
}

#[cfg(test)]
mod tests {
    use LedgerSyncState::{Behind, Current, Switching, Unswitched};

    use super::CatchUpStep::{Bootstrap, CopyFrom, ServeLegacy, Wait};
    use super::PeerLedgerStatus::{OlderRelease, Reported, Unreachable};
    use super::*;

    #[test]
    fn a_member_founds_the_ledger_only_if_no_better_copy_can_exist() {
        let status = |sync_state, rank| LedgerStatus {
            standing: sync_state,
            rank,
            is_stored: true,
            time_ms: 0,
            has_own_packages: true,
            spares_own: true,
            record_kinds: RecordKind::ALL.len(),
            prunes_with_tags: true,
            has_labels: true,
            has_successors: true,
        };
        let peer = |sync_state, rank| Reported(status(sync_state, rank));
        for (what, sync_state, rank, was_current, first, third, step) in [
            ("a current member", Behind, 9, true, Unreachable(true), peer(Current, 1), CopyFrom(3)),
            ("the best copy", Behind, 9, true, peer(Behind, 8), peer(Behind, 9), Bootstrap),
            ("an equal copy", Behind, 9, true, peer(Behind, 9), peer(Behind, 1), Wait),
            ("an absent voter", Behind, 9, true, Unreachable(true), peer(Behind, 1), Wait),
            ("an absent learner", Behind, 9, true, Unreachable(false), peer(Behind, 1), Bootstrap),
            ("only lost disks", Behind, 0, false, Unreachable(false), peer(Behind, 0), Wait),
            ("an upgrade", Unswitched, 9, false, OlderRelease, peer(Unswitched, 1), ServeLegacy),
            ("its end", Unswitched, 9, false, peer(Unswitched, 1), peer(Unswitched, 1), Bootstrap),
            ("a snapshot during it", Behind, 9, false, OlderRelease, OlderRelease, ServeLegacy),
            (
                "a founder that is away",
                Switching,
                9,
                false,
                Unreachable(true),
                peer(Unswitched, 1),
                Wait,
            ),
            (
                "a late member of an older release",
                Behind,
                9,
                true,
                OlderRelease,
                peer(Behind, 1),
                Wait,
            ),
        ] {
            assert_eq!(
                next_step(2, status(sync_state, rank), was_current, &[(1, first), (3, third)]),
                step,
                "{what}"
            );
        }
    }
}
