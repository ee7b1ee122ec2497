//! The inputs and results of Raft message validation.
use std::fmt;

use raft::prelude::{MessageType, RawNode, Storage};

use crate::error::WireError;

/// One of the separate connections to a peer. Each carries certain Raft message types, so that bulk data cannot delay urgent messages. A
/// message on the wrong lane is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Lane {
    /// The connection for elections, heartbeats and read-index messages.
    Control,
    /// The connection for log entries and their acknowledgements.
    Append,
    /// The connection for snapshots.
    Bulk,
}

/// Returns the connection (lane) that carries this message type, or `None` if the type is never sent to a peer. Local messages are never
/// sent. Proposals and leadership transfers are sent as RPCs instead, because they need a response.
pub fn lane_of(msg_type: MessageType) -> Option<Lane> {
    match msg_type {
        MessageType::MsgAppend | MessageType::MsgAppendResponse => Some(Lane::Append),
        MessageType::MsgSnapshot => Some(Lane::Bulk),
        MessageType::MsgRequestVote
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgRequestPreVote
        | MessageType::MsgRequestPreVoteResponse
        | MessageType::MsgHeartbeat
        | MessageType::MsgHeartbeatResponse
        | MessageType::MsgTimeoutNow
        | MessageType::MsgReadIndex
        | MessageType::MsgReadIndexResp => Some(Lane::Control),
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgPropose
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgTransferLeader => None,
    }
}

/// A snapshot of this node's Raft state, against which an incoming message is validated. Any call of `step`, `tick` or `ready` makes the
/// snapshot outdated, so pass the message to `step` right after validating it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Facts {
    /// This member's Raft id.
    pub self_id: u64,
    /// The sender's Raft id, as authenticated by the connection.
    pub peer: u64,
    /// Which of the peer's connections (control, append or bulk) the message arrived on.
    pub lane: Lane,
    /// This member's current term.
    pub term: u64,
    /// The leader of this term; 0 if it is unknown.
    pub leader: u64,
    /// Last index of the log.
    pub last_index: u64,
    /// The term of the entry at `last_index`.
    pub last_term: u64,
    /// Last committed index.
    pub commit: u64,
    /// The term of the entry at `commit`.
    pub commit_term: u64,
    /// Whether the whole Raft log is persisted, with no entry or snapshot still waiting to be written to disk.
    pub settled: bool,
    /// Whether this member may be elected.
    pub promotable: bool,
    /// Number of reads that wait for confirmation by a majority.
    pub pending_reads: usize,
}

impl Facts {
    /// Captures the Raft state of `node`, to validate a message received from `peer` on the connection `lane`. May read the terms of the
    /// last entry and the last committed entry from storage.
    pub fn of<S: Storage>(node: &RawNode<S>, peer: u64, lane: Lane) -> Self {
        let raft = &node.raft;
        let log = &raft.raft_log;
        let last_index = log.last_index();
        let term_of = |index| log.term(index).unwrap_or(0);
        Self {
            self_id: raft.id,
            peer,
            lane,
            term: raft.term,
            leader: raft.leader_id,
            last_index,
            last_term: term_of(last_index),
            commit: log.committed,
            commit_term: term_of(log.committed),
            settled: log.persisted == last_index
                && log.unstable_entries().is_empty()
                && log.unstable_snapshot().is_none(),
            promotable: raft.promotable(),
            pending_reads: raft.pending_read_count(),
        }
    }
}

/// The severity of a refusal: harmless, a fault of the sender, or a fault of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Severity {
    /// The message is harmless, and can result from reordering or overload. Drop it, because the peer will resend it if it is still needed.
    Stale,
    /// No honest peer of this version sends such a message. Drop it, count it, and close the
    /// connection.
    Hostile,
    /// This member has lost log entries that it acknowledged to the leader, so its log was deleted or rolled back. Stop the member, remove
    /// it from the cluster, and let it join as a new member.
    Amnesia,
}

/// Why a Raft message failed validation and must not be passed to `RawNode::step`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Refusal {
    /// The rule that the message breaks.
    pub rule: &'static str,
    /// How serious the violation is.
    pub severity: Severity,
    /// The type of the message.
    pub msg_type: MessageType,
    /// The value that breaks the rule.
    pub found: u64,
    /// The expected value, or the limit.
    pub expected: u64,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rule, msg_type, found, expected, .. } = self;
        write!(f, "{msg_type:?}: {rule} (found {found}, expected {expected})")
    }
}

impl std::error::Error for Refusal {}

impl From<Refusal> for WireError {
    fn from(refusal: Refusal) -> Self {
        let Refusal { rule, msg_type, found, expected, .. } = refusal;
        let detail = format!("{msg_type:?}, found {found}, expected {expected}");
        Self::RaftMessage { rule, detail }
    }
}
