//! Downloads an object from the members that hold it, to make a local copy.
use std::sync::Arc;

use bytes::Bytes;
use straightway_arrival::Upstream;

use crate::catalogue::ObjectEntry;
use crate::error::ClusterError;
use crate::ids::RaftId;
use crate::net::TransferSort;
use crate::node::objects::replicas::Replicas;
use crate::store::{ObjectInfo, StoreError};
use crate::transfer::Pull;

/// Maximum length of an object that the transfer hashes, so that its readers need not wait for the disk. The store hashes every object, and
/// for a longer one, a second hash would take more time than that wait.
const MAX_EARLY_CHECK_BYTES: u64 = 256 * 1024;

/// Reads an object from the members that hold it, nearest first. If a member fails, the next member resumes at the same offset.
pub(super) struct HolderReader {
    replicas: Arc<Replicas>,
    entry: Arc<ObjectEntry>,
    untried_holders: std::vec::IntoIter<RaftId>,
    current_pull: Option<(RaftId, Pull<ObjectInfo>)>,
    /// Whether the transfer verifies the object's digest, for which the whole object must come from one member.
    checks_digest: bool,
    last_error: ClusterError,
}

impl HolderReader {
    pub(super) fn new(replicas: &Arc<Replicas>, entry: &Arc<ObjectEntry>) -> Self {
        Self {
            replicas: replicas.clone(),
            entry: entry.clone(),
            untried_holders: replicas.peers.holders(entry).into_iter(),
            current_pull: None,
            checks_digest: false,
            last_error: no_holder_error(),
        }
    }

    /// Whether any member that holds the object has not been tried yet.
    pub(super) fn has_more(&self) -> bool {
        !self.untried_holders.as_slice().is_empty()
    }

    async fn begin(&mut self, peer: RaftId, offset: u64) -> Result<(), ClusterError> {
        let transfers = &self.replicas.transfers;
        let object = self.entry.object;
        let mut pull = transfers.pull(peer, object, (offset, None), TransferSort::Store).await?;
        check_digest(peer, pull.about(), &self.entry)?;
        self.checks_digest = offset == 0 && self.entry.len <= MAX_EARLY_CHECK_BYTES;
        if !self.checks_digest {
            pull.skip_digest();
        }
        self.current_pull = Some((peer, pull));
        Ok(())
    }
}

impl Upstream for HolderReader {
    type Error = ClusterError;
    const HAS_DIGEST: bool = true;

    async fn next(&mut self, offset: u64) -> Result<Option<Bytes>, ClusterError> {
        loop {
            let Some((peer, pull)) = &mut self.current_pull else {
                let Some(peer) = self.untried_holders.next() else {
                    return Err(std::mem::replace(&mut self.last_error, no_holder_error()));
                };
                if let Err(error) = self.begin(peer, offset).await {
                    self.last_error = error;
                }
                continue;
            };
            let next = match pull.next_chunk().await {
                Ok(None) => check_received_len(*peer, offset, self.entry.len).map(|()| None),
                next => next,
            };
            match next {
                Ok(next) => return Ok(next),
                Err(error) => {
                    self.current_pull = None;
                    if matches!(error, ClusterError::Store(StoreError::Digest)) {
                        // Do not resume from the next member after a digest mismatch, because the bytes already received are wrong.
                        return Err(error);
                    }
                    self.last_error = error;
                }
            }
        }
    }

    fn is_verified(&self) -> bool {
        self.checks_digest
    }
}

/// Checks that the object found on `peer` has the digest recorded in the catalogue `entry`.
pub(super) fn check_digest(
    peer: RaftId,
    peer_info: &ObjectInfo,
    entry: &ObjectEntry,
) -> Result<(), ClusterError> {
    if peer_info.digest == Some(entry.digest) {
        return Ok(());
    }
    let reason = format!("member {peer} has another object under the same number");
    Err(ClusterError::Refused { reason })
}

pub(super) fn no_holder_error() -> ClusterError {
    ClusterError::Refused { reason: "no member holds the bytes".to_owned() }
}

pub(super) fn check_received_len(
    peer: RaftId,
    received_len: u64,
    expected_len: u64,
) -> Result<(), ClusterError> {
    if received_len == expected_len {
        return Ok(());
    }
    let reason = format!("it sent {received_len} of {expected_len} bytes");
    Err(ClusterError::Unreachable { peer, reason })
}
