//! Counts the cached origin responses across all members. A response that several members hold counts once.
use futures_util::future::join_all;
use straightway_cluster::catalogue;
use tokio::time::Instant;

use super::member::ClusterObjects;
use super::questions::{MemberQuestion, ask};
use crate::objects::count::{COUNT_TIMEOUT, CountBatch, CountScope, ObjectCount};

/// Maximum number of key hashes collected from all members when counting their cached responses. Each takes 24 bytes of memory.
const MAX_HASHES: usize = 250_000;

impl ClusterObjects {
    /// Counts the cached responses that match `covered` across all members. Stops after [`COUNT_TIMEOUT`] with a partial count.
    pub(in crate::objects) async fn count(&self, covered: &CountScope) -> ObjectCount {
        let members = self.cluster.catalogue().members();
        let max_hashes = MAX_HASHES / members.len().max(1);
        let asked = members.iter().map(|member| self.hashes_of(member, covered, max_hashes));
        let mut count = ObjectCount::default();
        let mut all = Vec::new();
        for (mut hashes, of_member) in join_all(asked).await {
            count.is_partial |= of_member.is_partial;
            count.missing.extend(of_member.missing);
            // Variants of one URL share a hash. Number equal hashes within each member, so that `dedup` merges only the copies on different
            // members.
            hashes.sort_unstable();
            all.extend(hashes.chunk_by(u64::eq).flat_map(|same| same.iter().copied().enumerate()));
        }
        all.sort_unstable();
        all.dedup();
        ObjectCount { found: all.len() as u64, ..count }
    }

    /// Fetches the key hashes of the responses that match `covered` from `member`. In the returned [`ObjectCount`], only `is_partial` and
    /// `missing` are meaningful.
    async fn hashes_of(
        &self,
        member: &catalogue::Member,
        covered: &CountScope,
        max_hashes: usize,
    ) -> (Vec<u64>, ObjectCount) {
        let deadline = Instant::now() + COUNT_TIMEOUT;
        let mut hashes = Vec::new();
        let mut missing = Vec::new();
        let mut cursor = Some(0);
        while let Some(from) =
            cursor.filter(|_| hashes.len() < max_hashes && Instant::now() < deadline)
        {
            let question = MemberQuestion::Count { covered: covered.clone(), cursor: from };
            let left = deadline.saturating_duration_since(Instant::now());
            match ask::<CountBatch>(&self.cluster, member, &question, left).await {
                Ok(batch) => {
                    hashes.extend(batch.hashes);
                    cursor = batch.cursor;
                }
                Err(member) => {
                    // Report the member as missing only if its first batch failed. A later failure means that it has too many responses to
                    // count before the deadline.
                    missing.extend((from == 0).then_some(member));
                    break;
                }
            }
        }
        (hashes, ObjectCount { found: 0, is_partial: cursor.is_some(), missing })
    }
}
