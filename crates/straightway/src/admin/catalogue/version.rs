//! `/api/catalogue/version?name=&route=&host=`: an artifact version's holds (what protects it from eviction), mirror and model card.
use std::time::Duration;

use serde::Serialize;
use straightway_artifacts::hub::ModelCard;
use straightway_artifacts::keep::messages::HoldSummary;
use straightway_artifacts::stored::Artifact;
use straightway_mirrors::Family;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::selection::VersionSelection;
use crate::admin::viewer::Viewer;
use crate::artifacts::lookup::no_match_error;
use crate::http::problem::Problem;
use crate::mirror_list::ListedMirror;

/// Limits how many model cards are read concurrently.
static CARD_PERMITS: Semaphore = Semaphore::const_new(2);
/// How long to wait for a model card before answering without it. The member that stores the card may be down.
const CARD_TIMEOUT: Duration = Duration::from_secs(10);

/// The response to `/api/catalogue/version`.
#[derive(Debug, Serialize)]
pub(in crate::admin) struct VersionDetails {
    holds: Vec<HoldSummary>,
    mirror: Option<ListedMirror>,
    /// Whether the version is a Helm chart.
    chart: bool,
    card: Option<ModelCard>,
    /// Whether the model card is omitted because the request is not authorized to read it.
    card_needs_token: bool,
}

pub(in crate::admin) async fn answer(
    viewer: &Viewer,
    query: &str,
) -> Result<VersionDetails, Problem> {
    let node = viewer.node();
    let selection = VersionSelection::parse(viewer, query)?;
    let artifact = selection.find(&viewer.names()).await?;
    let artifact = artifact.ok_or_else(|| no_match_error(&selection.name))?;
    let mut details = VersionDetails {
        holds: Vec::new(),
        mirror: selection.mirror_of(viewer, &artifact),
        chart: artifact.is_chart,
        card: None,
        card_needs_token: false,
    };
    if !viewer.is_reader() {
        details.holds = node.artifacts.keeps.status.versions().hold_summaries(&artifact);
    } else if let Some(mirror) = &mut details.mirror {
        mirror.origin.clear();
    }
    let Some(proxy) = node.proxy().filter(|_| selection.name.kind.family() == Family::Hub) else {
        return Ok(details);
    };
    // Admins may read any model card, because they could export the whole model anyway.
    let is_admin = viewer.is_admin();
    if !is_admin && !may_read_card(viewer, &artifact) {
        return Ok(VersionDetails { card_needs_token: true, ..details });
    }
    let operator = selection.operator(viewer, &artifact);
    let read_card = Box::pin(async {
        let _permit = CARD_PERMITS.acquire().await;
        ModelCard::read(proxy, &operator, &artifact, is_admin).await
    });
    if let Ok(card) = timeout(CARD_TIMEOUT, read_card).await {
        details.card_needs_token = card.is_none() && !is_admin;
        details.card = card;
    }
    Ok(details)
}

/// Whether the client may read the paths of the model's card and description.
fn may_read_card(viewer: &Viewer, model: &Artifact) -> bool {
    let repository = &model.name.repository;
    let revisions = model.revision.iter().chain(&model.pointers);
    let card_paths: Vec<_> =
        revisions.map(|revision| format!("{repository}/resolve/{revision}/README.md")).collect();
    let paths = card_paths.iter().chain(model.documents.iter().map(|document| &document.path));
    viewer.may_read_any(&model.route, paths.map(String::as_str))
}
