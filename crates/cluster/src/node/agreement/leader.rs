//! Sends this node's requests to the current Raft leader: proposals, linearizable reads and confirmations of purges.
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::catalogue::{Command, Op, Outcome, RequestId};
use crate::consensus::NotProposed;
use crate::error::ClusterError;
use crate::ids::RaftId;
use crate::node::peers::directory::Peers;
use crate::node::peers::methods;
use crate::node::threads::inbox::{DriverInput, InboxSender, ReplySender};
use crate::node::threads::pending::{CompletedCommand, PendingCommands, to_soft_purge_id};
use crate::node::threads::progress::RaftProgress;
use crate::node::threads::run_state::MemberRunState;

/// The timeout for committing and applying a proposal, and separately for confirming a purge.
pub(crate) const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The retry interval for a proposal that has no outcome yet. The state machine deduplicates by request ID, so the change takes effect only
/// once.
const REPROPOSE_INTERVAL: Duration = Duration::from_millis(500);
/// Pause between two attempts while the leader is unknown or refuses.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// Sends requests to the leader. If this node leads, Raft's thread answers directly.
pub(crate) struct LeaderClient {
    pub(crate) peers: Arc<Peers>,
    pub(crate) progress: Arc<RaftProgress>,
    pub(crate) run_state: Arc<MemberRunState>,
    pub(crate) raft_inbox: InboxSender,
    pending_commands: Arc<PendingCommands>,
    releases: ReleaseBatcher,
}

/// Batches requests for a release: the leader's confirmation that no member still serves removed objects. Concurrent removals and purges
/// share one RPC.
#[derive(Debug, Default)]
struct ReleaseBatcher {
    /// The highest log index for which a removal or purge has requested the leader's confirmation.
    requested_index: AtomicU64,
    /// The log index up to which the leader has confirmed removals. The lock is held during the RPC, so that only one is in flight.
    confirmed_index: Mutex<u64>,
}

impl LeaderClient {
    pub(crate) fn new(
        peers: Arc<Peers>,
        progress: Arc<RaftProgress>,
        run_state: Arc<MemberRunState>,
        raft_inbox: InboxSender,
        pending_commands: Arc<PendingCommands>,
    ) -> Self {
        Self {
            peers,
            progress,
            run_state,
            raft_inbox,
            pending_commands,
            releases: ReleaseBatcher::default(),
        }
    }

    /// This member's ID.
    pub(crate) fn id(&self) -> RaftId {
        self.peers.id
    }

    /// Whether this member leads.
    pub(crate) fn is_leader(&self) -> bool {
        self.progress.leadership().leader == self.peers.id
    }

    /// Proposes `op` to the leader and waits until it is applied on this node.
    ///
    /// If the future is dropped, the change happens once or not at all.
    pub(crate) async fn propose(&self, op: Op) -> Result<CompletedCommand, ClusterError> {
        self.propose_with_attachment(op, &[]).await
    }

    /// Proposes `op` and waits until it is applied on this node. A non-empty `attachment` is stored in the same log entry as application
    /// data.
    pub(crate) async fn propose_with_attachment(
        &self,
        op: Op,
        attachment: &[u8],
    ) -> Result<CompletedCommand, ClusterError> {
        self.propose_and_wait(op, attachment, |request| request).await
    }

    /// Proposes `op` as a soft purge, and waits until it is applied on this node. A soft purge marks cached responses as stale, but must
    /// not remove objects from the replicated catalogue. The command therefore gets a special request ID, which makes the catalogue's state
    /// machine reject it.
    pub(crate) async fn propose_soft_purge(
        &self,
        op: Op,
    ) -> Result<CompletedCommand, ClusterError> {
        self.propose_and_wait(op, &[], to_soft_purge_id).await
    }

    async fn propose_and_wait(
        &self,
        op: Op,
        attachment: &[u8],
        map_request_id: fn(RequestId) -> RequestId,
    ) -> Result<CompletedCommand, ClusterError> {
        let (request, outcome) = self.pending_commands.register()?;
        let _unregister_guard =
            UnregisterGuard { pending_commands: &self.pending_commands, request_id: request };
        let request = map_request_id(request);
        let command = encode(&Command { request, op }, attachment)?;
        let mut outcome = outcome;
        let deadline = Instant::now() + PROPOSAL_TIMEOUT;
        let mut leader_watch = self.progress.watch();
        let mut was_proposed = false;
        while Instant::now() < deadline {
            self.run_state.check()?;
            let leader = leader_watch.borrow_and_update().leader;
            match self.propose_to(leader, command.clone()).await {
                Ok(()) => was_proposed = true,
                Err(ClusterError::Stopped { reason }) => {
                    return Err(ClusterError::Stopped { reason });
                }
                Err(error) => {
                    tracing::debug!(%error, leader, "a change could not be proposed; trying again");
                    // Try again with a new leader, or with the same one after a pause.
                    let _ = timeout(RETRY_DELAY, leader_watch.changed()).await;
                    if let Ok(outcome) = outcome.try_recv() {
                        return Ok(outcome);
                    }
                    continue;
                }
            }
            let retry_at = (Instant::now() + REPROPOSE_INTERVAL).min(deadline);
            tokio::select! {
                result = &mut outcome => return result.map_err(|_| self.run_state.stopped_error()),
                _ = leader_watch.changed() => {}
                () = tokio::time::sleep_until(retry_at) => {}
            }
        }
        if was_proposed {
            Err(ClusterError::Timeout { what: "a change", waited: PROPOSAL_TIMEOUT })
        } else {
            Err(ClusterError::NoQuorum { waited: PROPOSAL_TIMEOUT })
        }
    }

    async fn propose_to(&self, leader: RaftId, command: Bytes) -> Result<(), ClusterError> {
        if leader == 0 {
            return Err(ClusterError::NoQuorum { waited: Duration::ZERO });
        }
        if leader == self.id() {
            return self.ask_driver(|reply_tx| DriverInput::Propose(command, reply_tx)).await;
        }
        self.peers.call(leader, methods::PROPOSE, command, REPROPOSE_INTERVAL).await.map(drop)
    }

    /// Sends a request to this node's Raft thread and waits for the response.
    pub(crate) async fn ask_driver<T>(
        &self,
        make_input: impl FnOnce(ReplySender<T>) -> DriverInput,
    ) -> Result<T, ClusterError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.raft_inbox.put(make_input(reply_tx))?;
        match reply_rx.await {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(NotProposed::NotLeader(leader))) => {
                Err(ClusterError::Refused { reason: format!("{} leads", Leader(leader)) })
            }
            Ok(Err(NotProposed::Busy)) => Err(ClusterError::Busy { what: "the leader's log" }),
            Err(_) => Err(self.run_state.stopped_error()),
        }
    }

    /// Makes the next local read linearizable: asks the leader for its read index, and waits until this node has applied the log up to that
    /// index. Returns the index, or fails after `timeout`.
    pub(crate) async fn read_barrier(&self, timeout: Duration) -> Result<u64, ClusterError> {
        let deadline = Instant::now() + timeout;
        loop {
            self.run_state.check()?;
            let leader = self.progress.leadership().leader;
            let request = async {
                if leader == self.id() {
                    self.ask_driver(DriverInput::Read).await
                } else if leader == 0 {
                    Err(ClusterError::NoQuorum { waited: Duration::ZERO })
                } else {
                    let response =
                        self.peers.call(leader, methods::READ, Bytes::new(), timeout).await?;
                    methods::decode_index(&response)
                }
            };
            match timeout_at(deadline, request).await {
                Ok(Ok(index)) => {
                    self.wait_applied(index, deadline).await?;
                    return Ok(index);
                }
                Ok(Err(ClusterError::Stopped { reason })) => {
                    return Err(ClusterError::Stopped { reason });
                }
                Ok(Err(_)) if Instant::now() + RETRY_DELAY < deadline => sleep(RETRY_DELAY).await,
                _ => return Err(ClusterError::NoQuorum { waited: timeout }),
            }
        }
    }

    /// Waits until this node has applied the log up to and including `index`. Fails if `deadline` passes first.
    async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<(), ClusterError> {
        let mut applied_watch = self.peers.catalogue.applied_watch();
        let started_at = Instant::now();
        let result = tokio::select! {
            result = timeout_at(deadline, applied_watch.wait_for(|applied_index| *applied_index >= index)) => result,
            _ = self.run_state.end_reason() => return Err(self.run_state.stopped_error()),
        };
        match result {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(self.run_state.stopped_error()),
            Err(_) => Err(ClusterError::NoQuorum { waited: started_at.elapsed() }),
        }
    }

    /// Waits until no member can serve the objects that the command at `index` removed.
    pub(crate) async fn wait_released(&self, index: u64) -> Result<(), ClusterError> {
        let deadline = Instant::now() + PROPOSAL_TIMEOUT;
        loop {
            self.run_state.check()?;
            let leader = self.progress.leadership().leader;
            let request = async {
                if leader == self.id() {
                    self.ask_driver(|reply_tx| DriverInput::Release(index, reply_tx)).await
                } else if leader == 0 {
                    Err(ClusterError::NoQuorum { waited: Duration::ZERO })
                } else {
                    self.wait_released_by(leader, index).await
                }
            };
            match timeout_at(deadline, request).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(ClusterError::Stopped { reason })) => {
                    return Err(ClusterError::Stopped { reason });
                }
                Ok(Err(_)) if Instant::now() + RETRY_DELAY < deadline => sleep(RETRY_DELAY).await,
                _ => {
                    return Err(ClusterError::Timeout {
                        what: "a purge",
                        waited: PROPOSAL_TIMEOUT,
                    });
                }
            }
        }
    }

    /// Waits for `leader` to confirm that no member can still serve the objects removed up to `index`. All local waiters share one RPC,
    /// because a confirmation covers earlier indexes too. One RPC per waiter would exhaust the leader's concurrency limit for this node.
    async fn wait_released_by(&self, leader: RaftId, index: u64) -> Result<(), ClusterError> {
        self.releases.requested_index.fetch_max(index, Ordering::Relaxed);
        let mut confirmed_index = self.releases.confirmed_index.lock().await;
        if *confirmed_index < index {
            let requested_index = self.releases.requested_index.load(Ordering::Relaxed);
            let payload = methods::encode_index(requested_index);
            self.peers.call(leader, methods::RELEASE, payload, PROPOSAL_TIMEOUT).await?;
            *confirmed_index = requested_index;
        }
        Ok(())
    }
}

/// Encodes a command for the Raft log. Fails with [`ClusterError::Config`] if a field exceeds its limit.
pub(crate) fn encode(command: &Command, attachment: &[u8]) -> Result<Bytes, ClusterError> {
    command
        .encode_with(attachment)
        .map_err(|error| ClusterError::Config { what: error.to_string() })
}

/// The error for a change that the state machine refused.
pub(crate) fn refusal_error(outcome: &Outcome) -> ClusterError {
    let reason = match outcome {
        Outcome::Refused(refusal) => refusal.to_string(),
        other => format!("an outcome that does not belong to the command ({other:?})"),
    };
    ClusterError::Refused { reason }
}

struct Leader(RaftId);

impl std::fmt::Display for Leader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            0 => f.write_str("no known member"),
            id => write!(f, "member {id}"),
        }
    }
}

/// A guard that unregisters a pending command on drop, when the proposer stops waiting for the outcome.
struct UnregisterGuard<'a> {
    pending_commands: &'a PendingCommands,
    request_id: RequestId,
}

impl Drop for UnregisterGuard<'_> {
    fn drop(&mut self) {
        self.pending_commands.unregister(self.request_id);
    }
}
