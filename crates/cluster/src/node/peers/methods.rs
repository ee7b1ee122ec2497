//! The calls between members besides Raft: their names, payloads and answers. `answers.rs` serves them.
use bytes::Bytes;

use crate::error::ClusterError;

/// Put a command into the log. Payload: the command. Answer: nothing.
pub(crate) const PROPOSE: &str = "propose";
/// The index for a linearizable read. Answer: 8 bytes, little-endian, as are the indexes of all other calls.
pub(crate) const READ: &str = "read";
/// A serve lease. Payload: [`Ask`](crate::lease::Ask). Answer: a grant.
pub(crate) const LEASE: &str = "lease";
/// The index that the asking member has applied. Answer: nothing.
pub(crate) const APPLIED: &str = "applied";
/// Wait until no member can serve the objects that the command at this index removed. Answer: nothing.
pub(crate) const RELEASE: &str = "release";
/// The asking member could not get the snapshot that it was offered. Answer: nothing.
pub(crate) const SNAPSHOT_FAILED: &str = "snapshot-failed";
/// Add, remove or promote members, or transfer leadership. Payload: `MembershipChange` in `membership/change.rs`.
pub(crate) const MEMBERS: &str = "members";
/// The members that the asked one knows. Answer: `MemberList` in `membership/missed.rs`, as JSON.
pub(crate) const MEMBER_LIST: &str = "member-list";
/// Asks which of the given objects the member's running puts may still add to the catalogue. Request and response are lists of 16-byte
/// object IDs.
pub(crate) const UNANNOUNCED: &str = "unannounced";
/// Fetches an object's attributes. The request is the 16-byte object ID. The response is empty if the member has no attributes for the
/// object.
pub(crate) const ATTRIBUTES: &str = "attributes";
/// Asks whether the member has data for a key outside the Raft log. The request is the key. The response is one byte, 0 for no.
pub(crate) const KEEPS: &str = "keeps";
/// An application-defined request. The cluster does not interpret the request or the response.
pub(crate) const QUESTION: &str = "question";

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
