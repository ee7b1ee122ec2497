//! Frees orphaned body slices of leased files. A slice is orphaned if its response headers will never be stored, as after a node was killed
//! during an import.
//!
//! Slices of kept files are never freed, because their headers may be only temporarily unreadable, or on a disconnected disk.
use std::sync::Arc;

use straightway_proxy::keep::OrphanedSlices;

use super::files::StoredFiles;
use super::members::MemberCaches;
use super::replicas::ReplicaListing;
use crate::error::KeepError;
use crate::ledger::SiteLedger;

/// Frees the orphaned slices in this node's cache.
#[derive(Debug)]
pub(super) struct StraySlices {
    pub(super) ledger: Arc<SiteLedger>,
    pub(super) members: Arc<MemberCaches>,
    pub(super) files: Arc<StoredFiles>,
}

impl StraySlices {
    /// Frees this node's orphaned slices (body slices without stored headers) under the key prefixes `stems`. Cancel-safe.
    ///
    /// # Errors
    /// The cache cannot list its keys in time.
    pub(super) async fn drop_strays(&self, stems: &[String]) -> Result<(), KeepError> {
        for stem in stems {
            // List one key, only to wait until key listing is available. A node rebuilds its key list after a crash, which is also when
            // slices are orphaned.
            self.ledger.copy.storage.sorted_keys(stem, None, 1).await?;
            self.drop_strays_under(stem).await;
        }
        Ok(())
    }

    async fn drop_strays_under(&self, stem: &str) {
        let responses = &self.ledger.responses;
        // List the slices before asking the members. Any import that wrote one of these slices is then either reported as running or has
        // already ended.
        let orphaned_slices = responses.find_orphaned_slices(stem).await;
        if orphaned_slices.is_empty() {
            return;
        }
        let census = self.files.list_replicas(stem).await;
        let members = self
            .ledger
            .cluster()
            .map_or_else(|| vec![self.members.local_id()], |cluster| cluster.members());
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
