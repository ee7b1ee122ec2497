//! Removes artifacts by name.
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use straightway_cache::Purge;
use straightway_mirrors::ArtifactName;

use super::names::no_match_text;
use crate::inventory::{MissingMember, RemovalPlan};
use crate::keep::messages::KeepError;
use crate::service::Artifacts;

/// Purges that are under way at a time, so that they share their flushes.
const TOGETHER: usize = 32;

/// The answer to a removal.
#[derive(Debug, Serialize, Deserialize)]
pub struct ArtifactRemoval {
    /// The name of each version.
    pub removed: Vec<String>,
    /// The objects: names, documents and bodies.
    pub purged: usize,
    /// The members that may still have some of it.
    pub missing_members: Vec<MissingMember>,
}

impl Artifacts {
    /// Purges the names of all that `name` selects, and the bodies that no other name or keep has. Their keeps end. With `is_soft` they
    /// only become stale, and stay kept.
    ///
    /// # Errors
    /// [`KeepError::NotFound`] if nothing matches, [`KeepError::Conflict`] if a branch or tag no longer tells which kept version is
    /// meant, and those of a purge.
    ///
    /// # Cancel safety
    /// Once the removal has begun, it goes on if the future is dropped.
    pub async fn remove(
        self: &Arc<Self>,
        name: &ArtifactName,
        is_soft: bool,
    ) -> Result<ArtifactRemoval, KeepError> {
        let selected = name.clone();
        let (plan, missing_members) = self
            .with_inventory(move |inventory| inventory.plan_removal(&selected, is_soft))
            .await?;
        if plan.names.is_empty()
            && plan.artifacts.is_empty()
            && (is_soft || plan.records.is_empty())
        {
            if !plan.candidates.is_empty() {
                let versions = plan.candidates.join(", ");
                return Err(KeepError::Conflict(format!(
                    "{name} is not removed, because that branch or tag is lost or has moved; name a version that was kept by it: {versions}"
                )));
            }
            // A keep whose files have never arrived still claims their space.
            let removed: Vec<_> = if is_soft {
                Vec::new()
            } else {
                let released = self.keeps.release_removed(name.clone(), Vec::new()).await?;
                released.keeps.into_iter().map(|keep| keep.name).collect()
            };
            if removed.is_empty() && missing_members.is_empty() {
                return Err(KeepError::NotFound(no_match_text(name)));
            }
            return Ok(ArtifactRemoval { removed, purged: 0, missing_members });
        }
        let removed = removed_names(&plan);
        let purging = tokio::spawn(self.clone().carry_out(name.clone(), plan, is_soft));
        let purged =
            purging.await.map_err(|_| KeepError::Busy("the removal broke off; repeat it"))??;
        Ok(ArtifactRemoval { removed, purged, missing_members })
    }

    /// Returns the number of purged objects.
    async fn carry_out(
        self: Arc<Self>,
        name: ArtifactName,
        plan: RemovalPlan,
        is_soft: bool,
    ) -> Result<usize, KeepError> {
        // The keeps end first, or the node would fetch the purged files again.
        if !is_soft {
            self.keeps.release_removed(name, plan.artifacts).await?;
            self.keeps.drop_purged(&plan.names).await?;
        }
        let blobs = self.keeps.versions().unkept_blobs(plan.blobs);
        let blobs: Vec<_> = blobs.into_iter().map(Purge::Key).collect();
        let purged = plan.objects + blobs.len();
        // The names go last, because a removal that is repeated after a failure finds the blobs by them.
        for purges in [blobs, plan.names] {
            let purging = stream::iter(purges).map(|what| self.purge_one(what, is_soft));
            purging.buffer_unordered(TOGETHER).try_collect::<()>().await?;
        }
        if !is_soft {
            self.forget(plan.records).await?;
        }
        Ok(purged)
    }

    async fn purge_one(&self, what: Purge, is_soft: bool) -> Result<(), KeepError> {
        if is_soft {
            self.mark_stale(&what).await
        } else {
            self.purge_exactly(&what).await.map(drop)
        }
    }
}

fn removed_names(plan: &RemovalPlan) -> Vec<String> {
    let stored = plan.artifacts.iter().map(|artifact| match artifact.name.version {
        Some(_) => artifact.name.to_string(),
        None => artifact.versioned_name().to_string(),
    });
    let recorded = plan.records.iter().filter(|_| plan.artifacts.is_empty()).flat_map(|removal| {
        removal.versions.iter().map(|version| {
            ArtifactName { version: Some(version.clone()), ..removal.name.clone() }.to_string()
        })
    });
    stored.chain(recorded).collect()
}
