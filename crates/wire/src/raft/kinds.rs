//! Converts numbers to enums, and refuses unknown ones.
use raft::prelude::{ConfChangeTransition, ConfChangeType, EntryType, MessageType};

use super::proto::ProtoError;

#[inline]
pub(super) fn message_type(number: u64) -> Result<MessageType, ProtoError> {
    use MessageType::{
        MsgAppend, MsgAppendResponse, MsgBeat, MsgCheckQuorum, MsgHeartbeat, MsgHeartbeatResponse,
        MsgHup, MsgPropose, MsgReadIndex, MsgReadIndexResp, MsgRequestPreVote,
        MsgRequestPreVoteResponse, MsgRequestVote, MsgRequestVoteResponse, MsgSnapStatus,
        MsgSnapshot, MsgTimeoutNow, MsgTransferLeader, MsgUnreachable,
    };
    const TYPES: [MessageType; 19] = [
        MsgHup,
        MsgBeat,
        MsgPropose,
        MsgAppend,
        MsgAppendResponse,
        MsgRequestVote,
        MsgRequestVoteResponse,
        MsgSnapshot,
        MsgHeartbeat,
        MsgHeartbeatResponse,
        MsgUnreachable,
        MsgSnapStatus,
        MsgCheckQuorum,
        MsgTransferLeader,
        MsgTimeoutNow,
        MsgReadIndex,
        MsgReadIndexResp,
        MsgRequestPreVote,
        MsgRequestPreVoteResponse,
    ];
    enum_from_number(&TYPES, number)
}

#[inline]
pub(super) fn entry_type(number: u64) -> Result<EntryType, ProtoError> {
    use EntryType::{EntryConfChange, EntryConfChangeV2, EntryNormal};
    enum_from_number(&[EntryNormal, EntryConfChange, EntryConfChangeV2], number)
}

pub(super) fn change_type(number: u64) -> Result<ConfChangeType, ProtoError> {
    use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
    enum_from_number(&[AddNode, RemoveNode, AddLearnerNode], number)
}

pub(super) fn transition(number: u64) -> Result<ConfChangeTransition, ProtoError> {
    use ConfChangeTransition::{Auto, Explicit, Implicit};
    enum_from_number(&[Auto, Implicit, Explicit], number)
}

#[inline]
fn enum_from_number<T: Copy>(values: &[T], number: u64) -> Result<T, ProtoError> {
    usize::try_from(number).ok().and_then(|at| values.get(at)).copied().ok_or(ProtoError::Enum)
}
