//! Frees orphaned body slices of leased files. A slice is orphaned if its response headers will never be stored, as after a node was killed
//! during an import.
//!
//! Slices of kept files are never freed, because their headers may be only temporarily unreadable, or on a disconnected disk.
use std::sync::Arc;

use futures_util::future::join_all;
use straightway_ledger::File;
use straightway_proxy::keep::OrphanedSlices;

use super::lease::CommandLease;
use super::members::split_into_batches;
use super::replicas::ReplicaListing;
use super::service::Keeps;
use crate::cluster::{MEMBER_CALL_TIMEOUT, MemberCall};
use crate::error::KeepError;

impl Keeps {
    /// Registers a running import under the key prefix `stem`, so that no member frees its slices as orphans. The registration lasts until
    /// the returned value is dropped.
    #[must_use]
    pub(crate) fn register_import(&self, stem: &str) -> Arc<str> {
        let stem = Arc::from(stem);
        let mut imported_stems = self.members.imported_stems.lock();
        imported_stems.retain(|stem| stem.strong_count() > 0);
        imported_stems.push(Arc::downgrade(&stem));
        stem
    }

    /// Asks all members to free the orphaned slices (body slices without stored headers) of the leased files.
    pub(super) async fn drop_leased_strays(&self, lease: &CommandLease) {
        let slice_len = self.responses.slice_len();
        let stems: Vec<_> = {
            let ledger = self.ledger.read();
            let Some(lease) = ledger.leases().get(&lease.id) else { return };
            let sliced_bodies =
                lease.files().flat_map(File::keys).filter(|(_, bytes)| *bytes > slice_len);
            sliced_bodies.map(|(stem, _)| stem.to_string()).collect()
        };
        for stems in split_into_batches(&stems) {
            let call_member = |member| {
                self.call(member, MemberCall::DropStrays(stems.to_vec()), MEMBER_CALL_TIMEOUT)
            };
            if join_all(self.reachable_members().into_iter().map(call_member))
                .await
                .iter()
                .any(Result::is_err)
            {
                return;
            }
        }
    }

    /// Frees this node's orphaned slices (body slices without stored headers) under the key prefixes `stems`. Cancel-safe.
    ///
    /// # Errors
    /// The cache cannot list its keys in time.
    pub(super) async fn drop_strays(&self, stems: &[String]) -> Result<(), KeepError> {
        for stem in stems {
            // List one key, only to wait until key listing is available. A node rebuilds its key list after a crash, which is also when
            // slices are orphaned.
            self.storage().sorted_keys(stem, None, 1).await?;
            self.drop_strays_under(stem).await;
        }
        Ok(())
    }

    async fn drop_strays_under(&self, stem: &str) {
        let responses = &self.responses;
        // List the slices before asking the members. Any import that wrote one of these slices is then either reported as running or has
        // already ended.
        let orphaned_slices = responses.find_orphaned_slices(stem).await;
        if orphaned_slices.is_empty() {
            return;
        }
        let census = self.list_replicas(stem).await;
        let members =
            self.cluster().map_or_else(|| vec![self.local_id()], |cluster| cluster.members());
        for slices in &orphaned_slices {
            let is_held = self.ledger.read().is_held(&stem.into());
            if !is_held && !self.ledger.is_behind() && !may_get_head(slices, &census, &members) {
                responses.drop_orphaned_slices(slices).await;
            }
        }
    }
}

/// Whether these body `slices` may still get their response headers, in which case they must not be freed. True if any member has the
/// headers, may be importing the file, or has not responded.
fn may_get_head(slices: &OrphanedSlices, census: &ReplicaListing, members: &[u64]) -> bool {
    members.iter().any(|member| {
        census.0.get(member).is_none_or(|holding| {
            holding.is_importing != Some(false)
                || holding.replicas.iter().any(|replica| slices.belong_to(replica))
        })
    })
}
