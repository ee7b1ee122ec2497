//! The RPC methods between members, with their request and response formats. `answers.rs` handles them.
use bytes::Bytes;

use crate::error::ClusterError;

/// Asks the leader to append a command to the Raft log. The request is the encoded command, and the response is empty.
pub(crate) const PROPOSE: &str = "propose";
/// Asks the leader for the log index that a linearizable read must wait for. The response is a little-endian `u64`.
pub(crate) const READ: &str = "read";
/// Asks the leader for a lease to serve reads locally. The request is an [`Ask`](crate::lease::Ask), and the response is the grant.
pub(crate) const LEASE: &str = "lease";
/// Reports the caller's applied log index to the leader, as a little-endian `u64`. The response is empty.
pub(crate) const APPLIED: &str = "applied";
/// Asks the leader to respond once no member can serve the objects that a command removed. The request is the command's log index, and the
/// response is empty.
pub(crate) const RELEASE: &str = "release";
/// Tells the leader that the caller could not fetch the offered snapshot. The response is empty.
pub(crate) const SNAPSHOT_FAILED: &str = "snapshot-failed";
/// Add, remove or promote members, or transfer leadership. Payload: `MembershipChange` in `membership/change.rs`.
pub(crate) const CHANGE_MEMBERS: &str = "members";
/// Asks a member for its member list. The response is `MemberList` in `membership/missed.rs`, as JSON.
pub(crate) const MEMBER_LIST: &str = "member-list";
/// Asks a member which of the given objects still have a put in progress on that member. The request and the response are lists of 16-byte
/// object IDs.
pub(crate) const UNANNOUNCED: &str = "unannounced";
/// Fetches an object's attributes. The request is the 16-byte object ID. The response is empty if the member has no attributes for the
/// object.
pub(crate) const ATTRIBUTES: &str = "attributes";
/// Asks whether the member has data for a key outside the Raft log. The request is the key. The response is one byte, 0 for no.
pub(crate) const KEY_QUERY: &str = "keeps";
/// An application-defined request. The cluster does not interpret the request or the response.
pub(crate) const APP_REQUEST: &str = "question";

pub(crate) fn encode_index(index: u64) -> Bytes {
    Bytes::copy_from_slice(&index.to_le_bytes())
}

pub(crate) fn decode_index(bytes: &[u8]) -> Result<u64, ClusterError> {
    let bytes = bytes.try_into().map_err(|_| ClusterError::Invalid {
        what: "an index in an answer",
        reason: format!("{} bytes instead of 8", bytes.len()),
    })?;
    Ok(u64::from_le_bytes(bytes))
}
