//! `/api/catalogue/version?name=&route=&host=`: an artifact version's holds (what protects it from eviction), mirror and model card.
use std::time::Duration;

use http::{HeaderMap, Uri};
use serde::Serialize;
use straightway_artifacts::hub::ModelCard;
use straightway_artifacts::keep::messages::HoldSummary;
use straightway_artifacts::stored::Artifact;
use straightway_mirrors::Family;
use straightway_proxy::transfer::BundleOperator;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::admin::keeps::member_token;
use crate::admin::mirrors::url_for;
use crate::admin::query::{parameters, unknown_parameter};
use crate::artifacts::lookup::no_match_error;
use crate::auth::GuardedAction;
use crate::http::problem::Problem;
use crate::mirror_list::ListedMirror;
use crate::state::NodeState;

/// Limits how many model cards are read concurrently.
static CARD_PERMITS: Semaphore = Semaphore::const_new(2);
/// How long to wait for a model card before answering without it. The member that stores the card may be down.
const CARD_TIMEOUT: Duration = Duration::from_secs(10);

/// The response to `/api/catalogue/version`.
#[derive(Debug, Serialize)]
pub(in crate::admin) struct VersionDetails {
    holds: Vec<HoldSummary>,
    mirror: Option<ListedMirror>,
    card: Option<ModelCard>,
    /// Whether the model card is omitted because the request is not authorized to read it.
    card_needs_token: bool,
}

pub(in crate::admin) async fn answer(
    node: &NodeState,
    headers: &HeaderMap,
    query: &str,
) -> Result<VersionDetails, Problem> {
    let mut raw_name = String::new();
    let mut route = String::new();
    let mut host = String::new();
    for parameter in parameters(query) {
        match parameter? {
            ("name", value) => raw_name = value,
            ("route", value) => route = value,
            ("host", value) => host = value,
            (name, _) => return Err(unknown_parameter(name, "name, route and host")),
        }
    }
    let url = url_for(node, &host)?;
    let name = node.artifacts.finder.parse_required_name(&raw_name, false)?;
    let (mut artifacts, _) = node.artifacts.finder.find(&name).await?;
    artifacts.retain(|artifact| route.is_empty() || **artifact.route.name() == *route);
    let artifact = artifacts.pop().ok_or_else(|| no_match_error(&name))?;
    let mut details = VersionDetails {
        holds: node.artifacts.keeps.status.versions().hold_summaries(&artifact),
        mirror: url
            .and_then(|url| ListedMirror::from_route(&artifact.route.settings, &node.tokens, &url)),
        card: None,
        card_needs_token: false,
    };
    let Some(proxy) = node.proxy().filter(|_| name.kind.family() == Family::Hub) else {
        return Ok(details);
    };
    // Admins may read any model card, because they could export the whole model anyway.
    let is_admin = node.tokens.authorize(headers, GuardedAction::Manage).is_ok();
    if !is_admin && !may_read(node, headers, &artifact) {
        return Ok(VersionDetails { card_needs_token: true, ..details });
    }
    let authority = details.mirror.as_ref().and_then(|mirror| mirror.url.split('/').nth(2));
    let operator = BundleOperator {
        host: authority.unwrap_or_default().to_owned(),
        token: member_token(node, headers),
        ..BundleOperator::default()
    };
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

/// Whether a request with these `headers` may read the model's card and description. If any of their paths is private, the request needs a
/// token. Otherwise, reading is allowed unless the route sets `allow_clients`. That list restricts client addresses, which this function
/// cannot check.
fn may_read(node: &NodeState, headers: &HeaderMap, model: &Artifact) -> bool {
    let settings = &model.route.settings;
    let repository = &model.name.repository;
    let revisions = model.revision.iter().chain(&model.pointers);
    let card_paths = revisions.map(|revision| format!("{repository}/resolve/{revision}/README.md"));
    let mut paths = Vec::new();
    for relative_path in
        card_paths.chain(model.documents.iter().map(|document| document.path.clone()))
    {
        let Ok(uri) = format!("{}{relative_path}", settings.path).parse::<Uri>() else { continue };
        paths.push(uri.path().to_owned());
        paths.extend(model.route.aliases(&uri));
    }
    let case_variants = node.tokens.private_case_variants(&paths);
    paths.extend(case_variants);
    if paths.iter().any(|path| node.tokens.is_private(path)) {
        return node
            .tokens
            .authorize_any(headers, paths.iter().map(|path| GuardedAction::Read(path)))
            .is_ok();
    }
    !paths.is_empty() && settings.allow_clients.is_none()
}
