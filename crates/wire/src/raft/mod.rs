//! Raft messages: encoding and decoding without copying entries, and the validation before `step`.
//!
//! The format is that of the protobuf schema `eraftpb`, which all tools for raft-rs read. Encoder and decoder are written by
//! hand for these few messages, because the parser of the protobuf library recurses, keeps unknown fields, and copies. Tests
//! compare both with the library.
mod decode;
mod encode;
mod facts;
mod field;
mod input;
mod input_copy;
mod kinds;
mod proto;
mod sink;
mod validate;

use bytes::Bytes;
use raft::prelude::{
    ConfChange, ConfChangeSingle, ConfChangeV2, ConfState, Entry, EntryType, HardState, Snapshot,
};

pub use decode::{deserialize_raft_message_fast, memory_of};
pub use encode::{
    encode_raft_message, encoded_len, serialize_raft_message_fast, serialize_raft_message_into,
    serialize_raft_message_vectored,
};
pub use facts::{Facts, Lane, Refusal, Severity, lane_of};
pub use input::IntoWireBytes;
pub use sink::{Sink, WireBuffer};
pub use validate::validate;

pub use crate::compat::raft_utils as utils;

use crate::error::WireError;

/// Maximum number of entries in a message.
pub const MAX_ENTRIES: usize = 64 << 10;
/// Maximum number of ids in each member list (such as voters or learners) of a Raft configuration.
pub const MAX_MEMBERS: usize = 64;
/// Maximum number of membership changes in one configuration change.
pub const MAX_CHANGES: usize = 16;

macro_rules! record {
    ($type:ty, $what:literal, $encode:ident, $decode:ident) => {
        #[doc = concat!("The bytes of ", $what, ".")]
        pub fn $encode(value: &$type) -> Bytes {
            encode::to_bytes(value)
        }

        #[doc = concat!("Reads ", $what, "; byte strings in it are slices of `data`.")]
        pub fn $decode(data: impl IntoWireBytes) -> Result<$type, WireError> {
            decode::from_bytes(&data, $what)
        }
    };
}

record!(Entry, "a Raft entry", encode_entry, decode_entry);
record!(Snapshot, "a Raft snapshot", encode_snapshot, decode_snapshot);
record!(HardState, "a Raft hard state", encode_hard_state, decode_hard_state);
record!(ConfState, "a Raft configuration", encode_conf_state, decode_conf_state);
record!(ConfChangeV2, "a change of members", encode_conf_change_v2, decode_conf_change_v2);
record!(ConfChange, "a change of one member", encode_conf_change_v1, decode_conf_change_v1);

/// Decodes the membership change in a log entry, as a `ConfChangeV2`. Fails for an [`EntryType::EntryNormal`].
pub fn decode_conf_change(entry_type: EntryType, data: &Bytes) -> Result<ConfChangeV2, WireError> {
    conf_change_in(entry_type, data)
}

fn conf_change_in(
    entry_type: EntryType,
    data: impl IntoWireBytes,
) -> Result<ConfChangeV2, WireError> {
    match entry_type {
        EntryType::EntryConfChangeV2 => decode_conf_change_v2(data),
        EntryType::EntryConfChange => {
            let ConfChange { change_type, node_id, context, .. } = decode_conf_change_v1(data)?;
            let single = ConfChangeSingle { change_type, node_id, ..ConfChangeSingle::default() };
            let changes = vec![single].into();
            Ok(ConfChangeV2 { changes, context, ..ConfChangeV2::default() })
        }
        EntryType::EntryNormal => Err(WireError::Invalid {
            what: "a change of members",
            reason: "it is in an ordinary entry".to_owned(),
        }),
    }
}
