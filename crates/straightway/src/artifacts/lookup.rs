//! Runs the [`Inventory`] over this node's cache, or over those of all members.

use http::StatusCode;
use straightway_artifacts::inventory::{Artifact, Inventory};
use straightway_mirrors::{ArtifactName, NameError};
use straightway_proxy::probe::InventoryError;

use super::row::no_match_text;
use crate::http::problem::Problem;
use crate::objects::MissingMember;
use crate::state::NodeState;

/// The name that a text is, if the node has a mirror of its kind. Otherwise it is the key of one of the node's own objects.
///
/// # Errors
/// 400 if the name is malformed.
fn name_in(
    node: &NodeState,
    typed: &str,
    is_beginning: bool,
) -> Result<Option<ArtifactName>, Problem> {
    let kind = typed
        .split_once(':')
        .and_then(|(kind, _)| ArtifactName::beginning(&format!("{kind}:")).ok());
    let kinds = node.proxied().map(|proxy| proxy.routes.load().kinds()).unwrap_or_default();
    if !kind.is_some_and(|name| kinds.contains(&name.kind)) {
        return Ok(None);
    }
    let name = if is_beginning { ArtifactName::beginning(typed) } else { typed.parse() };
    name.map(Some).map_err(|error| Problem::new(StatusCode::BAD_REQUEST, error.to_string()))
}

/// As [`name_in`], where a key will do too. An object with this key or prefix goes first.
pub(crate) async fn name_unless_key(
    node: &NodeState,
    typed: &str,
    is_beginning: bool,
) -> Result<Option<ArtifactName>, Problem> {
    let name = name_in(node, typed, is_beginning);
    if matches!(name, Ok(None)) {
        return name;
    }
    // A key is listed before all others that begin with it.
    let is_own = node.objects.list(typed, 1, None).await.is_ok_and(|page| {
        page.objects.first().is_some_and(|first| is_beginning || first.key == typed)
    });
    if is_own { Ok(None) } else { name }
}

/// As [`name_in`], where only a name will do.
pub(crate) fn required_name(
    node: &NodeState,
    typed: &str,
    is_beginning: bool,
) -> Result<ArtifactName, Problem> {
    name_in(node, typed, is_beginning)?.ok_or_else(|| {
        let detail = match ArtifactName::beginning(typed) {
            Ok(name) => format!(
                "the node has no {0} mirror; start it with --mirror {0}",
                name.kind.about().name
            ),
            Err(_) => NameError::NoKind.to_string(),
        };
        Problem::new(StatusCode::BAD_REQUEST, detail)
    })
}

/// The answer for a name that selects nothing.
pub(crate) fn nothing_matches(name: &ArtifactName) -> Problem {
    Problem::new(StatusCode::NOT_FOUND, no_match_text(name))
}

/// The artifacts that a name selects, with all their files, and the members that have not answered.
///
/// # Errors
/// As for [`with_inventory`].
pub(crate) async fn find(
    node: &NodeState,
    name: &ArtifactName,
) -> Result<(Vec<Artifact>, Vec<MissingMember>), Problem> {
    let name = name.clone();
    with_inventory(node, move |inventory| {
        let mut found = Vec::new();
        inventory.each(&name, |artifact| found.push(artifact)).map(|()| found)
    })
    .await
}

/// Runs `work` on a thread that may block. Also returns the members that have not answered. The work goes on if the future is dropped.
///
/// # Errors
/// 503 if a cache cannot be read in time, and 404 on a node without routes.
pub(crate) async fn with_inventory<T: Send + 'static>(
    node: &NodeState,
    work: impl FnOnce(Inventory<'_>) -> Result<T, InventoryError> + Send + 'static,
) -> Result<(T, Vec<MissingMember>), Problem> {
    node.proxied().ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "the node has no mirror"))?;
    node.artifacts.with_inventory(work).await.map_err(|error| Problem::busy(error.to_string()))
}
