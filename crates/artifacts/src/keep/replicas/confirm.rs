//! Checks that a command's files have enough replicas on disk before the command commits.
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use straightway_ledger::{File, FileParts, LeaseId, Text};
use straightway_proxy::redacted;
use tokio::time::sleep;

use super::replicator::Replicator;
use crate::cluster::{MemberAnswer, MemberCall, ReplicaShortage, ask};
use crate::error::KeepError;
use crate::keep::members::split_into_batches;
use crate::keep::stored::stored_parts;
use crate::placement::VoterPresence;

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
    /// Too few members have confirmed a file, or no member has a file in `required`.
    pub(in crate::keep) async fn replicate(
        self: &Arc<Self>,
        lease: LeaseId,
        files: &[&File],
        required: &[&File],
    ) -> Result<StemShortages, KeepError> {
        let mut needed: BTreeMap<&Text, FileParts> = files
            .iter()
            .flat_map(|file| stored_parts(file))
            .map(|stored| (stored.stem, FileParts::default()))
            .collect();
        for stored in required.iter().flat_map(|file| stored_parts(file)) {
            // Do not require the body of an empty file, because a replica listing cannot distinguish an empty body from a bodiless URL
            // mapping.
            needed.insert(
                stored.stem,
                FileParts {
                    body: stored.needed_parts().body && stored.file.bytes > 0,
                    ..stored.needed_parts()
                },
            );
        }
        let mut attempts = 0;
        loop {
            self.run_rounds(Some(&[lease_name(lease)]), None).await;
            attempts += 1;
            match self.confirm(&needed).await {
                Err(_) if attempts < ATTEMPTS => sleep(RETRY_DELAY).await,
                confirmed => return confirmed,
            }
        }
    }

    async fn confirm(
        &self,
        needed: &BTreeMap<&Text, FileParts>,
    ) -> Result<StemShortages, KeepError> {
        let placement = self.placement();
        let durable = self.flush(&self.other_members()).await;
        let is_flushed_here = self.store().flush().await.is_ok();
        let is_durable =
            |member| durable.contains(&member) || member == self.cluster.id() && is_flushed_here;
        let stems: Vec<_> = needed.keys().map(ToString::to_string).collect();
        let mut parts = needed.values();
        let mut others = durable.clone();
        let mut shortages = StemShortages::default();
        for stems in split_into_batches(&stems) {
            for ((stem, census), needed) in
                stems.iter().zip(self.take_census(&mut others, stems).await).zip(parts.by_ref())
            {
                let Some((replicas, place)) = census.least_replicated(*needed, |member| {
                    placement.has_voter(member) && is_durable(member)
                }) else {
                    continue;
                };
                let places = placement
                    .holders(stem, place)
                    .filter(|voter| voter.presence == VoterPresence::Answering)
                    .count();
                let wanted = placement.copies;
                if replicas < places.min(wanted / 2 + 1).max(1) {
                    return Err(KeepError::MemberAway(format!(
                        "nothing new is kept, because {} has only {replicas} of {wanted} replicas; check the disks and the members, and repeat the command",
                        redacted(stem)
                    )));
                }
                if replicas < wanted {
                    shortages.0.insert(
                        stem.clone(),
                        ReplicaShortage {
                            replicas,
                            wanted,
                            lacks_room: placement.lacks_room(stem),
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
            let answer = ask(&*self.cluster, member, MemberCall::Flush).await;
            matches!(answer, Some(MemberAnswer::Flush(true))).then_some(member)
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
