//! Verifies the replicas of one response against the digest that the origin advertised.
//!
//! A body's slices may be spread over several members. This node therefore hashes one copy of each slice in order, preferring local copies.
//! The remaining copies are compared by fingerprint, without being transferred.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use straightway_mirrors::{Digest, Hasher};
use straightway_proxy::keep::{Replica, ReplicaSource as _};

use crate::cluster::{CallError, Fingerprint, MEMBER_CALL_TIMEOUT, MemberAnswer, MemberCall};
use crate::keep::calls::MemberCalls;
use crate::keep::fingerprint::PartHasher;
use crate::keep::members::MemberCaches;
use crate::keep::replicas::{ReplicaSources, Replicator, is_complete};

/// The slowest expected hashing speed of a member, in bytes per second. Used to compute request timeouts.
const MIN_HASH_BYTES_PER_SEC: u64 = 4 << 20;

/// A callback that reports how many bytes of a file have been read. The count starts over each time the file is reread from another copy.
pub(crate) type ReadProgress<'a> = dyn Fn(u64) + Sync + 'a;

pub(super) struct PartReader<'a> {
    pub(super) members: &'a MemberCaches,
    pub(super) calls: &'a MemberCalls,
    pub(super) replicator: Option<&'a Arc<Replicator>>,
    pub(super) progress: &'a ReadProgress<'a>,
}

/// The result of checking a body's replicas against the expected digest: the indices of the corrupt slices by member ID, and the IDs of the
/// members whose replica could not be read.
#[derive(Debug, Default)]
pub(super) struct DigestFindings {
    pub(super) corrupt_parts: BTreeMap<u64, Vec<u64>>,
    pub(super) unreadable_members: BTreeSet<u64>,
    /// Whether the body failed its digest check, but the corrupt slices could not be identified with certainty.
    pub(super) is_inconclusive: bool,
}

/// The result of reading and hashing a whole body once.
pub(super) struct HashedBody {
    /// For each slice, the ID of the member that sent it, and the slice's fingerprint. Empty if no slice has a second copy to compare.
    parts: Vec<(u64, Fingerprint)>,
    digest: Digest,
    matches_digest: bool,
    /// The IDs of the copies that were read from this node's disks, and have their checksums.
    pub(super) local_copies: Vec<u64>,
}

/// Hashes a body once, and drops nothing. Returns `None` if it is incomplete, has no expected digest, or cannot be read.
pub(super) async fn read_once(
    reader: &PartReader<'_>,
    sources: &ReplicaSources<'_>,
) -> Option<HashedBody> {
    reader.read_body(sources, hasher_for(sources)?).await.ok()
}

/// Verifies the replicas of a body against the expected digest. After a mismatch, rereads the body preferring the next member in `sources`,
/// until one read matches. Skips a body that is incomplete or has no expected digest.
///
/// `earlier_read` is from [`read_once`] with the same sources. `lacks_member` says that some member has not reported its replicas, so that
/// copies may exist that this check cannot see.
pub(super) async fn compare(
    reader: &PartReader<'_>,
    sources: &ReplicaSources<'_>,
    mut earlier_read: Option<HashedBody>,
    lacks_member: bool,
) -> DigestFindings {
    let mut findings = DigestFindings::default();
    let Some(hasher) = hasher_for(sources) else { return findings };
    let mut ordered_sources = sources.clone();
    let mut mismatched_reads = Vec::new();
    for _ in sources {
        let outcome = match earlier_read.take() {
            Some(reading) => Ok(reading),
            None => reader.read_body(&ordered_sources, hasher.clone()).await,
        };
        match outcome {
            Ok(reading) if reading.matches_digest => {
                return reader.compare_parts(sources, &reading).await;
            }
            Ok(reading) => mismatched_reads.push(reading),
            Err(member) => drop(findings.unreadable_members.insert(member)),
        }
        ordered_sources.rotate_left(1);
    }
    let Some(first_read) = mismatched_reads.first() else { return findings };
    // No read matched the digest. If a slice has differing copies, or may have one on a member that did not report, an untried combination
    // of copies could still match.
    let has_untried_copies = sources[0].1.parts().end > 1
        && (lacks_member || mismatched_reads.iter().any(|other| other.digest != first_read.digest));
    // Confirm the mismatch with a second read before reporting the replicas as corrupt. They may be the only copies, so a transient read
    // fault must not get them deleted.
    if has_untried_copies
        || !findings.unreadable_members.is_empty()
        || !reader
            .read_body(sources, hasher)
            .await
            .is_ok_and(|other| other.digest == first_read.digest)
    {
        return DigestFindings { is_inconclusive: true, ..findings };
    }
    for (member, replica) in sources {
        findings
            .corrupt_parts
            .insert(*member, replica.parts().filter(|part| replica.has(*part)).collect());
    }
    findings
}

fn hasher_for(sources: &ReplicaSources<'_>) -> Option<Hasher> {
    if !is_complete(sources) {
        return None;
    }
    // A computed digest may not have reached every member.
    sources.iter().find_map(|(_, replica)| replica.hasher())
}

impl PartReader<'_> {
    /// Hashes a whole body, reading each slice from the first source that has it. On failure, returns the ID of the member that did not
    /// deliver its slice.
    async fn read_body(
        &self,
        sources: &ReplicaSources<'_>,
        hasher: Hasher,
    ) -> Result<HashedBody, u64> {
        let (first_member, first_replica) = sources[0];
        let holders = |part| sources.iter().filter(move |(_, replica)| replica.has(part));
        let has_second_copies = first_replica.parts().any(|part| holders(part).count() > 1);
        let mut hasher = PartHasher::new(Some(hasher), has_second_copies);
        let mut senders = Vec::new();
        let mut local_copies = Vec::new();
        let mut read_bytes = 0;
        for part in first_replica.parts() {
            let &(member, replica) = holders(part).next().ok_or(first_member)?;
            let object = replica.object(part);
            let replicator = self.replicator.filter(|_| member != self.members.local_id());
            let bytes = if let Some(replicator) = replicator {
                replicator.pull(member, object).await.ok_or(member)?.1
            } else {
                let (copy_id, bytes) =
                    self.members.storage.open_to_verify(object).await.ok_or(member)?;
                // A failed read of an empty body looks like a complete one.
                local_copies.extend((replica.len > 0).then_some(copy_id));
                bytes
            };
            let bytes = bytes.map(|chunk| {
                read_bytes += chunk.len() as u64;
                (self.progress)(read_bytes);
                chunk
            });
            if hasher.add_part(bytes.boxed()).await.map_err(|_| member)? != replica.part_len(part) {
                return Err(member);
            }
            senders.push(member);
        }
        let hashes = hasher.finish().await.map_err(|_| first_member)?;
        let body = hashes.body.ok_or(first_member)?;
        Ok(HashedBody {
            parts: senders.into_iter().zip(hashes.fingerprints).collect(),
            digest: body.actual(),
            matches_digest: body.matches(),
            local_copies,
        })
    }

    async fn compare_parts(
        &self,
        sources: &ReplicaSources<'_>,
        verified_read: &HashedBody,
    ) -> DigestFindings {
        let checks = sources
            .iter()
            .map(|(member, replica)| self.find_corrupt_parts(*member, replica, verified_read));
        let outcomes = join_all(checks.collect::<Vec<_>>()).await;
        let mut findings = DigestFindings::default();
        for (&(member, _), parts) in sources.iter().zip(outcomes) {
            match parts {
                Ok(parts) if parts.is_empty() => {}
                Ok(parts) => drop(findings.corrupt_parts.insert(member, parts)),
                Err(error) => {
                    tracing::debug!(member, %error, "a member does not hash its replica");
                    findings.unreadable_members.insert(member);
                }
            }
        }
        findings
    }

    /// Returns the indices of the slices in a member's replica that differ from `verified_read`, a read that matched the digest. Fails
    /// if the member cannot read a slice.
    async fn find_corrupt_parts(
        &self,
        member: u64,
        replica: &Replica,
        verified_read: &HashedBody,
    ) -> Result<Vec<u64>, CallError> {
        let mut corrupt_parts = Vec::new();
        for (part, (sender, expected)) in replica.parts().zip(&verified_read.parts) {
            if *sender == member || !replica.has(part) {
                continue;
            }
            let timeout =
                MEMBER_CALL_TIMEOUT + Duration::from_secs(expected.len / MIN_HASH_BYTES_PER_SEC);
            match self
                .calls
                .call(member, MemberCall::Fingerprint(replica.object(part)), timeout)
                .await?
            {
                MemberAnswer::Fingerprint(Some(actual)) if actual.len == expected.len => {
                    corrupt_parts.extend((actual != *expected).then_some(part));
                }
                _ => return Err("it cannot read a slice".into()),
            }
        }
        Ok(corrupt_parts)
    }
}
