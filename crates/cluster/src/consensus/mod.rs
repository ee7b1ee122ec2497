//! Raft without I/O: takes events and returns the work to be done.
//!
//! [`Core`] wraps `raft::RawNode`. It reads no clock, no file and no socket. Its driver ticks it, passes it the validated
//! messages of peers, carries out each [`Output`] in order, and reports which entries have been persisted and applied.
mod heartbeats;
mod logger;
mod reads;

use std::collections::BTreeMap;
use std::fmt;
use std::mem;

use bytes::Bytes;
use raft::prelude::{
    ConfChangeV2, ConfState, Entry, EntryType, HardState, Message, MessageType, Snapshot,
};
use raft::{Config, ProgressState, RaftLog, RawNode, ReadOnlyOption, SnapshotStatus, StateRole};
use straightway_wire::raft::{Facts, Lane, Refusal, validate};

use crate::error::ClusterError;
use crate::ids::RaftId;
use crate::log::RaftStorage;

use reads::PendingReads;
pub use reads::ReadToken;

/// The minimum election timeout in ticks. raft-rs picks a random timeout between this value and twice this value.
pub const ELECTION_TICKS: usize = 10;
/// Ticks between two heartbeats.
pub const HEARTBEAT_TICKS: usize = 2;
/// Maximum number of ticks between two heartbeats of an idle leader, which sends them by [`Core::send_heartbeats`].
const IDLE_HEARTBEAT_TICKS: usize = 3;
/// Number of ticks after which the leader repeats a snapshot offer to a follower. A follower that is already fetching the snapshot ignores
/// the repeat.
const SNAPSHOT_RETRY_TICKS: usize = 100;
/// Maximum total size of the entries in one append message, in bytes. A single entry may exceed it.
pub(crate) const MAX_APPEND_BYTES: u64 = 256 << 10;
/// Maximum number of append messages in progress to one follower.
const MAX_INFLIGHT: usize = 32;
/// Maximum number of bytes of entries proposed and not yet committed; further proposals are refused as busy.
const MAX_UNCOMMITTED_BYTES: u64 = 64 << 20;
/// Maximum total size of the committed entries in one raft-rs `Ready`, in bytes.
const MAX_COMMITTED_BYTES: u64 = 4 << 20;

/// The role of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Role {
    /// The member follows a leader, or waits for one.
    #[default]
    Follower,
    /// The member is a candidate in a Raft election.
    Candidate,
    /// The member is the Raft leader.
    Leader,
}

/// The term and its leader, as far as they are known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    /// The Raft term.
    pub term: u64,
    /// The term's leader, 0 while there is none.
    pub leader: RaftId,
    /// The role of this member in the term.
    pub role: Role,
}

/// A pending write to the Raft log. The caller must perform these writes in `number` order. Once a write is durable, call
/// [`Core::persisted`] with its `number` and send its `messages`.
#[derive(Debug, Default)]
pub struct Persist {
    /// The sequence number of this write.
    pub number: u64,
    /// A snapshot to be installed first, replacing the log.
    pub snapshot: Option<Snapshot>,
    /// The entries to append. They replace any existing entries from their first index onward.
    pub entries: Vec<Entry>,
    /// Term, vote and commit index. Included whenever anything is written.
    pub hard_state: Option<HardState>,
    /// Messages that may be sent only after the write.
    pub messages: Vec<Message>,
}

impl Persist {
    /// Whether nothing has to be written.
    pub fn is_empty(&self) -> bool {
        self.snapshot.is_none() && self.entries.is_empty() && self.hard_state.is_none()
    }
}

/// The work that [`Core::poll`] hands to its caller, such as messages to send, data to persist and entries to apply.
#[derive(Debug, Default)]
pub struct Output {
    /// Messages that may be sent immediately, without waiting for a disk write.
    pub messages: Vec<Message>,
    /// Data to be persisted.
    pub persist: Vec<Persist>,
    /// Committed entries, to be applied in order. A membership change includes the resulting Raft configuration.
    pub committed: Vec<Committed>,
    /// Completed linearizable reads. Each token is paired with the log index that must be applied before reading, or with `None` if the
    /// read failed.
    pub reads: Vec<(ReadToken, Option<u64>)>,
    /// The new term, leader and role, if any of them changed.
    pub leadership: Option<Leadership>,
}

/// A committed entry.
#[derive(Debug)]
pub enum Committed {
    /// A normal entry that carries a command. It is a no-op if `data` is empty.
    Command {
        /// The entry's log index.
        index: u64,
        /// The entry's term.
        term: u64,
        /// The encoded command.
        data: Bytes,
    },
    /// A change of members, and the configuration after it.
    Members {
        /// The entry's log index.
        index: u64,
        /// The entry's term.
        term: u64,
        /// The Raft configuration after the change.
        conf_state: ConfState,
    },
}

/// Why a proposal or a linearizable read was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotProposed {
    /// This member is not the leader. Holds the leader's ID, or 0 if no leader is known.
    NotLeader(RaftId),
    /// The leader cannot accept the request yet, so retry later. It has too many uncommitted entries, is transferring leadership, or (for a
    /// read) has not yet committed an entry in its term.
    Busy,
}

/// One member's Raft state machine. It wraps raft-rs and leaves all I/O to the caller.
pub struct Core {
    raw_node: RawNode<RaftStorage>,
    storage: RaftStorage,
    leadership: Leadership,
    pending_reads: PendingReads,
    /// For each follower that is waiting for a snapshot, the number of ticks since the snapshot was last offered.
    snapshot_wait_ticks: BTreeMap<RaftId, usize>,
    /// The last [`Persist::number`] that was reported as persisted.
    last_persisted: u64,
}

impl fmt::Debug for Core {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Core")
            .field("id", &self.id())
            .field("leadership", &self.leadership)
            .finish_non_exhaustive()
    }
}

impl Core {
    /// Creates the Raft core for member `id`. `applied_index` is the state machine's last applied index. `election_ticks` overrides the
    /// `(min, max)` election timeout, which simulations vary per member.
    pub fn new(
        id: RaftId,
        storage: RaftStorage,
        applied_index: u64,
        election_ticks: Option<(usize, usize)>,
    ) -> Result<Self, ClusterError> {
        let (min_election_tick, max_election_tick) = election_ticks.unwrap_or((0, 0));
        let config = Config {
            id,
            applied: applied_index,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            min_election_tick,
            max_election_tick,
            max_size_per_msg: MAX_APPEND_BYTES,
            max_inflight_msgs: MAX_INFLIGHT,
            max_uncommitted_size: MAX_UNCOMMITTED_BYTES,
            max_committed_size_per_ready: MAX_COMMITTED_BYTES,
            check_quorum: true,
            pre_vote: true,
            // Batching is disabled because it can produce invalid messages: raft-rs adds entries to a queued, empty append message even if
            // they do not follow the message's index (see `is_continuous_ents`). The driver already proposes commands in batches.
            batch_append: false,
            read_only_option: ReadOnlyOption::Safe,
            ..Config::default()
        };
        let raw_node = RawNode::new(&config, storage.clone(), &logger::tracing_logger())
            .map_err(|error| ClusterError::Raft(error.to_string()))?;
        Ok(Self {
            raw_node,
            storage,
            leadership: Leadership::default(),
            pending_reads: PendingReads::default(),
            snapshot_wait_ticks: BTreeMap::new(),
            last_persisted: 0,
        })
    }

    /// This member's ID.
    pub fn id(&self) -> RaftId {
        self.raw_node.raft.id
    }

    /// Term, leader and role, as last returned by [`Core::poll`].
    pub fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// Whether this member leads.
    pub fn is_leader(&self) -> bool {
        self.raw_node.raft.state == StateRole::Leader
    }

    fn raft_log(&self) -> &RaftLog<RaftStorage> {
        &self.raw_node.raft.raft_log
    }

    /// The highest log index that this member knows to be committed.
    pub fn commit_index(&self) -> u64 {
        self.raft_log().committed
    }

    /// The last index of the log.
    pub fn last_index(&self) -> u64 {
        self.raft_log().last_index()
    }

    /// Returns `(member ID, matched index, recently active)` for each member. Empty unless this member is the leader.
    pub fn progress(&self) -> Vec<(RaftId, u64, bool)> {
        if !self.is_leader() {
            return Vec::new();
        }
        let local_id = self.id();
        let tracker = self.raw_node.raft.prs();
        tracker
            .iter()
            .map(|(id, progress)| {
                (*id, progress.matched, *id == local_id || progress.recent_active)
            })
            .collect()
    }

    /// The current Raft configuration (voters and learners).
    pub fn conf_state(&self) -> ConfState {
        self.raw_node.raft.prs().conf().to_conf_state()
    }

    /// Advances Raft's logical clock by one tick.
    pub fn tick(&mut self) {
        // Skip the tick if this node is the sole voter, is not yet leader, and has unpersisted entries. The tick could elect it
        // immediately, and raft-rs asserts that a new leader's log is fully persisted.
        let log = self.raft_log();
        let is_sole_voter = self.raw_node.raft.prs().is_singleton();
        if !(is_sole_voter && !self.is_leader() && log.persisted != log.last_index()) {
            self.raw_node.tick();
        }
        self.offer_snapshots_again();
    }

    /// Queues heartbeats between ticks. Does nothing unless this member leads.
    pub(crate) fn send_heartbeats(&mut self) {
        self.raw_node.ping();
    }

    /// Returns how many ticks the caller may postpone and deliver later, because they cannot start an election. The result is at most this
    /// member's heartbeat interval, so that catching up after a process pause advances the election timer only slightly.
    pub(crate) fn deferrable_ticks(&self) -> u32 {
        let raft = &self.raw_node.raft;
        let ticks = if self.is_leader() {
            IDLE_HEARTBEAT_TICKS
        } else if raft.state != StateRole::Follower || raft.leader_id == 0 {
            0
        } else if raft.promotable() {
            IDLE_HEARTBEAT_TICKS.min(ELECTION_TICKS.saturating_sub(raft.election_elapsed + 1))
        } else {
            ELECTION_TICKS
        };
        u32::try_from(ticks).unwrap_or(0)
    }

    /// Repeats the snapshot offer to each follower that has been waiting for [`SNAPSHOT_RETRY_TICKS`] ticks. If an offer is lost, raft-rs
    /// would otherwise wait forever.
    fn offer_snapshots_again(&mut self) {
        if !self.is_leader() {
            return self.snapshot_wait_ticks.clear();
        }
        let tracker = self.raw_node.raft.prs();
        let waiting_followers: Vec<_> = tracker
            .iter()
            .filter(|(_, progress)| progress.state == ProgressState::Snapshot)
            .map(|(id, _)| *id)
            .collect();
        self.snapshot_wait_ticks.retain(|id, _| waiting_followers.contains(id));
        for id in waiting_followers {
            let ticks = self.snapshot_wait_ticks.entry(id).or_insert(0);
            *ticks += 1;
            if *ticks >= SNAPSHOT_RETRY_TICKS {
                *ticks = 0;
                self.snapshot_failed(id);
            }
        }
    }

    /// Validates a Raft message that arrived from `peer` on the connection type `lane`. A valid message cannot make [`Core::step`] panic.
    pub fn judge(&self, message: &Message, peer: RaftId, lane: Lane) -> Result<(), Refusal> {
        validate(message, &Facts::of(&self.raw_node, peer, lane))
    }

    /// Passes a peer's message to Raft. Validate the message with [`Core::judge`] immediately before this call.
    pub fn step(&mut self, message: Message) {
        if let Err(error) = self.raw_node.step(message) {
            tracing::debug!(%error, "Raft rejected a message");
        }
    }

    /// Starts an election immediately. Used by a sole voter, which need not wait for the election timeout.
    pub fn campaign(&mut self) {
        if let Err(error) = self.raw_node.campaign() {
            tracing::debug!(%error, "an election could not be started");
        }
    }

    /// Proposes all of these commands or none, without copying them.
    pub fn propose(&mut self, commands: Vec<Bytes>) -> Result<(), NotProposed> {
        let entries = commands.into_iter().map(|data| Entry { data, ..Entry::default() }).collect();
        self.propose_entries(entries)
    }

    /// Proposes a change of members. Raft replaces it by an empty entry while another change is in progress.
    pub fn propose_members(&mut self, change: &ConfChangeV2) -> Result<(), NotProposed> {
        let data = straightway_wire::raft::encode_conf_change_v2(change);
        let mut entry = Entry { data, ..Entry::default() };
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        self.propose_entries(vec![entry])
    }

    fn propose_entries(&mut self, entries: Vec<Entry>) -> Result<(), NotProposed> {
        if !self.is_leader() {
            return Err(NotProposed::NotLeader(self.raw_node.raft.leader_id));
        }
        let mut message = Message { from: self.id(), ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(entries.into());
        self.raw_node.raft.step(message).map_err(|_| NotProposed::Busy)
    }

    /// Starts a linearizable read by asking a majority to confirm leadership. The result arrives in [`Output::reads`]. Fails if this member
    /// is not the leader, or has not committed an entry in its term yet.
    pub fn read(&mut self, token: ReadToken) -> Result<(), NotProposed> {
        if !self.is_leader() {
            return Err(NotProposed::NotLeader(self.raw_node.raft.leader_id));
        }
        // raft-rs silently drops reads until the leader has committed an entry in its term, so report `Busy` instead.
        if !self.raw_node.raft.commit_to_current_term() {
            return Err(NotProposed::Busy);
        }
        self.pending_reads.enqueue(token);
        Ok(())
    }

    /// Returns whether a linearizable read ([`Core::read`]) could confirm leadership without an extra message. This is the case if a
    /// heartbeat is already queued or this node is the only voter.
    pub(crate) fn can_piggyback_read(&self) -> bool {
        let raft = &self.raw_node.raft;
        raft.prs().is_singleton() || raft.msgs.iter().any(heartbeats::is_heartbeat)
    }

    /// Transfers leadership to the voter `transferee` once that voter has caught up with the log.
    pub fn transfer(&mut self, transferee: RaftId) {
        self.raw_node.transfer_leader(transferee);
    }

    /// Reports to Raft that a message could not be sent to a peer.
    pub fn unreachable(&mut self, peer: RaftId) {
        self.raw_node.report_unreachable(peer);
        heartbeats::resume(&mut self.raw_node.raft, peer);
    }

    /// Tells Raft that the snapshot transfer to `peer` failed.
    pub fn snapshot_failed(&mut self, peer: RaftId) {
        self.raw_node.report_snapshot(peer, SnapshotStatus::Failure);
    }

    /// Tells Raft that all writes up to and including this [`Persist::number`] are durable.
    pub fn persisted(&mut self, number: u64) {
        self.last_persisted = self.last_persisted.max(number);
        self.raw_node.on_persist_ready(number);
    }

    /// Tells Raft that the state machine has applied the log through `index`. The value is capped at Raft's committed and persisted
    /// indexes. Those two can lag behind `index` after a snapshot is installed, so call this again when they advance.
    pub fn applied(&mut self, index: u64) {
        let log = self.raft_log();
        let index = index.min(log.committed).min(log.persisted);
        if index > log.applied {
            self.raw_node.advance_apply_to(index);
        }
    }

    /// Collects Raft's pending work, such as messages to send, data to persist and entries to apply.
    pub fn poll(&mut self) -> Result<Output, ClusterError> {
        let mut output = Output::default();
        // Start reads only while this node is the leader, because raft-rs would otherwise forward them to the new leader. After a loss of
        // leadership, `note_leadership` fails the pending reads.
        if self.is_leader()
            && let Some(context) = self.pending_reads.begin_round()
        {
            self.raw_node.read_index(context);
        }
        heartbeats::drop_redundant(&mut self.raw_node.raft);
        while self.raw_node.has_ready() {
            self.process_ready(&mut output)?;
        }
        self.note_leadership(&mut output);
        Ok(output)
    }

    fn process_ready(&mut self, output: &mut Output) -> Result<(), ClusterError> {
        let mut ready = self.raw_node.ready();
        output.messages.append(&mut ready.take_messages());
        for read in ready.take_read_states() {
            self.pending_reads.confirm_round(&read.request_ctx, read.index, &mut output.reads);
        }
        let mut persist = Persist {
            number: ready.number(),
            messages: ready.take_persisted_messages(),
            ..Persist::default()
        };
        if !ready.snapshot().is_empty() {
            self.storage.apply_snapshot(ready.snapshot())?;
            persist.snapshot = Some(ready.snapshot().clone());
        }
        if !ready.entries().is_empty() {
            self.storage.append(ready.entries())?;
            persist.entries = ready.take_entries();
        }
        if let Some(hard_state) = ready.hs() {
            self.storage.set_hard_state(hard_state.clone());
        }
        // Include the commit index in every write, although a new commit index alone does not cause a write. Entries that follow a
        // membership change may count towards the new configuration's quorum. If they were on disk without a record that the change is
        // committed, this voter could restart and campaign under the old configuration.
        if ready.must_sync() {
            persist.hard_state = Some(self.storage.hard_state());
        }
        let committed = ready.take_committed_entries();
        self.raw_node.advance_append_async(ready);
        if persist.is_empty() && self.last_persisted + 1 == persist.number {
            // Nothing needs writing and no write is in progress, so send the messages (such as heartbeat responses) without waiting for the
            // log thread.
            output.messages.append(&mut persist.messages);
            self.persisted(persist.number);
        } else {
            output.persist.push(persist);
        }
        for entry in committed {
            let committed = self.commit(entry)?;
            output.committed.push(committed);
        }
        Ok(())
    }

    fn commit(&mut self, entry: Entry) -> Result<Committed, ClusterError> {
        let Entry { index, term, data, .. } = entry;
        if entry.entry_type == EntryType::EntryNormal {
            return Ok(Committed::Command { index, term, data });
        }
        let change = straightway_wire::raft::decode_conf_change(entry.entry_type, &data)?;
        // It is safe to skip an invalid change. Its validity depends only on the current configuration, so every member skips it.
        let conf_state = self.raw_node.apply_conf_change(&change).unwrap_or_else(|error| {
            tracing::warn!(%error, index, "a change of members was rejected");
            self.raw_node.raft.prs().conf().to_conf_state()
        });
        self.storage.set_conf_state(conf_state.clone());
        if self.is_leader() && self.raw_node.raft.prs().get(self.id()).is_none() {
            // Step down, because the change removed this node. raft-rs would keep leading, and panic the next time it looks up its own
            // progress.
            let current_term = self.raw_node.raft.term;
            self.raw_node.raft.become_follower(current_term, 0);
        }
        Ok(Committed::Members { index, term, conf_state })
    }

    fn note_leadership(&mut self, output: &mut Output) {
        let raft = &self.raw_node.raft;
        let role = match raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Follower => Role::Follower,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
        };
        let current = Leadership { term: raft.term, leader: raft.leader_id, role };
        let previous = mem::replace(&mut self.leadership, current);
        if previous == current {
            return;
        }
        if role != Role::Leader || previous.term != current.term {
            self.pending_reads.fail_all(&mut output.reads);
        }
        output.leadership = Some(current);
    }
}
