//! Removes artifacts by name.
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use straightway_cache::Purge;
use straightway_mirrors::ArtifactName;

use super::lookup::{nothing_matches, with_inventory};
use crate::http::problem::Problem;
use crate::http::purge::{mark_stale, purge_exactly};
use crate::objects::MissingMember;
use crate::state::NodeState;

/// Purges that are under way at a time, so that they share their flushes.
const TOGETHER: usize = 32;

/// The answer to a removal.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ArtifactRemoval {
    /// The name of each version.
    pub(crate) removed: Vec<String>,
    /// The objects: names, documents and bodies.
    pub(crate) purged: usize,
    /// The members that may still have some of it.
    pub(crate) missing_members: Vec<MissingMember>,
}

/// Purges the names of all that `name` selects, and the bodies that no other name has. Their keeps end. With `is_soft` they only become
/// stale, and stay kept.
///
/// # Errors
/// 404 if nothing matches, and those of a purge.
pub(crate) async fn remove(
    node: &Arc<NodeState>,
    name: &ArtifactName,
    is_soft: bool,
) -> Result<ArtifactRemoval, Problem> {
    let selected = name.clone();
    let (plan, missing_members) =
        with_inventory(node, move |inventory| inventory.plan_removal(&selected)).await?;
    if plan.names.is_empty() && plan.artifacts.is_empty() {
        // A keep whose files have never arrived still claims their space.
        let removed: Vec<_> = if is_soft {
            Vec::new()
        } else {
            let released = node.keeps.release_removed(name.clone(), Vec::new()).await?;
            released.keeps.into_iter().map(|keep| keep.name).collect()
        };
        if removed.is_empty() {
            return Err(nothing_matches(name));
        }
        return Ok(ArtifactRemoval { removed, purged: 0, missing_members });
    }
    let removed = plan.artifacts.iter().map(|artifact| match artifact.name.version {
        Some(_) => artifact.name.to_string(),
        None => artifact.versioned_name().to_string(),
    });
    // A member that is away may have other names for them.
    let frees_blobs = !is_soft && missing_members.is_empty();
    let blobs: Vec<_> = plan.blobs.into_iter().filter(|_| frees_blobs).map(Purge::Key).collect();
    let removal = ArtifactRemoval {
        removed: removed.collect(),
        purged: plan.objects + blobs.len(),
        missing_members,
    };
    // A task, so that a client that leaves causes no half removal.
    let (node, name, steps) = (node.clone(), name.clone(), [plan.names, blobs]);
    let purging = tokio::spawn(async move {
        // The keeps end first, or the node would fetch the purged files again.
        if !is_soft {
            node.keeps.release_removed(name, plan.artifacts).await?;
            node.keeps.drop_purged(&steps.concat()).await?;
        }
        purge_all(node, steps, is_soft).await
    });
    purging.await.map_err(|_| Problem::busy("the removal broke off; repeat it"))??;
    Ok(removal)
}

async fn purge_all(
    node: Arc<NodeState>,
    steps: [Vec<Purge>; 2],
    is_soft: bool,
) -> Result<(), Problem> {
    for purges in steps {
        let purging = stream::iter(purges).map(|what| purge_one(&node, what, is_soft));
        purging.buffer_unordered(TOGETHER).try_collect::<()>().await?;
    }
    Ok(())
}

async fn purge_one(node: &Arc<NodeState>, what: Purge, is_soft: bool) -> Result<(), Problem> {
    if is_soft { mark_stale(node, &what).await } else { purge_exactly(node, what).await.map(drop) }
}
