//! Runs replication passes on all members on demand: for the files of a command, and before a member is removed. A new member also runs
//! passes until it has its replicas.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::replicator::{POLL_TIMEOUT, Replicator};
use crate::cluster::{MemberAnswer, MemberCall, ReplicationPassReport, try_call};
use crate::error::KeepError;

/// Maximum number of rounds, in each of which every member runs one replication pass. Four are typical: free space, copy, release surplus
/// copies, and confirm.
const MAX_ROUNDS: usize = 12;
/// Maximum number of replication rounds without progress before a command stops waiting.
const MAX_IDLE_ROUNDS: usize = 3;
/// The pause after a replication round that made no progress.
const IDLE_ROUND_DELAY: Duration = Duration::from_millis(200);
/// A member ID that no real member has. Sending it as the `leaving` member cancels a member removal in progress.
const NO_MEMBER: u64 = 0;
/// How long a new member keeps trying to fetch its replicas without making progress.
const REPLICA_FETCH_IDLE_TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum number of requested replication passes that run concurrently.
const MAX_CONCURRENT_PASSES: usize = 64;

impl Replicator {
    /// Runs replication passes until all reachable voters have their replicas, or until this member has made no progress for
    /// [`REPLICA_FETCH_IDLE_TIMEOUT`].
    pub(in crate::keep) async fn fetch_assigned_replicas(&self) {
        let mut last_progress_at = Instant::now();
        while last_progress_at.elapsed() < REPLICA_FETCH_IDLE_TIMEOUT {
            // Trust the pass only if this member is up to date and can reach another member. A pass would wrongly find nothing missing if
            // it did not know the kept files or their replicas.
            let can_reach_peers =
                !self.other_members().is_empty() || self.cluster.members().len() == 1;
            let is_current = can_reach_peers && self.cluster.ready(POLL_TIMEOUT).await;
            self.ledger.catch_up().await;
            let mut listing_time = Duration::ZERO;
            let report = self.run_pass(None, &mut listing_time).await;
            if is_current && !report.is_unsettled {
                return;
            }
            if report.has_changed || !self.cluster.may_serve() {
                last_progress_at = Instant::now();
            }
            sleep(IDLE_ROUND_DELAY.max(listing_time * 4).min(POLL_TIMEOUT)).await;
        }
        tracing::warn!(
            "replicas of kept files may still be missing; check `straightway stat` before you stop another member"
        );
    }

    /// Asks all reachable members to reserve cache space for the files of running commands, and waits for them. Members release surplus
    /// replicas in the process.
    pub(in crate::keep) async fn reserve_space(self: &Arc<Self>) {
        self.run_rounds(Some(&[]), None).await;
    }

    /// Moves the replicas of `member` to the other voters. Fails if removing the member would still lose kept files. Does nothing if the
    /// member is unreachable or is the only voter.
    pub(in crate::keep) async fn drain(self: &Arc<Self>, member: u64) -> Result<(), KeepError> {
        let has_files = self.ledger.protects_any() || !self.ledger.wait_for_catch_up().await;
        if !has_files
            || self.cluster.member(member).is_none()
            || !self.cluster.answers(member)
            || self.voters().iter().all(|voter| voter.id == member)
        {
            return Ok(());
        }
        self.require_no_other_leaving(Some(member))?;
        let reports = self.run_rounds(None, Some(member)).await;
        let mut voter_reports = reports.iter().filter(|(id, _)| self.cluster.is_lasting(**id));
        let has_room = !self.cluster.is_lasting(member) || self.placement().unplaced_bytes == 0;
        if has_room
            && self.leaving_member() == Some(member)
            && voter_reports.any(|(_, report)| !report.has_failed && report.at_stake == 0)
        {
            return Ok(());
        }
        self.run_rounds(None, Some(NO_MEMBER)).await;
        Err(KeepError::NoSpace(format!(
            "member {member} may have the only copy of kept files, which the others could not take; upgrade all members, add a voter, or release keeps. To remove it and lose those files, stop it first"
        )))
    }

    /// Fails if a member other than `leaving_member` is already being removed. Two members that leave concurrently could each count on the
    /// other's replica, and so lose a file.
    fn require_no_other_leaving(&self, leaving_member: Option<u64>) -> Result<(), KeepError> {
        let leaving_pair = leaving_member.filter(|id| *id != NO_MEMBER).zip(self.leaving_member());
        if leaving_pair
            .is_some_and(|(id, other)| id != other && self.cluster.member(other).is_some())
        {
            return Err(KeepError::Busy(
                "another member is being removed; try again when that has ended",
            ));
        }
        Ok(())
    }

    /// Runs replication passes on all reachable members, in rounds, until there is no more progress. `names` restricts the passes to some
    /// kept artifacts or leases, and `leaving_member` is a member to move replicas away from. Returns the last round's reports, by member
    /// ID.
    pub(in crate::keep) async fn run_rounds(
        self: &Arc<Self>,
        names: Option<&[String]>,
        leaving_member: Option<u64>,
    ) -> BTreeMap<u64, ReplicationPassReport> {
        let mut reports = BTreeMap::new();
        let mut idle_rounds = 0;
        for _ in 0..MAX_ROUNDS {
            let pass_id = getrandom::u64().unwrap_or_default();
            let mut members = self.other_members();
            members.push(self.cluster.id());
            reports.clear();
            // Also poll the members that have finished, because each poll restarts the timer that excludes the leaving member from replica
            // assignment.
            while members.iter().any(|id| !reports.contains_key(id)) {
                let calls = members.drain(..).map(|id| async move {
                    let names = names.map(<[_]>::to_vec);
                    let report = if id == self.cluster.id() {
                        let report = self.poll_pass(pass_id, names, leaving_member).await;
                        report
                            .inspect_err(|error| tracing::debug!(%error, "the local pass failed"))
                            .ok()?
                    } else {
                        let call =
                            MemberCall::Pass { number: pass_id, names, leaving: leaving_member };
                        let MemberAnswer::Pass(report) = try_call(&*self.cluster, id, call).await?
                        else {
                            return None;
                        };
                        report
                    };
                    Some((id, report))
                });
                for (id, report) in join_all(calls).await.into_iter().flatten() {
                    members.push(id);
                    reports.extend(report.map(|report| (id, report)));
                }
            }
            if !reports.values().any(|report| report.has_changed) {
                idle_rounds += 1;
                if idle_rounds == MAX_IDLE_ROUNDS
                    || !reports.values().any(|report| report.is_unsettled)
                {
                    break;
                }
                sleep(IDLE_ROUND_DELAY).await;
            }
        }
        reports
    }

    /// Starts the replication pass `pass_id` unless it has already started, and waits up to [`POLL_TIMEOUT`] for its report.
    /// Returns `None` if the pass is still running.
    pub(in crate::keep) async fn poll_pass(
        self: &Arc<Self>,
        pass_id: u64,
        names: Option<Vec<String>>,
        leaving_member: Option<u64>,
    ) -> Result<Option<ReplicationPassReport>, KeepError> {
        self.require_no_other_leaving(leaving_member)?;
        let mut report_receiver = {
            let mut state = self.state.lock();
            state.last_poll = Some(Instant::now());
            if let Some(id) = leaving_member {
                state.leaving_member = (id != NO_MEMBER).then(|| (id, Instant::now()));
            }
            if state.passes.len() >= MAX_CONCURRENT_PASSES && !state.passes.contains_key(&pass_id) {
                state.passes.retain(|_, receiver| receiver.has_changed().is_ok());
                if state.passes.len() >= MAX_CONCURRENT_PASSES {
                    return Err(KeepError::Busy("too many keeps are being made; try again"));
                }
            }
            let start_pass = || {
                let (sender, receiver) = watch::channel(None);
                let replicator = self.clone();
                tokio::spawn(async move {
                    replicator.ledger.catch_up().await;
                    sender.send_replace(Some(
                        replicator.run_pass(names.as_deref(), &mut Duration::default()).await,
                    ));
                });
                receiver
            };
            state.passes.entry(pass_id).or_insert_with(start_pass).clone()
        };
        match timeout(POLL_TIMEOUT, report_receiver.wait_for(Option::is_some)).await {
            Ok(Ok(pass_report)) => Ok(*pass_report),
            Ok(Err(_)) => Err(KeepError::STOPPING),
            Err(_) => Ok(None),
        }
    }
}
