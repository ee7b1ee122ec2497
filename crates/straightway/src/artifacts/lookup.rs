//! Queries the artifact [`Inventory`] of this node's cache, or of the caches of all cluster members.

use http::StatusCode;
use straightway_artifacts::inventory::Inventory;
use straightway_artifacts::search::{Finder, no_match_text};
use straightway_mirrors::ArtifactName;
use straightway_proxy::probe::InventoryError;

use crate::http::problem::Problem;
use crate::objects::MissingMember;
use crate::state::NodeState;

/// Parses the user's `input` as an artifact name. Returns `None` if it is not such a name, or if it is the key of a stored object, which
/// takes precedence. If `is_prefix` is true, `input` is matched as a prefix.
pub(crate) async fn parse_name_unless_key(
    node: &NodeState,
    input: &str,
    is_prefix: bool,
) -> Result<Option<ArtifactName>, Problem> {
    let name = node.artifacts.finder.parse_name(input, is_prefix).map_err(Problem::from);
    if matches!(name, Ok(None)) {
        return name;
    }
    // Listing one object is enough, because an exact match sorts before all longer keys with the same prefix.
    let is_own_object = node.objects.list(input, 1, None).await.is_ok_and(|page| {
        page.objects.first().is_some_and(|first| is_prefix || first.key == input)
    });
    if is_own_object { Ok(None) } else { name }
}

/// Builds the error response for a name that matches no artifact.
pub(crate) fn no_match_error(name: &ArtifactName) -> Problem {
    Problem::new(StatusCode::NOT_FOUND, no_match_text(name))
}

/// Runs `work` with the artifact inventory on a blocking thread. Returns its result, and the cluster members that did not respond. Dropping
/// the future does not cancel `work`.
///
/// # Errors
/// 503 if a cache cannot be read in time, and 404 on a node without routes.
pub(crate) async fn with_inventory<T: Send + 'static>(
    node: &NodeState,
    work: impl FnOnce(Inventory<'_>) -> Result<T, InventoryError> + Send + 'static,
) -> Result<(T, Vec<MissingMember>), Problem> {
    node.proxy().ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "the node has no mirror"))?;
    with_inventory_of(&node.artifacts.finder, work).await
}

/// Like [`with_inventory`], with the artifacts that `finder` knows.
pub(crate) async fn with_inventory_of<T: Send + 'static>(
    finder: &Finder,
    work: impl FnOnce(Inventory<'_>) -> Result<T, InventoryError> + Send + 'static,
) -> Result<(T, Vec<MissingMember>), Problem> {
    finder.with_inventory(work).await.map_err(|error| Problem::busy(error.to_string()))
}
