//! Decides which of the leader's heartbeats are sent. Raft tolerates the loss of any message, so this cannot affect safety.
use raft::Raft;
use raft::prelude::{Message, MessageType};

use crate::ids::RaftId;
use crate::log::RaftStorage;

pub(super) fn is_heartbeat(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgHeartbeat
}

/// Drops redundant heartbeats from Raft's outgoing queue. Each member needs only the last heartbeat, because the reply also confirms
/// leadership for the reads that wait on earlier heartbeats. All heartbeats to idle learners are dropped.
pub(super) fn drop_redundant(raft: &mut Raft<RaftStorage>) {
    let mut messages = std::mem::take(&mut raft.msgs);
    let mut receivers = Vec::new();
    messages.reverse();
    messages.retain(|message| {
        if !is_heartbeat(message) {
            return true;
        }
        if receivers.contains(&message.to) || is_idle_learner(raft, message.to) {
            return false;
        }
        receivers.push(message.to);
        true
    });
    messages.reverse();
    raft.msgs = messages;
}

/// Resumes heartbeats to `member` if they are being skipped because it is an idle learner. They continue until the learner responds,
/// because it may have restarted and forgotten its leader.
pub(super) fn resume(raft: &mut Raft<RaftStorage>, member: RaftId) {
    if is_idle_learner(raft, member)
        && let Some(progress) = raft.mut_prs().get_mut(member)
    {
        progress.recent_active = false;
    }
}

/// Whether `member` is a recently active learner that has caught up. Its heartbeats can be skipped, because learners neither confirm reads
/// nor start elections. It still gets one heartbeat per election timeout, when raft-rs resets `recent_active`.
fn is_idle_learner(raft: &Raft<RaftStorage>, member: RaftId) -> bool {
    raft.prs().conf().learners().contains(&member)
        && raft.prs().get(member).is_some_and(|progress| {
            progress.recent_active && progress.committed_index >= raft.raft_log.last_index()
        })
}
