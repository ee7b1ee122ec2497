//! Validation of Raft messages before `step`. raft 0.7 trusts its peers, and panics over some messages.
//!
//! A valid message causes no panic in any role: not in `step`, not in `ready`, and not while committed entries are applied. A message is
//! refused if no honest peer would send it, or if it is outdated and can be dropped without harm. Each rule says which panic or false claim
//! it prevents.
use raft::prelude::{ConfState, EntryType, Message, MessageType};
use raft::{CAMPAIGN_TRANSFER, INVALID_ID};

use super::facts::{Facts, Refusal, Severity, lane_of};
use super::kinds::{entry_type, message_type};
use super::{MAX_MEMBERS, conf_change_in};

/// Terms and indices have to be below this, so that sums with them never overflow.
const TERM_AND_INDEX_LIMIT: u64 = 1 << 62;
/// Maximum amount by which a peer's Raft term may exceed this node's. This allows for over a hundred years of elections, but stops a peer
/// from jumping to the highest term.
const MAX_TERM_STEP: u64 = 1 << 32;
/// Maximum length of the `context` of a heartbeat or read-index request, in bytes.
const MAX_CONTEXT_BYTES: usize = 256;
/// Maximum number of pending reads that a leader keeps for its peers.
const MAX_PENDING_READS: usize = 4096;

/// Checks that `message` is safe to pass to `RawNode::step` on a node whose state is `facts`.
pub fn validate(message: &Message, facts: &Facts) -> Result<(), Refusal> {
    // Check the message type first. With prost, `msg_type` is a plain integer, and raft-rs panics on an unknown value.
    let number = message.msg_type as u64;
    let Ok(msg_type) = message_type(number) else {
        let judge = MessageValidator { message, msg_type: MessageType::default(), facts };
        return judge.refuse_hostile("a message has a known type", number, 0);
    };
    let judge = MessageValidator { message, msg_type, facts };
    judge.check_envelope()?;
    judge.check_terms_and_indices()?;
    judge.check_unexpected_fields()?;
    match msg_type {
        MessageType::MsgAppend => judge.check_append(),
        MessageType::MsgHeartbeat => judge.check_heartbeat(),
        MessageType::MsgSnapshot => judge.check_snapshot(),
        MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
            judge.check_acknowledgement()
        }
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => judge.check_vote_request(),
        MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
            judge.check_vote_response()
        }
        MessageType::MsgTimeoutNow => judge.check_timeout_now(),
        MessageType::MsgReadIndex => judge.check_read_request(),
        MessageType::MsgReadIndexResp => judge.check_read_response(),
        // `check_envelope` has already refused all other types.
        _ => judge.refuse_hostile("a message of this type is not sent", 0, 0),
    }
}

struct MessageValidator<'a> {
    message: &'a Message,
    msg_type: MessageType,
    facts: &'a Facts,
}

type ValidationResult = Result<(), Refusal>;

impl MessageValidator<'_> {
    fn refuse(
        &self,
        severity: Severity,
        rule: &'static str,
        found: u64,
        expected: u64,
    ) -> ValidationResult {
        Err(Refusal { rule, severity, msg_type: self.msg_type, found, expected })
    }

    #[cold]
    fn refuse_hostile(&self, rule: &'static str, found: u64, expected: u64) -> ValidationResult {
        self.refuse(Severity::Hostile, rule, found, expected)
    }

    #[cold]
    fn refuse_stale(&self, rule: &'static str, found: u64, expected: u64) -> ValidationResult {
        self.refuse(Severity::Stale, rule, found, expected)
    }

    fn require_at_most(&self, rule: &'static str, found: u64, limit: u64) -> ValidationResult {
        if found > limit { self.refuse_hostile(rule, found, limit) } else { Ok(()) }
    }

    fn require_equal(&self, rule: &'static str, found: u64, expected: u64) -> ValidationResult {
        if found == expected { Ok(()) } else { self.refuse_hostile(rule, found, expected) }
    }

    /// Checks that the message is from the authenticated peer, is addressed to this node, and arrived on the right connection for its type.
    fn check_envelope(&self) -> ValidationResult {
        let Self { message, facts, .. } = *self;
        match lane_of(self.msg_type) {
            Some(lane) if lane == facts.lane => {}
            Some(_) => return self.refuse_hostile("a message uses the lane of its type", 0, 0),
            None => return self.refuse_hostile("a message of this type is not sent", 0, 0),
        }
        self.require_equal("a message names its receiver", message.to, facts.self_id)?;
        self.require_equal("a message names the authenticated sender", message.from, facts.peer)?;
        if message.from == facts.self_id || message.from == INVALID_ID {
            return self.refuse_hostile("the sender is another member", message.from, facts.peer);
        }
        Ok(())
    }

    /// Checks that terms and indices are plausible and cannot overflow. Every message except `MsgReadIndex` must have a term, because
    /// raft-rs treats a message without a term as local.
    fn check_terms_and_indices(&self) -> ValidationResult {
        let m = self.message;
        for number in [m.term, m.log_term, m.index, m.commit, m.commit_term, m.reject_hint] {
            self.require_at_most(
                "terms and indices stay below 2^62",
                number,
                TERM_AND_INDEX_LIMIT - 1,
            )?;
        }
        if self.msg_type == MessageType::MsgReadIndex {
            // raft-rs forwards `MsgReadIndex` without a term, and panics if the message has a term.
            self.require_equal("a request to read has no term", m.term, 0)?;
        } else if m.term == 0 {
            return self.refuse_hostile("a message has a term", 0, 1);
        }
        let limit = self.facts.term.saturating_add(MAX_TERM_STEP);
        self.require_at_most("terms grow by elections", m.term, limit)?;
        self.require_at_most("no entry is of a later term than its message", m.log_term, m.term)?;
        self.require_at_most("no entry is of a later term than its message", m.commit_term, m.term)
    }

    /// Rejects fields that do not belong to this message type. Also rejects two fields that this crate never uses: `priority` can panic a
    /// node that has no term, and `request_snapshot` can panic a node that has no snapshot.
    fn check_unexpected_fields(&self) -> ValidationResult {
        let m = self.message;
        self.require_equal("priorities are not used", m.priority.cast_unsigned(), 0)?;
        self.require_equal("priorities are not used", m.deprecated_priority, 0)?;
        self.require_equal("snapshots are not requested", m.request_snapshot, 0)?;
        let (entries, context) = match self.msg_type {
            MessageType::MsgAppend => (usize::MAX, 0),
            MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => (1, 0),
            MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse => (0, MAX_CONTEXT_BYTES),
            MessageType::MsgRequestVote if m.context[..] == *CAMPAIGN_TRANSFER => {
                (0, MAX_CONTEXT_BYTES)
            }
            _ => (0, 0),
        };
        self.require_at_most(
            "only some messages have entries",
            m.entries.len() as u64,
            entries as u64,
        )?;
        self.require_at_most(
            "only some messages have a context, and it is short",
            m.context.len() as u64,
            context as u64,
        )?;
        let snapshot = m.snapshot.is_some() && self.msg_type != MessageType::MsgSnapshot;
        self.require_equal("only snapshot messages have a snapshot", snapshot.into(), 0)
    }

    /// Checks that a message of the current term comes from that term's leader, if the leader is
    /// known.
    fn check_sent_by_leader(&self) -> ValidationResult {
        let Self { message, facts, .. } = *self;
        if message.term == facts.term && facts.leader != INVALID_ID {
            self.require_equal("one member leads in a term", message.from, facts.leader)?;
        }
        Ok(())
    }

    /// Checks that `index` and `log_term` are both 0 or both non-zero. raft-rs reports term 0 for an unknown index, so a `log_term` of 0
    /// would match an index beyond the end of the log.
    fn check_log_position(&self) -> ValidationResult {
        let m = self.message;
        if (m.index == 0) == (m.log_term == 0) {
            return Ok(());
        }
        self.refuse_hostile("an index has a term, and the other way round", m.log_term, m.index)
    }

    fn check_append(&self) -> ValidationResult {
        let m = self.message;
        self.check_sent_by_leader()?;
        self.check_log_position()?;
        let mut term = m.log_term.max(1);
        for (index, entry) in (m.index + 1..).zip(&m.entries) {
            // raft-rs panics if the entry indices have a gap.
            self.require_equal("entries follow one another", entry.index, index)?;
            if entry.term < term {
                return self.refuse_hostile("terms of entries do not decrease", entry.term, term);
            }
            term = entry.term;
            let Ok(kind) = entry_type(entry.entry_type as u64) else {
                return self.refuse_hostile("an entry has a known type", index, 0);
            };
            if kind != EntryType::EntryNormal && conf_change_in(kind, &entry.data).is_err() {
                return self.refuse_hostile("a change of members can be read", index, 0);
            }
        }
        self.require_at_most("no entry is of a later term than its message", term, m.term)?;
        let last = m.index.saturating_add(m.entries.len() as u64);
        self.require_at_most("terms and indices stay below 2^62", last, TERM_AND_INDEX_LIMIT - 1)
    }

    fn check_heartbeat(&self) -> ValidationResult {
        let Self { message, facts, .. } = *self;
        self.check_sent_by_leader()?;
        // A heartbeat's commit index covers only entries that this member has acknowledged, and raft-rs panics if they are missing from the
        // log. Heartbeats from an older term are exempt, because raft-rs ignores their commit index.
        if message.term >= facts.term && message.commit > facts.last_index {
            let rule = "acknowledged entries are in the log";
            return self.refuse(Severity::Amnesia, rule, message.commit, facts.last_index);
        }
        Ok(())
    }

    fn check_snapshot(&self) -> ValidationResult {
        let Self { message, facts, .. } = *self;
        self.check_sent_by_leader()?;
        let metadata = message.get_snapshot().get_metadata();
        if metadata.index == 0 || metadata.term == 0 {
            return self.refuse_hostile("a snapshot has an index and a term", metadata.index, 1);
        }
        self.require_at_most(
            "terms and indices stay below 2^62",
            metadata.index,
            TERM_AND_INDEX_LIMIT - 1,
        )?;
        self.require_at_most(
            "no entry is of a later term than its message",
            metadata.term,
            message.term,
        )?;
        if metadata.index == facts.commit {
            self.require_equal(
                "committed entries keep their term",
                metadata.term,
                facts.commit_term,
            )?;
        }
        match check_conf_state(metadata.get_conf_state()) {
            Ok(()) => Ok(()),
            Err((rule, found)) => self.refuse_hostile(rule, found, 0),
        }
    }

    /// On the leader, checks that an append or heartbeat response refers to no index beyond the end of the log. Otherwise the leader would
    /// count nonexistent entries as replicated, and continue sending from there.
    fn check_acknowledgement(&self) -> ValidationResult {
        let Self { message: m, facts, .. } = *self;
        if m.term != facts.term || facts.leader != facts.self_id {
            return Ok(());
        }
        self.require_at_most(
            "no member has more entries than the leader",
            m.index,
            facts.last_index,
        )?;
        self.require_at_most(
            "no member has more entries than the leader",
            m.reject_hint,
            facts.last_index,
        )?;
        self.require_at_most(
            "no member has more entries than the leader",
            m.commit,
            facts.last_index,
        )
    }

    fn check_vote_request(&self) -> ValidationResult {
        let Self { message: m, facts, .. } = *self;
        self.check_log_position()?;
        let behind = (m.log_term, m.index) < (facts.last_term, facts.last_index);
        if self.msg_type == MessageType::MsgRequestPreVote && facts.term == 0 && behind {
            // raft-rs would reject this pre-vote with a response that carries this node's term, and would panic because that term is still
            // 0.
            return self.refuse_stale(
                "without a term nothing is refused",
                m.index,
                facts.last_index,
            );
        }
        Ok(())
    }

    /// Rejects a vote response that could elect this node before it is ready to lead. The check applies while the node knows no leader. A
    /// node is ready if it is eligible and has persisted all its log entries; raft-rs panics if a node wins with unpersisted entries.
    /// Legitimate votes pass, because a candidate persists its log before requesting votes.
    fn check_vote_response(&self) -> ValidationResult {
        let facts = self.facts;
        if facts.leader == INVALID_ID && !(facts.settled && facts.promotable) {
            return self.refuse_stale(
                "votes count when the log is on the disk",
                facts.settled.into(),
                1,
            );
        }
        Ok(())
    }

    /// Rejects `MsgTimeoutNow`, which starts an election, while the log has unpersisted entries. A sole voter would win immediately, and
    /// raft-rs panics if a new leader has such entries.
    fn check_timeout_now(&self) -> ValidationResult {
        self.check_sent_by_leader()?;
        if !self.facts.settled {
            return self.refuse_stale("elections begin when the log is on the disk", 0, 1);
        }
        Ok(())
    }

    fn check_read_request(&self) -> ValidationResult {
        let facts = self.facts;
        if facts.leader != facts.self_id {
            return self.refuse_stale("reads are asked of the leader", facts.self_id, facts.leader);
        }
        if facts.pending_reads >= MAX_PENDING_READS {
            let found = facts.pending_reads as u64;
            let limit = MAX_PENDING_READS as u64;
            return self.refuse_stale("reads that wait are limited", found, limit);
        }
        self.check_read_context()
    }

    fn check_read_response(&self) -> ValidationResult {
        self.check_sent_by_leader()?;
        self.check_read_context()
    }

    fn check_read_context(&self) -> ValidationResult {
        let [entry] = self.message.get_entries() else {
            return self.refuse_hostile(
                "a read has one context",
                self.message.entries.len() as u64,
                1,
            );
        };
        // The entry's data is the context that identifies the read. A read with an empty context would never be confirmed.
        if entry.data.is_empty() {
            return self.refuse_hostile("a read has one context", 0, 1);
        }
        let len = entry.data.len() + entry.context.len();
        self.require_at_most(
            "only some messages have a context, and it is short",
            len as u64,
            MAX_CONTEXT_BYTES as u64,
        )
    }
}

/// Checks that raft-rs can restore this membership configuration without panicking. The error holds the violated rule and the offending
/// value.
fn check_conf_state(state: &ConfState) -> Result<(), (&'static str, u64)> {
    let ConfState { voters, learners, voters_outgoing: outgoing, learners_next: next, .. } = state;
    let members = voters.len() + learners.len() + outgoing.len() + next.len();
    if voters.is_empty() {
        return Err(("a configuration has voters", 0));
    }
    if members > MAX_MEMBERS {
        return Err(("a configuration has at most 64 members", members as u64));
    }
    for list in [voters, learners, outgoing, next] {
        for (at, id) in list.iter().enumerate() {
            if *id == INVALID_ID {
                return Err(("members have an id", 0));
            }
            if list[..at].contains(id) {
                return Err(("a member is in a list once", *id));
            }
        }
    }
    if let Some(id) = learners.iter().find(|id| voters.contains(id) || outgoing.contains(id)) {
        return Err(("no member both learns and votes", *id));
    }
    if let Some(id) = next.iter().find(|id| voters.contains(id) || !outgoing.contains(id)) {
        return Err(("a future learner still votes", *id));
    }
    if state.auto_leave && outgoing.is_empty() {
        return Err(("only a joint configuration is left", 0));
    }
    Ok(())
}
