//! Checks that a command's files have enough replicas on disk before the command commits.
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use straightway_ledger::{File, FileParts, LeaseId, Text};
use straightway_proxy::redacted;
use tokio::time::sleep;

use super::replicator::Replicator;
use crate::cluster::{MemberAnswer, MemberCall, ReplicaShortage, try_call};
use crate::error::KeepError;
use crate::keep::members::split_into_batches;
use crate::keep::stored::stored_stems;
use crate::placement::VoterReachability;

/// Maximum number of attempts to store a majority of each file's replicas. Retries help because a busy disk or a burst of purges can make
/// copying fail temporarily.
const ATTEMPTS: usize = 5;
/// The pause between attempts to replicate a command's files.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The files that have too few replicas, keyed by stem (key prefix).
#[derive(Debug, Default)]
pub(crate) struct StemShortages(HashMap<String, ReplicaShortage>);

impl StemShortages {
    /// Returns the worst replica shortage among `files`, or `None` if all are fully replicated.
    pub(crate) fn worst<'a>(
        &self,
        files: impl Iterator<Item = &'a File>,
    ) -> Option<ReplicaShortage> {
        ReplicaShortage::worst(
            files.flat_map(File::keys).filter_map(|(stem, _)| self.0.get(&**stem).copied()),
        )
    }
}

impl Replicator {
    /// Replicates the leased `files`, and waits until each stored file has a majority of its replicas on disk. Fewer replicas suffice if
    /// the voters have no room for more. Returns the files that are not fully replicated.
    ///
    /// # Errors
    /// Too few members have confirmed a file, or no member has a file in `required_files`.
    pub(in crate::keep) async fn replicate(
        self: &Arc<Self>,
        lease: LeaseId,
        files: &[&File],
        required_files: &[&File],
    ) -> Result<StemShortages, KeepError> {
        let mut needed_parts: BTreeMap<&Text, FileParts> = files
            .iter()
            .flat_map(|file| stored_stems(file))
            .map(|stored_part| (stored_part.stem, FileParts::default()))
            .collect();
        for stored_part in required_files.iter().flat_map(|file| stored_stems(file)) {
            // Do not require the body of an empty file, because a replica listing cannot distinguish an empty body from a bodiless URL
            // mapping.
            needed_parts.insert(
                stored_part.stem,
                FileParts {
                    body: stored_part.needed_parts().body && stored_part.file.bytes > 0,
                    ..stored_part.needed_parts()
                },
            );
        }
        let mut attempts = 0;
        loop {
            self.run_rounds(Some(&[lease_name(lease)]), None).await;
            attempts += 1;
            match self.confirm(&needed_parts).await {
                Err(_) if attempts < ATTEMPTS => sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
    }

    async fn confirm(
        &self,
        needed_parts: &BTreeMap<&Text, FileParts>,
    ) -> Result<StemShortages, KeepError> {
        let placement = self.placement();
        let flushed_members = self.flush(&self.other_members()).await;
        let is_flushed_locally = self.store().flush().await.is_ok();
        let is_durable = |member| {
            flushed_members.contains(&member) || member == self.cluster.id() && is_flushed_locally
        };
        let stems: Vec<_> = needed_parts.keys().map(ToString::to_string).collect();
        let mut parts = needed_parts.values();
        let mut other_members = flushed_members.clone();
        let mut shortages = StemShortages::default();
        for stems in split_into_batches(&stems) {
            for ((stem, census), needed_parts) in stems
                .iter()
                .zip(self.list_replicas(&mut other_members, stems).await)
                .zip(parts.by_ref())
            {
                let Some((replicas, offset)) = census.least_replicated(*needed_parts, |member| {
                    placement.has_voter(member) && is_durable(member)
                }) else {
                    continue;
                };
                let reachable_holders = placement
                    .holders(stem, offset)
                    .filter(|voter| voter.presence == VoterReachability::Reachable)
                    .count();
                let target_replicas = placement.copies;
                if replicas < reachable_holders.min(target_replicas / 2 + 1).max(1) {
                    return Err(KeepError::MemberUnreachable(format!(
                        "nothing new is kept, because {} has only {replicas} of {target_replicas} replicas; check the disks and the members, and repeat the command",
                        redacted(stem)
                    )));
                }
                if replicas < target_replicas {
                    shortages.0.insert(
                        stem.clone(),
                        ReplicaShortage {
                            replicas,
                            wanted: target_replicas,
                            lacks_room: placement.lacks_space(stem),
                        },
                    );
                }
            }
        }
        Ok(shortages)
    }

    /// Asks `members` to flush their caches to disk, and returns the members that succeeded.
    pub(super) async fn flush(&self, members: &[u64]) -> Vec<u64> {
        let flush = |member| async move {
            let response = try_call(&*self.cluster, member, MemberCall::Flush).await;
            matches!(response, Some(MemberAnswer::Flush(true))).then_some(member)
        };
        join_all(members.iter().copied().map(flush).collect::<Vec<_>>())
            .await
            .into_iter()
            .flatten()
            .collect()
    }
}

/// Encodes a lease ID as a name, so that one list of names can select both kept artifacts and running commands' leases for replication. The
/// name starts with a control character, so it cannot collide with the name of a kept artifact.
pub(in crate::keep) fn lease_name(lease: LeaseId) -> String {
    format!("\u{1}{}", lease.0)
}
