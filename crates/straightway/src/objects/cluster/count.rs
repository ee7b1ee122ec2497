//! Counts the cached origin responses across all members. A response that several members hold counts once.
use futures_util::future::join_all;
use straightway_cluster::catalogue;
use tokio::time::Instant;

use super::member::ClusterObjects;
use super::questions::{MemberQuery, query_member};
use crate::objects::count::{COUNT_TIMEOUT, CountBatch, CountScope, ObjectCount};

/// Maximum number of key hashes collected from all members when counting their cached responses. Each takes 24 bytes of memory.
const MAX_HASHES: usize = 250_000;

impl ClusterObjects {
    /// Counts the cached responses that match `scope` across all members. Stops after [`COUNT_TIMEOUT`] with a partial count.
    pub(in crate::objects) async fn count(&self, scope: &CountScope) -> ObjectCount {
        let members = self.cluster.catalogue().members();
        let max_hashes = MAX_HASHES / members.len().max(1);
        let requests =
            members.iter().map(|member| self.fetch_key_hashes(member, scope, max_hashes));
        let mut count = ObjectCount::default();
        let mut all_hashes = Vec::new();
        for (mut hashes, member_result) in join_all(requests).await {
            count.is_partial |= member_result.is_partial;
            count.missing_members.extend(member_result.missing_members);
            // Variants of one URL share a hash. Number equal hashes within each member, so that `dedup` merges only the copies on different
            // members.
            hashes.sort_unstable();
            all_hashes.extend(
                hashes
                    .chunk_by(u64::eq)
                    .flat_map(|equal_hashes| equal_hashes.iter().copied().enumerate()),
            );
        }
        all_hashes.sort_unstable();
        all_hashes.dedup();
        ObjectCount { total: all_hashes.len() as u64, ..count }
    }

    /// Fetches the key hashes of the responses that match `scope` from `member`. In the returned [`ObjectCount`], only `is_partial` and
    /// `missing_members` are meaningful.
    async fn fetch_key_hashes(
        &self,
        member: &catalogue::Member,
        scope: &CountScope,
        max_hashes: usize,
    ) -> (Vec<u64>, ObjectCount) {
        let deadline = Instant::now() + COUNT_TIMEOUT;
        let mut hashes = Vec::new();
        let mut missing_members = Vec::new();
        let mut cursor = Some(0);
        while let Some(batch_cursor) =
            cursor.filter(|_| hashes.len() < max_hashes && Instant::now() < deadline)
        {
            let request = MemberQuery::Count { covered: scope.clone(), cursor: batch_cursor };
            let remaining = deadline.saturating_duration_since(Instant::now());
            match query_member::<CountBatch>(&self.cluster, member, &request, remaining).await {
                Ok(batch) => {
                    hashes.extend(batch.hashes);
                    cursor = batch.cursor;
                }
                Err(member) => {
                    // Report the member as missing only if its first batch failed. A later failure means that it has too many responses to
                    // count before the deadline.
                    missing_members.extend((batch_cursor == 0).then_some(member));
                    break;
                }
            }
        }
        (hashes, ObjectCount { total: 0, is_partial: cursor.is_some(), missing_members })
    }
}
