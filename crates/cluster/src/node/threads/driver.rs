//! The thread that drives Raft. It never waits for the network or for a peer. It blocks when the log writer's queue is full, and waits for
//! the applying thread when a snapshot is to be installed.
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, TryRecvError, select};
use raft::prelude::{ConfChangeType, ConfChangeV2, ConfState, Message, MessageType};
use straightway_wire::raft::{Lane as JudgedLane, Severity, decode_conf_state};

mod backlog;
mod feeding;
mod reads;
mod ticks;

use self::backlog::Backlog;
use self::ticks::TickSchedule;
use crate::catalogue::{self, Verified};
use crate::consensus::{Core, NotProposed, Output, ReadToken};
use crate::error::ClusterError;
use crate::ids::RaftId;
use crate::lease::{Grant, LeaseTable, Wait, boot_clock};
use crate::log::{LogMark, RaftStorage};
use crate::net::{Held, Lane};
use crate::node::threads::applier::{ApplierProgress, ApplierTask};
use crate::node::threads::inbox::{DriverInput, Inbox, PeerInput, ReplySender};
use crate::node::threads::log_writer::{LogJob, LogJobSender, Outbox};
use crate::node::threads::progress::{ProgressDetail, RaftProgress};

/// The interval between ticks of Raft's logical clock.
pub(crate) const TICK: Duration = Duration::from_millis(100);
/// Maximum number of inputs that the Raft loop drains from each queue before it processes Raft's output.
const MAX_INPUTS: usize = 1024;
/// Compaction keeps a fraction of the log, so that slightly lagging followers need no snapshot. It keeps up to
/// `compaction_entries / RETAINED_LOG_DIVISOR` entries, where `compaction_entries` is the log length that triggers compaction.
const RETAINED_LOG_DIVISOR: u64 = 10;
/// The lower bound for the log size in bytes that triggers compaction. That size is 1 KiB times the configured entry limit
/// (`compaction_entries`), clamped between this value and [`MAX_COMPACTION_BYTES`].
const MIN_COMPACTION_BYTES: u64 = 16 << 20;
/// The upper bound for the log size that triggers compaction.
const MAX_COMPACTION_BYTES: u64 = 64 << 20;

/// A callback that starts downloading the snapshot that a Raft message offers. The result arrives as [`DriverInput::Snapshot`].
pub(crate) type FetchSnapshot = Box<dyn Fn(Message) + Send>;

/// Runs Raft on a dedicated thread: feeds it requests, messages and ticks, and passes its output to the network and the other threads.
pub(crate) struct RaftDriver {
    pub(crate) core: Core,
    pub(crate) storage: RaftStorage,
    pub(crate) inbox: Inbox,
    pub(crate) wake_rx: Receiver<()>,
    pub(crate) log_jobs: LogJobSender,
    pub(crate) applier_tasks: Sender<ApplierTask>,
    pub(crate) outbox: Box<dyn Outbox>,
    pub(crate) persisted_number: Arc<AtomicU64>,
    pub(crate) applier_progress: Arc<ApplierProgress>,
    pub(crate) fetch_snapshot: FetchSnapshot,
    pub(crate) progress: Arc<RaftProgress>,
    /// The log is compacted when it holds this many durably applied entries.
    pub(crate) compaction_entries: u64,
    pub(crate) state: DriverState,
}

/// The state that the Raft thread keeps between iterations of its loop.
pub(crate) struct DriverState {
    lease_table: LeaseTable,
    /// The requests that wait for a majority to confirm this node's leadership. Each is a linearizable read or a batch of lease requests.
    pending_reads: HashMap<ReadToken, ReadWaiter>,
    last_token: ReadToken,
    /// The reply channel for each member's latest pending lease request.
    lease_requests: HashMap<RaftId, ReplySender<Grant>>,
    /// The log index and reply channel of each pending removal or purge. The reply is sent once no member can serve the removed objects.
    pending_releases: Vec<(u64, ReplySender<()>)>,
    /// Committed entries that the applying thread has not taken yet.
    backlog: Backlog,
    /// Append messages that were deferred because too many committed entries are waiting to be applied.
    deferred_appends: VecDeque<(Lane, Box<Message>, Held)>,
    /// Whether a snapshot is being fetched.
    is_fetching_snapshot: bool,
    /// A fully downloaded snapshot, kept here until Raft decides whether to install it.
    fetched_snapshot: Option<Verified>,
    persisted_number: u64,
    applied_index: u64,
    /// The value of `applied_index` when [`RaftDriver::housekeeping`] last published Raft's state.
    published_index: u64,
}

enum ReadWaiter {
    /// A linearizable read.
    Barrier(ReplySender<u64>),
    /// A leadership confirmation for a batch of lease requests, identified by its round number.
    Leases(u64),
}

impl DriverState {
    pub(crate) fn new(lease_table: LeaseTable) -> Self {
        Self {
            lease_table,
            pending_reads: HashMap::new(),
            lease_requests: HashMap::new(),
            last_token: 0,
            pending_releases: Vec::new(),
            backlog: Backlog::default(),
            deferred_appends: VecDeque::new(),
            is_fetching_snapshot: false,
            fetched_snapshot: None,
            persisted_number: 0,
            applied_index: 0,
            published_index: 0,
        }
    }
}

impl RaftDriver {
    /// Runs the thread's loop until it is told to stop. Any error is fatal to the node.
    pub(crate) fn run(mut self) -> Result<(), ClusterError> {
        let mut ticks = TickSchedule::new(Instant::now());
        loop {
            let wake_up = self.plan_wake_up(&mut ticks);
            let mut timeout = wake_up.saturating_duration_since(Instant::now());
            if !self.inbox.peer_inputs.may_sleep() {
                timeout = Duration::ZERO;
            }
            let mut proposals = Vec::new();
            select! {
                recv(self.inbox.inputs) -> input => match input {
                    Ok(DriverInput::Stop) | Err(_) => return Ok(()),
                    Ok(input) => self.handle_input(input, &mut proposals),
                },
                recv(self.wake_rx) -> _ => {}
                default(timeout) => {}
            }
            for _ in 0..MAX_INPUTS {
                match self.inbox.inputs.try_recv() {
                    Ok(DriverInput::Stop) | Err(TryRecvError::Disconnected) => return Ok(()),
                    Ok(input) => self.handle_input(input, &mut proposals),
                    Err(TryRecvError::Empty) => break,
                }
            }
            self.propose(proposals);
            self.advance(&mut ticks, Instant::now())?;
            self.report_log_progress();
            self.begin_lease_round();
            let output = self.core.poll()?;
            self.handle_output(output)?;
            self.answer_releases();
        }
    }

    fn handle_input(&mut self, input: DriverInput, proposals: &mut Vec<(Bytes, ReplySender<()>)>) {
        match input {
            DriverInput::Propose(command, reply_tx) => proposals.push((command, reply_tx)),
            DriverInput::Read(reply_tx) => self.read(reply_tx),
            DriverInput::RequestLease(member, lease_request, reply_tx) => {
                if self.state.lease_table.asked(member, &lease_request) {
                    // Replace any earlier reply channel, because a member that asks again has given up on its earlier request.
                    self.state.lease_requests.insert(member, reply_tx);
                } else {
                    let leader = self.core.leadership().leader;
                    reply(reply_tx, Err(NotProposed::NotLeader(leader)));
                }
            }
            DriverInput::Applied(member, index) => self.state.lease_table.applied(member, index),
            DriverInput::Release(index, reply_tx) => {
                self.state.pending_releases.push((index, reply_tx));
            }
            DriverInput::ChangeMembers(change, reply_tx) => {
                // Skip a change that would turn a voter back into a learner. It comes from a requester whose view of the membership is out
                // of date.
                let is_outdated = demotes_voter(&change, &self.core.conf_state());
                let result = if is_outdated {
                    self.require_leader()
                } else {
                    self.core.propose_members(&change)
                };
                reply(reply_tx, result);
            }
            DriverInput::TransferLeadership(new_leader, reply_tx) => {
                let is_leader = self.core.is_leader();
                if is_leader {
                    self.core.transfer(new_leader);
                }
                reply(reply_tx, self.require_leader());
            }
            DriverInput::Snapshot(snapshot) => self.on_snapshot_arrived(*snapshot),
            DriverInput::SnapshotFailed(peer) => self.core.snapshot_failed(peer),
            DriverInput::SnapshotPosition(mark) => {
                if let Ok(mark) = mark.decode() {
                    self.storage.set_snapshot(mark.to_snapshot());
                }
            }
            // `run` handles `Stop` before it calls this function.
            DriverInput::Stop => {}
        }
    }

    fn require_leader(&self) -> Result<(), NotProposed> {
        if self.core.is_leader() {
            Ok(())
        } else {
            Err(NotProposed::NotLeader(self.core.leadership().leader))
        }
    }

    /// Proposes all `proposals` as one batch, so that they can share an append message to each follower.
    fn propose(&mut self, proposals: Vec<(Bytes, ReplySender<()>)>) {
        if proposals.is_empty() {
            return;
        }
        let (commands, reply_senders): (Vec<_>, Vec<_>) = proposals.into_iter().unzip();
        let result = if self.state.backlog.is_full() {
            Err(NotProposed::Busy)
        } else {
            self.core.propose(commands)
        };
        for reply_tx in reply_senders {
            reply(reply_tx, result);
        }
    }

    fn handle_peer_inputs(&mut self) -> Result<(), ClusterError> {
        self.step_deferred_appends()?;
        for _ in 0..MAX_INPUTS {
            match self.inbox.peer_inputs.pop() {
                Some(PeerInput::Raft { lane, message, held: permit }) => {
                    if let Some((message, permit)) =
                        self.defer_if_backlog_full(lane, message, permit)
                    {
                        self.step(lane, *message)?;
                        drop(permit);
                    }
                }
                Some(PeerInput::Unreachable(peer)) => self.core.unreachable(peer),
                None => break,
            }
        }
        Ok(())
    }

    fn step(&mut self, lane: Lane, message: Message) -> Result<(), ClusterError> {
        let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        let validation_lane = match lane {
            // Validate a snapshot message by the rules for bulk transfers. It arrives on the append connection because it is only a small
            // announcement; the data is transferred separately.
            Lane::Append if is_snapshot => JudgedLane::Bulk,
            Lane::Append => JudgedLane::Append,
            Lane::Control => JudgedLane::Control,
            Lane::Bulk => JudgedLane::Bulk,
        };
        if let Err(refusal) = self.core.judge(&message, message.from, validation_lane) {
            return match refusal.severity {
                Severity::Amnesia => Err(ClusterError::Stopped {
                    reason: format!(
                        "has lost entries of its log that it had confirmed to the leader ({refusal}); remove it from the cluster, empty its data folder, and let it join again"
                    ),
                }),
                Severity::Hostile => {
                    self.outbox.refused(message.from, lane, &refusal);
                    Ok(())
                }
                Severity::Stale => Ok(()),
            };
        }
        if is_snapshot {
            self.on_snapshot_offered(message);
        } else {
            self.core.step(message);
        }
        Ok(())
    }

    fn on_snapshot_offered(&mut self, message: Message) {
        let index = message.get_snapshot().get_metadata().index;
        if self.state.is_fetching_snapshot || index <= self.core.commit_index() {
            // A snapshot that this member's log already covers needs no download. Raft only replies with this member's index.
            if !self.state.is_fetching_snapshot {
                self.core.step(message);
            }
            return;
        }
        self.state.is_fetching_snapshot = true;
        (self.fetch_snapshot)(message);
    }

    fn on_snapshot_arrived(
        &mut self,
        (mut message, fetched_snapshot): (Message, Option<Verified>),
    ) {
        self.state.is_fetching_snapshot = false;
        let Some(fetched_snapshot) = fetched_snapshot else { return };
        // Put the received snapshot's metadata into the message, because that snapshot may be newer than the announced one.
        let mark = &fetched_snapshot.manifest().mark;
        let Ok(snapshot) = mark.decode().map(|mark| mark.to_snapshot()) else { return };
        let index = mark.index;
        let members = members_of(snapshot.get_metadata().get_conf_state());
        *message.mut_snapshot() = snapshot;
        // Validate the message again, because Raft's state may have changed during the download.
        if let Err(refusal) = self.core.judge(&message, message.from, JudgedLane::Bulk) {
            tracing::warn!(peer = message.from, index, %refusal, "a fetched snapshot is out of date");
            return;
        }
        self.state.lease_table.restored(&members, index, boot_clock());
        self.state.fetched_snapshot = Some(fetched_snapshot);
        self.core.step(message);
    }

    /// Tells Raft how far the log has been persisted and applied by the other threads.
    fn report_log_progress(&mut self) {
        let persisted_number = self.persisted_number.load(Ordering::Acquire);
        if persisted_number > self.state.persisted_number {
            self.state.persisted_number = persisted_number;
            self.core.persisted(persisted_number);
        }
        let applied_index = self.applier_progress.applied_index.load(Ordering::Acquire);
        self.core.applied(applied_index);
        if applied_index > self.state.applied_index {
            self.state.applied_index = applied_index;
            self.state.lease_table.applied(self.core.id(), applied_index);
        }
    }

    fn handle_output(&mut self, output: Output) -> Result<(), ClusterError> {
        let Output { messages, persist, committed, reads, leadership } = output;
        for message in messages {
            self.outbox.send(message);
        }
        for persist in persist {
            let job = match (&persist.snapshot, self.state.fetched_snapshot.take()) {
                (None, unused_snapshot) => {
                    self.state.fetched_snapshot = unused_snapshot;
                    LogJob::Persist(persist)
                }
                (Some(_), Some(snapshot)) => {
                    let (result_tx, result_rx) = crossbeam_channel::bounded(1);
                    self.send_after_backlog(ApplierTask::Install(Box::new(snapshot), result_tx))?;
                    LogJob::Install(persist, result_rx)
                }
                (Some(_), None) => {
                    return Err(ClusterError::Raft("a snapshot without its bytes".to_owned()));
                }
            };
            self.log_jobs.send(job)?;
        }
        // Discard a downloaded snapshot that Raft did not install, which happens if this member was already ahead of it.
        self.state.fetched_snapshot = None;
        self.note_members(&committed);
        self.state.backlog.extend(committed);
        self.feed_applier();
        let now = boot_clock();
        if let Some(leadership) = leadership {
            if self.core.is_leader() {
                self.state.lease_table.became_leader(leadership.term, now);
            } else {
                self.state.lease_table.stepped_down();
                self.state.lease_requests.clear();
            }
            self.publish();
            self.progress.set_leadership(leadership);
        }
        for (token, index) in reads {
            self.answer_read(token, index, now);
        }
        Ok(())
    }

    /// Does the periodic work after a Raft tick: sends committed entries to the applying thread, publishes Raft's state, prepares a
    /// requested snapshot and compacts the log.
    fn housekeeping(&mut self) -> Result<(), ClusterError> {
        self.feed_applier();
        self.publish();
        self.state.published_index = self.state.applied_index;
        if self.storage.take_snapshot_request() && !self.applier_tasks.is_full() {
            // Ask the applying thread for the snapshot's log position. The reply arrives as `DriverInput::SnapshotPosition`.
            let _ = self.applier_tasks.try_send(ApplierTask::ReportPosition);
        }
        self.compact_log()
    }

    fn compact_log(&mut self) -> Result<(), ClusterError> {
        let durable_index = self.applier_progress.durable_index.load(Ordering::Acquire);
        let first_index = self.storage.first();
        let compactable_entries = durable_index.saturating_sub(first_index);
        let compaction_bytes = self
            .compaction_entries
            .saturating_mul(1024)
            .clamp(MIN_COMPACTION_BYTES, MAX_COMPACTION_BYTES);
        if compactable_entries < self.compaction_entries && self.storage.bytes() < compaction_bytes
        {
            return Ok(());
        }
        let compact_index = durable_index.saturating_sub(
            (self.compaction_entries / RETAINED_LOG_DIVISOR).min(compactable_entries / 2),
        );
        if compact_index <= first_index {
            return Ok(());
        }
        let Some(mark) = self.storage.cut(compact_index) else { return Ok(()) };
        self.log_jobs.send(LogJob::Compact(mark))
    }

    /// Copies Raft's commit index, log start and membership to `progress`, where other threads can read them.
    fn publish(&self) {
        self.progress.set_detail(ProgressDetail {
            commit_index: self.core.commit_index(),
            first_log_index: self.storage.first(),
            members: self.core.progress(),
            conf_state: self.core.conf_state(),
        });
    }
}

impl catalogue::CatalogueMark {
    /// Converts the snapshot position into a [`LogMark`]. A Raft snapshot message holds only this metadata, and the catalogue rows are
    /// transferred separately.
    pub(crate) fn decode(&self) -> Result<LogMark, ClusterError> {
        let conf_state = decode_conf_state(&self.conf_state)?;
        Ok(LogMark { index: self.index, term: self.term, conf_state })
    }
}

/// Whether `change` would turn a voter into a learner. A node is made a learner only when it joins, so such a change must be a late
/// duplicate from that join.
fn demotes_voter(change: &ConfChangeV2, conf_state: &ConfState) -> bool {
    change.get_changes().iter().any(|single| {
        single.get_change_type() == ConfChangeType::AddLearnerNode
            && (conf_state.voters.contains(&single.node_id)
                || conf_state.voters_outgoing.contains(&single.node_id))
    })
}

/// Returns the sorted IDs of all voters and learners, including both sides of a joint configuration.
pub(crate) fn members_of(conf_state: &ConfState) -> Vec<RaftId> {
    let mut members = [
        &conf_state.voters,
        &conf_state.voters_outgoing,
        &conf_state.learners,
        &conf_state.learners_next,
    ]
    .into_iter()
    .flatten()
    .copied()
    .collect::<Vec<_>>();
    members.sort_unstable();
    members.dedup();
    members
}

/// Answers a request. The requester may have given up, which is no error.
fn reply<T>(reply_tx: ReplySender<T>, result: Result<T, NotProposed>) {
    let _ = reply_tx.send(result);
}

#[cfg(test)]
mod tests;
