//! Size limits for catalogue commands. The same encoded bytes are checked when a command is created and when it is applied, so a node
//! cannot propose a command that exceeds a limit. If a peer proposes one anyway, every node refuses it in the same way.
use rkyv::string::ArchivedString;
use rkyv::vec::ArchivedVec;

use super::op::{ArchivedCommand, ArchivedOp, ArchivedPurge, ArchivedPurgeScope, ArchivedPut};
use crate::error::ClusterError;

/// Maximum key length in bytes. A key cannot be empty.
pub const KEY: usize = 2048;
/// Maximum number of tags of an object.
pub const TAGS: usize = 64;
/// Maximum tag length in bytes. A tag cannot be empty.
pub const TAG: usize = 256;
/// Maximum length in bytes of a member name, address, content type or content encoding.
pub const TEXT: usize = 256;
/// Maximum length of each of a member's two address lists: cluster listener addresses and [mesh](crate::mesh) (UDP) addresses.
pub const ADDRESSES: usize = 16;
/// Maximum number of members that are recorded as holding a copy of one object.
pub const HOLDERS: usize = 64;
const _: () = assert!(HOLDERS >= MEMBERS);
/// Maximum number of objects that one command may name.
pub const IDS: usize = 4096;
/// Maximum number of members of a cluster, and of a Raft configuration.
pub const MEMBERS: usize = 64;
/// Maximum number of join tickets in the catalogue.
pub const TICKETS: usize = 256;
/// Maximum number of request outcomes that are remembered per node to detect duplicate requests.
pub const WINDOW: usize = 4096;
/// Maximum gap between the serial numbers of a node's oldest and newest pending requests. The catalogue detects duplicates by remembering
/// `WINDOW` outcomes per node. This limit is smaller, so that a retry of the oldest request is still recognized.
pub const IN_FLIGHT: u64 = WINDOW as u64 / 2;
/// Maximum length in bytes of an encoded Raft configuration.
pub const CONF_STATE: usize = 4096;
/// Maximum length in bytes of a command, header included.
pub const COMMAND: usize = 256 * 1024;

/// The limits that affect a command's outcome. They are hashed into each command's header, so that builds with different limits reject each
/// other's commands.
pub(super) const ALL: [usize; 12] =
    [KEY, TAGS, TAG, TEXT, ADDRESSES, HOLDERS, IDS, MEMBERS, TICKETS, WINDOW, CONF_STATE, COMMAND];

/// Checks that all parts of a command are within their limits.
pub(super) fn check(command: &ArchivedCommand) -> Result<(), ClusterError> {
    match &command.op {
        ArchivedOp::Noop | ArchivedOp::TicketIssued(_) | ArchivedOp::Forget(_) => Ok(()),
        ArchivedOp::Put(put) => check_put(put),
        ArchivedOp::Remove(remove) => check_key(&remove.key),
        ArchivedOp::Purge(purge) => check_purge(purge),
        ArchivedOp::Holders(holders) => {
            check_count("objects gained", holders.gained.len(), IDS)?;
            check_count("objects lost", holders.lost.len(), IDS)?;
            check_count("damaged objects", holders.damaged.len(), IDS)
        }
        ArchivedOp::Expire(expire) => check_count("expired objects", expire.objects.len(), IDS),
        ArchivedOp::Join(join) => check_member(&join.name, &join.addresses, &join.mesh, &join.http),
        ArchivedOp::MemberChanged(change) => {
            check_member(&change.name, &change.addresses, &change.mesh, &change.http)
        }
    }
}

fn check_put(put: &ArchivedPut) -> Result<(), ClusterError> {
    check_key(&put.key)?;
    check_text_len("a content type", &put.content_type, TEXT)?;
    check_text_len("a content coding", &put.content_encoding, TEXT)?;
    check_count("tags", put.tags.len(), TAGS)?;
    put.tags.iter().try_for_each(|tag| check_non_empty_text("a tag", tag, TAG))?;
    check_count("holders", put.holders.len(), HOLDERS)?;
    check_count("copies", put.copies.into(), HOLDERS)
}

fn check_purge(purge: &ArchivedPurge) -> Result<(), ClusterError> {
    match purge.scope {
        ArchivedPurgeScope::Key => check_key(&purge.value),
        ArchivedPurgeScope::Prefix => check_text_len("a prefix", &purge.value, KEY),
        ArchivedPurgeScope::Tag => check_non_empty_text("a tag", &purge.value, TAG),
        ArchivedPurgeScope::All => {
            check_text_len("what a purge of everything names", &purge.value, 0)
        }
    }
}

fn check_member(
    name: &ArchivedString,
    addresses: &ArchivedVec<ArchivedString>,
    mesh_addresses: &ArchivedVec<ArchivedString>,
    http_address: &ArchivedString,
) -> Result<(), ClusterError> {
    check_text_len("a member's name", name, TEXT)?;
    check_text_len("a member's HTTP address", http_address, TEXT)?;
    for list in [addresses, mesh_addresses] {
        check_count("addresses", list.len(), ADDRESSES)?;
        list.iter().try_for_each(|address| check_non_empty_text("an address", address, TEXT))?;
    }
    Ok(())
}

fn check_key(key: &ArchivedString) -> Result<(), ClusterError> {
    check_non_empty_text("a key", key, KEY)
}

fn check_non_empty_text(
    label: &str,
    value: &ArchivedString,
    limit: usize,
) -> Result<(), ClusterError> {
    if value.is_empty() {
        return Err(limit_error(format!("{label} is empty")));
    }
    check_text_len(label, value, limit)
}

fn check_text_len(label: &str, value: &ArchivedString, limit: usize) -> Result<(), ClusterError> {
    if value.len() > limit {
        return Err(limit_error(format!(
            "{label} has {} bytes, at most {limit} are allowed",
            value.len()
        )));
    }
    Ok(())
}

fn check_count(label: &str, count: usize, limit: usize) -> Result<(), ClusterError> {
    if count > limit {
        return Err(limit_error(format!("it names {count} {label}, at most {limit} are allowed")));
    }
    Ok(())
}

fn limit_error(reason: String) -> ClusterError {
    ClusterError::Invalid { what: "a command", reason }
}
