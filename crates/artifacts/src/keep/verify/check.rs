//! [`StemCheck`]: the result of verifying all replicas under one stem (key prefix).
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use straightway_proxy::redacted;
use tokio::sync::Semaphore;

use super::digests::{self, PartReader, ReadProgress};
use crate::cluster::{CallError, LastCheck, MEMBER_CALL_TIMEOUT, MemberAnswer, MemberCall};
use crate::error::KeepError;
use crate::keep::calls::MemberCalls;
use crate::keep::files::StoredFiles;
use crate::keep::members::{MemberCaches, split_into_batches};
use crate::keep::replicas::{ReplicaListing, ReplicaSources, Replicator, is_complete};
use crate::keep::scrub::Scrubber;
use crate::ledger::SiteLedger;

/// The result of verifying all replicas under one stem (key prefix). Members are identified by ID.
#[derive(Debug, Clone, Default)]
pub(crate) struct StemCheck {
    /// The members whose replicas were damaged.
    pub(crate) damaged_members: BTreeSet<u64>,
    /// The reachable members whose replicas could not be checked, each with the error.
    pub(crate) failures: BTreeMap<u64, CallError>,
    /// Whether a body failed its digest check but was not dropped, because some of its slices may be intact and needed.
    pub(crate) has_digest_mismatch: bool,
    /// Whether data is missing: no member has a response at all, or some slice is stored on no member.
    pub(crate) has_gaps: bool,
    /// Whether a reachable voter is missing a replica that is assigned to it.
    pub(crate) lacks_replicas: bool,
}

impl StemCheck {
    /// Whether every replica could be checked, and no damaged or missing data was found.
    pub(crate) fn is_clean(&self) -> bool {
        self.damaged_members.is_empty()
            && self.failures.is_empty()
            && !self.has_digest_mismatch
            && !self.has_gaps
            && !self.lacks_replicas
    }

    /// Returns whether every reachable member was able to check its copy. A failure on a remote member gives `Ok(false)` rather than an
    /// error, because commands tolerate unavailable members.
    ///
    /// # Errors
    /// Fails if `local_member` could not read its own copy.
    pub(crate) fn covers_all(&self, local_member: u64) -> Result<bool, &CallError> {
        self.failures.get(&local_member).map_or(Ok(self.failures.is_empty()), Err)
    }
}

/// Has the members read their replicas back, and drop the damaged ones.
#[derive(Debug)]
pub struct ReplicaChecker {
    pub(in crate::keep) ledger: Arc<SiteLedger>,
    pub(in crate::keep) members: Arc<MemberCaches>,
    pub(in crate::keep) files: Arc<StoredFiles>,
    pub(in crate::keep) calls: Arc<MemberCalls>,
    pub(in crate::keep) scrubber: Arc<Scrubber>,
    pub(in crate::keep) replicator: Option<Arc<Replicator>>,
    /// Bounds the files that imports and repairs read back at once in a cluster.
    pub(in crate::keep) read_back_permits: Semaphore,
}

impl ReplicaChecker {
    /// The number of files that a cluster checks concurrently. Each has a long call at every member, and clients need calls too.
    pub(crate) const CLUSTER_CONCURRENT_CHECKS: usize = 4;

    /// Asks each reachable member to read its objects under the key prefix `stem` from disk, and to drop objects with bad checksums.
    pub(crate) async fn read_back(&self, stem: &str) -> StemCheck {
        let _permit = match self.ledger.cluster() {
            Some(_) => self.read_back_permits.acquire().await.ok(),
            None => None,
        };
        self.read_back_now(stem).await
    }

    /// Like [`Self::read_back`], but does not queue behind the files of imports and repairs. The caller must bound its concurrency.
    pub(crate) async fn read_back_now(&self, stem: &str) -> StemCheck {
        let mut check = StemCheck::default();
        self.read_back_among(&self.members.reachable_members(), stem, &[], &|_| (), &mut check)
            .await;
        check
    }

    /// Verifies all replicas under the key prefix `stem` against their checksums and the origin's digest, and drops those found corrupt.
    /// Calls `progress` with byte counts up to about `len`, the file's size. Cancel-safe.
    pub(crate) async fn verify(
        &self,
        stem: &str,
        len: u64,
        progress: &ReadProgress<'_>,
    ) -> StemCheck {
        let mut check = StemCheck::default();
        let local_id = self.members.local_id();
        let mut others = self.members.reachable_members();
        others.retain(|member| *member != local_id);
        self.read_back_among(&others, stem, &[], &|bytes| progress(bytes / 2), &mut check).await;

        // Hashing reads this node's disks too, so their check follows it and reads only the rest, which includes any damage.
        let progress =
            &|bytes| progress(if others.is_empty() { bytes } else { len.midpoint(bytes) });
        let reader = PartReader {
            members: &self.members,
            calls: &self.calls,
            replicator: self.replicator.as_ref(),
            progress,
        };
        let mut census = self.files.list_replicas(stem).await;
        let mut reads = Vec::new();
        let mut sound_copies = Vec::new();
        for sources in self.local_first(&census) {
            let read = digests::read_once(&reader, &sources).await;
            if let Some(read) = &read {
                sound_copies.extend(&read.local_copies);
            }
            reads.push(read);
        }
        sound_copies.sort_unstable();
        self.read_back_among(&[local_id], stem, &sound_copies, progress, &mut check).await;
        if check.damaged_members.contains(&local_id) || check.failures.contains_key(&local_id) {
            census = self.files.list_replicas(stem).await;
            reads.clear();
        }

        let versions = self.local_first(&census);
        check.has_gaps = versions.is_empty() || !versions.iter().all(is_complete);
        check.lacks_replicas = self
            .replicator
            .as_ref()
            .is_some_and(|replicator| census.lacks_replicas(stem, &replicator.placement()));
        let lacks_member =
            self.ledger.cluster().is_some_and(|cluster| cluster.members().len() > census.0.len());
        let mut reads = reads.into_iter();
        for sources in versions {
            let findings =
                digests::compare(&reader, &sources, reads.next().flatten(), lacks_member).await;
            self.drop_corrupt_parts(&sources, &findings.corrupt_parts).await;
            check.has_digest_mismatch |= findings.is_inconclusive;
            check.damaged_members.extend(findings.corrupt_parts.keys());
            for member in findings.unreadable_members {
                check.failures.entry(member).or_insert("its copy cannot be read".into());
            }
        }
        let reachable_members = self.members.reachable_members();
        for member in reachable_members.iter().filter(|member| !census.0.contains_key(member)) {
            check.failures.entry(*member).or_insert("it cannot tell what it holds now".into());
        }
        check
    }

    /// Returns when each file in `stems` (given by key prefix) was last verified on disk, in milliseconds since the Unix epoch. Uses the
    /// oldest time among the reachable members. An entry is `None` if the file has no replica, or a replica that was never verified.
    #[inline(never)]
    pub fn last_checks<'a>(&'a self, stems: &'a [String]) -> BoxFuture<'a, Vec<Option<u64>>> {
        Box::pin(async move {
            let mut members = self.members.reachable_members();
            let mut check_times_ms = Vec::new();
            for stems in split_into_batches(stems) {
                let call_member = |member| async move {
                    (
                        member,
                        self.calls
                            .call(
                                member,
                                MemberCall::LastChecks(stems.to_vec()),
                                MEMBER_CALL_TIMEOUT,
                            )
                            .await,
                    )
                };
                let mut oldest = vec![LastCheck::Absent; stems.len()];
                for (member, response) in
                    join_all(std::mem::take(&mut members).into_iter().map(call_member)).await
                {
                    let Ok(MemberAnswer::LastChecks(checks)) = response else { continue };
                    members.push(member);
                    for (oldest, check) in oldest.iter_mut().zip(checks) {
                        *oldest = check.min(*oldest);
                    }
                }
                check_times_ms.extend(oldest.into_iter().map(|check| match check {
                    LastCheck::At(seconds) => Some(u64::from(seconds) * 1000),
                    LastCheck::Never | LastCheck::Absent => None,
                }));
            }
            check_times_ms
        })
    }

    /// Returns the sources of each version in `census`, beginning with this node.
    fn local_first<'a>(&self, census: &'a ReplicaListing) -> Vec<ReplicaSources<'a>> {
        let mut versions = census.versions();
        for sources in &mut versions {
            sources.sort_by_key(|(member, _)| *member != self.members.local_id());
        }
        versions
    }

    /// Adds to `check` what `members` find on their disks. `sound_copies` has the sorted IDs of the copies that this node has just read.
    async fn read_back_among(
        &self,
        members: &[u64],
        stem: &str,
        sound_copies: &[u64],
        progress: &ReadProgress<'_>,
        check: &mut StemCheck,
    ) {
        let outcomes = join_all(
            members.iter().map(|member| self.read_back_at(*member, stem, sound_copies, progress)),
        )
        .await;
        for (&member, outcome) in members.iter().zip(outcomes) {
            match outcome {
                Ok(damaged_count) => {
                    check.damaged_members.extend((damaged_count > 0).then_some(member));
                }
                Err(error) => drop(check.failures.insert(member, error)),
            }
        }
    }

    /// Asks `member` to verify its objects under the key prefix `stem` on disk. Returns the number of damaged objects.
    async fn read_back_at(
        &self,
        member: u64,
        stem: &str,
        sound_copies: &[u64],
        progress: &ReadProgress<'_>,
    ) -> Result<u64, CallError> {
        let mut cursor = None;
        let mut bytes = 0;
        let mut damaged_count = 0;
        loop {
            let report = if member != self.members.local_id() || sound_copies.is_empty() {
                let call = MemberCall::ReadBack { stem: stem.to_owned(), from: cursor };
                match self.calls.call(member, call, MEMBER_CALL_TIMEOUT).await? {
                    MemberAnswer::ReadBack(report) => report,
                    _ => return Err("it has answered another call".into()),
                }
            } else {
                let report = self.scrubber.verify_stem(stem, cursor, sound_copies).await;
                report.map_err(|error| CallError(KeepError::from(error).to_string()))?
            };
            bytes += report.bytes;
            damaged_count += report.damaged;
            progress(bytes);
            cursor = report.next;
            if cursor.is_none() {
                return Ok(damaged_count);
            }
        }
    }

    /// Asks each member in `corrupt_parts` to drop its corrupt slices. Ignores failures, because the next check finds those slices again.
    async fn drop_corrupt_parts(
        &self,
        sources: &ReplicaSources<'_>,
        corrupt_parts: &BTreeMap<u64, Vec<u64>>,
    ) {
        for &(member, replica) in sources {
            let Some(parts) = corrupt_parts.get(&member) else { continue };
            tracing::error!(
                key = &*redacted(replica.name().0),
                member,
                "a stored file has its checksums but not its digest, and is dropped; check the memory of that machine"
            );
            self.calls.drop_parts_at(member, replica, parts).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_failure_of_the_local_member_is_an_error() {
        let error = CallError::from("its disk fails");
        let table: [(&[u64], _); 4] =
            [(&[], Ok(true)), (&[2], Ok(false)), (&[1], Err(&error)), (&[1, 2], Err(&error))];
        for (failed, expected) in table {
            let failures = failed.iter().map(|member| (*member, error.clone())).collect();
            let check = StemCheck { failures, ..StemCheck::default() };
            assert_eq!(check.covers_all(1), expected, "{failed:?}");
        }
    }
}
