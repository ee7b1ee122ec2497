//! [`StoredFiles`]: what the members store of each file, and where its replicas belong.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_ledger::File;
use straightway_proxy::keep::{Completeness, StemSummary};
use straightway_proxy::transfer::ImportPlacement;

use super::members::MemberCaches;
use super::replicas::{ReplicaListing, Replicator};
use super::stored::StoredStem;
use crate::cluster::StemReplicaReport;
use crate::error::KeepError;

/// The files in the caches of a node, or of all members of its cluster.
#[derive(Debug)]
pub struct StoredFiles {
    pub(super) members: Arc<MemberCaches>,
    pub(super) replicator: Option<Arc<Replicator>>,
}

impl StoredFiles {
    /// Moves the kept files of a member that is about to be removed to the other voters. Returns when copying has finished.
    ///
    /// # Errors
    /// The member is reachable, and has files that the other voters could not take over.
    #[inline(never)]
    pub fn drain(&self, member: u64) -> BoxFuture<'_, Result<(), KeepError>> {
        Box::pin(async move {
            match &self.replicator {
                Some(replicator) => replicator.drain(member).await,
                None => Ok(()),
            }
        })
    }

    /// Waits until this member has fetched the replicas assigned to it, or has made no progress for a minute. Cancel-safe.
    #[inline(never)]
    pub fn fetch_assigned_replicas(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(replicator) = &self.replicator {
                replicator.fetch_assigned_replicas().await;
            }
        })
    }

    /// Computes which members should store the files of an import. Files that are protected from eviction are included automatically, and
    /// `unkept_files` lists the import's other files. Returns `None` on a standalone node.
    pub(crate) async fn import_placement(
        &self,
        unkept_files: Vec<File>,
    ) -> Option<Box<dyn ImportPlacement>> {
        Some(self.replicator.as_ref()?.import_placement(unkept_files).await)
    }

    /// Recomputes which keeps have too few replicas. Call this after a ledger commit, so that the result includes newly kept artifacts.
    pub(crate) async fn update_shortages(&self) {
        if let Some(replicator) = &self.replicator {
            replicator.update_shortages().await;
        }
    }

    /// Returns a summary of the stored responses under each stem (key prefix), merged over all reachable members.
    pub(crate) async fn contents(&self, stems: &[String]) -> Vec<StemSummary> {
        let mut contents = self.members.contents(stems).await;
        let Some(replicator) = &self.replicator else { return contents };
        for (stem, content) in stems.iter().zip(&mut contents) {
            if content.is_striped
                && content.part < Completeness::Body
                && !replicator.lacks_slices(stem).await
            {
                content.part = Completeness::Body;
            }
        }
        contents
    }

    /// Returns the files in `stems` that are lost, meaning that the reachable members together do not have a complete copy.
    pub(super) async fn lost_everywhere<'a>(
        &self,
        mut stems: Vec<StoredStem<'a>>,
    ) -> Vec<StoredStem<'a>> {
        let mut contents = self
            .contents(
                &stems.iter().map(|stored_stem| stored_stem.stem.to_string()).collect::<Vec<_>>(),
            )
            .await
            .into_iter();
        stems.retain(|stored_stem| {
            contents.next().is_none_or(|content| !stored_stem.is_stored_in(&content))
        });
        stems
    }

    /// Lists the replicas that this node and the reachable members have under the key prefix `stem`.
    pub(super) async fn list_replicas(&self, stem: &str) -> ReplicaListing {
        let stems = [stem.to_owned()];
        if let Some(replicas) = &self.replicator {
            return replicas
                .list_replicas(&mut replicas.other_members(), &stems)
                .await
                .pop()
                .unwrap_or_default();
        }
        let responses = &self.members.ledger.responses;
        let holding = |replicas| {
            (
                self.members.local_id(),
                StemReplicaReport {
                    duties: Vec::new(),
                    is_kept: responses.is_kept(stem),
                    replicas,
                    is_importing: Some(self.members.is_importing(stem)),
                },
            )
        };
        ReplicaListing(
            responses.replicas(&stems).await.into_iter().flatten().map(holding).collect(),
        )
    }
}
