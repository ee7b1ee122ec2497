//! Removes artifacts by name.
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::StatusCode;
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

/// Purges the names of all that `name` selects, and the bodies that no other name or keep has. Their keeps end. With `is_soft` they only become
/// stale, and stay kept.
///
/// # Errors
/// 404 if nothing matches, 409 if a branch or tag no longer tells which kept version is meant, and those of a purge.
pub(crate) async fn remove(
    node: &Arc<NodeState>,
    name: &ArtifactName,
    is_soft: bool,
) -> Result<ArtifactRemoval, Problem> {
    let selected = name.clone();
    let (plan, missing_members) =
        with_inventory(node, move |inventory| inventory.plan_removal(&selected, is_soft)).await?;
    if plan.names.is_empty() && plan.artifacts.is_empty() && (is_soft || plan.records.is_empty()) {
        if !plan.candidates.is_empty() {
            let versions = plan.candidates.join(", ");
            let detail = format!(
                "{name} is not removed, because that branch or tag is lost or has moved; name a version that was kept by it: {versions}"
            );
            return Err(Problem::new(StatusCode::CONFLICT, detail));
        }
        // A keep whose files have never arrived still claims their space.
        let removed: Vec<_> = if is_soft {
            Vec::new()
        } else {
            let released = node.artifacts.keeps.release_removed(name.clone(), Vec::new()).await?;
            released.keeps.into_iter().map(|keep| keep.name).collect()
        };
        if removed.is_empty() && missing_members.is_empty() {
            return Err(nothing_matches(name));
        }
        return Ok(ArtifactRemoval { removed, purged: 0, missing_members });
    }
    let removed = plan.artifacts.iter().map(|artifact| match artifact.name.version {
        Some(_) => artifact.name.to_string(),
        None => artifact.versioned_name().to_string(),
    });
    let recorded = plan.records.iter().filter(|_| plan.artifacts.is_empty()).flat_map(|own| {
        own.versions
            .iter()
            .map(|it| ArtifactName { version: Some(it.clone()), ..own.name.clone() }.to_string())
    });
    let (removed, node, name) = (removed.chain(recorded).collect(), node.clone(), name.clone());
    // A task, so that a client that leaves causes no half removal.
    let purging = tokio::spawn(async move {
        // The keeps end first, or the node would fetch the purged files again.
        if !is_soft {
            node.artifacts.keeps.release_removed(name, plan.artifacts).await?;
            node.artifacts.keeps.drop_purged(&plan.names).await?;
        }
        let blobs: Vec<_> = node
            .artifacts
            .keeps
            .versions()
            .unkept_blobs(plan.blobs)
            .into_iter()
            .map(Purge::Key)
            .collect();
        let purged = plan.objects + blobs.len();
        // The names go last, because a removal that is repeated after a failure finds the blobs by them.
        purge_all(node.clone(), [blobs, plan.names], is_soft).await?;
        if !is_soft {
            node.artifacts.forget(plan.records).await?;
        }
        Ok::<_, Problem>(purged)
    });
    let purged = purging.await.map_err(|_| Problem::busy("the removal broke off; repeat it"))??;
    Ok(ArtifactRemoval { removed, purged, missing_members })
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
