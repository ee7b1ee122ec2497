//! Handles PURGE requests. The response is sent once the object is permanently removed or, for a soft purge, marked stale.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use serde_json::json;
use straightway_artifacts::Requester;
use straightway_artifacts::commands::KeptNames;
use straightway_cache::{MAX_KEY_BYTES, Observer as _, Purge};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::authorize::{authorize, requester};
use super::body::Body;
use super::exchange::Exchange;
use super::key;
use super::problem::Problem;
use crate::auth::GuardedAction;
use crate::objects::ObjectCount;
use crate::state::NodeState;

/// Maximum time by which a cluster-wide purge is delayed so that the affected responses can be counted first.
const MAX_COUNT_DELAY: Duration = Duration::from_millis(500);
/// The request headers that select a soft purge, following the conventions of Fastly and Varnish.
const SOFT_PURGE_HEADERS: [&str; 2] = ["fastly-soft-purge", "soft-purge"];
/// The note in every soft purge response, which tells the user that uploaded objects are not affected.
pub(crate) const SOFT_PURGE_NOTE: &str =
    "the node's own objects have no origin, and are left as they are";

/// Handles PURGE. Responds with 200 even if the key has no object.
pub(crate) async fn handle(
    exchange: &Arc<Exchange>,
    parts: Parts,
) -> Result<Response<Body>, Problem> {
    let path = parts.uri.path();
    let key = key::from_target(path, parts.uri.query())?.into_owned();
    authorize(exchange.node(), &parts.headers, GuardedAction::Write(path))?;
    handle_key(exchange, &parts.headers, key).await
}

/// Purges `key` and builds the response. The caller must have authorized the request.
pub(super) async fn handle_key(
    exchange: &Exchange,
    headers: &HeaderMap,
    key: String,
) -> Result<Response<Body>, Problem> {
    let node = exchange.node();
    let target = Purge::Key(key);
    let document = if is_soft(headers)? {
        soft_purge(node, target).await?
    } else {
        purge(node, target, requester(node, headers, exchange.client_ip())).await?
    };
    Ok(json_response(&document))
}

/// Builds a 200 response with the purge result `document` as its JSON body.
pub(super) fn json_response(document: &serde_json::Value) -> Response<Body> {
    let mut response = Response::new(Body::from(Bytes::from(document.to_string())));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Performs a dry run of [`purge`]. Returns the names of the kept (eviction-protected) artifacts that it would remove.
pub(crate) async fn preview(node: &NodeState, target: Purge) -> Result<KeptNames, Problem> {
    let normalized_target = normalize_purge(&target);
    let kept_names = node.artifacts.purger.preview_purge(target).await?;
    match normalized_target {
        Some(normalized_target) if kept_names.is_empty() => {
            Ok(node.artifacts.purger.preview_purge(normalized_target).await?)
        }
        _ => Ok(kept_names),
    }
}

/// Builds the JSON result of a purge dry run.
pub(crate) fn preview_document(kept_names: &KeptNames) -> serde_json::Value {
    let mut document = json!(kept_names);
    document["dry_run"] = true.into();
    document
}

/// Purges `target` on this node, or on all cluster members, and returns the JSON result for the client. If a key or prefix matches nothing,
/// its normalized form ([`key::normalize`]) is purged too.
pub(crate) async fn purge(
    node: &Arc<NodeState>,
    target: Purge,
    requester: Requester,
) -> Result<serde_json::Value, Problem> {
    if node.cluster().is_none() || node.proxy().is_none() {
        let (count, kept_names) = purge_exact_or_normalized(node, target, &requester).await?;
        return Ok(result_document(&count, &kept_names));
    }
    // Count the cached responses before purging, because members do not count their removals and could not tell copies apart. The purge
    // runs in its own task, so that neither a slow count nor a client disconnect can block it.
    let (count_done_tx, count_done_rx) = oneshot::channel::<()>();
    let task_node = node.clone();
    let count_target = target.clone();
    let purge_task = tokio::spawn(async move {
        let count_timed_out = timeout(MAX_COUNT_DELAY, count_done_rx).await.is_err();
        let (count, kept_names) = purge_exact_or_normalized(&task_node, target, &requester).await?;
        Ok::<_, Problem>((
            ObjectCount { is_partial: count.is_partial || count_timed_out, ..count },
            kept_names,
        ))
    });
    let mut count = node.objects.count_responses(&count_target).await;
    drop(count_done_tx);
    let (upload_count, kept_names) =
        purge_task.await.map_err(|_| Problem::busy("the purge broke off; repeat it"))??;
    if !kept_names.spared.is_empty() {
        let remaining = node.objects.count_responses(&count_target).await;
        count.total = count.total.saturating_sub(remaining.total);
    }
    count.total += upload_count.total;
    count.is_partial |= upload_count.is_partial;
    Ok(result_document(&count, &kept_names))
}

async fn purge_exact_or_normalized(
    node: &NodeState,
    target: Purge,
    requester: &Requester,
) -> Result<(ObjectCount, KeptNames), Problem> {
    let normalized_target = normalize_purge(&target);
    let (mut outcome, mut kept_names) =
        node.artifacts.purger.purge(target.clone(), requester).await?;
    // The cache has reported only the keys that it had, but a subscriber may have others. A cluster reports the entry of its log.
    if kept_names.is_split && node.cluster().is_none() && !matches!(target, Purge::Key(_)) {
        node.feed.observer().purged(&target);
    }
    if let Some(normalized_target) =
        normalized_target.filter(|_| outcome.objects == 0 && outcome.complete)
    {
        let (normalized_outcome, more_kept_names) =
            node.artifacts.purger.purge_exactly(normalized_target, requester).await?;
        outcome = normalized_outcome;
        kept_names.merge(more_kept_names);
    }
    Ok((
        ObjectCount {
            total: outcome.objects,
            is_partial: !outcome.complete,
            ..ObjectCount::default()
        },
        kept_names,
    ))
}

fn normalize_purge(target: &Purge) -> Option<Purge> {
    match target {
        Purge::Key(key) => key::normalize(key).map(Purge::Key),
        Purge::Prefix(prefix) => key::normalize_prefix(prefix).map(Purge::Prefix),
        _ => None,
    }
}

/// Marks the cached origin responses that match `target` as stale, without removing them. Returns the JSON result for the client. Uploaded
/// objects are not affected.
pub(crate) async fn soft_purge(
    node: &NodeState,
    target: Purge,
) -> Result<serde_json::Value, Problem> {
    if let Purge::Key(text) | Purge::Prefix(text) | Purge::Tag(text) = &target
        && !(1..=MAX_KEY_BYTES).contains(&text.len())
    {
        let detail = format!("give a key, prefix or tag of 1 to {MAX_KEY_BYTES} bytes");
        return Err(Problem::new(StatusCode::BAD_REQUEST, detail));
    }
    node.artifacts.purger.purge_softly(target.clone()).await?;
    let count = match node.proxy() {
        Some(_) => node.objects.count_responses(&target).await,
        None => ObjectCount::default(),
    };
    let mut document = result_document(&count, &KeptNames::default());
    document["soft"] = true.into();
    document["has_own_objects"] = node.objects.may_have_uploads().await.into();
    document["note"] = SOFT_PURGE_NOTE.into();
    Ok(document)
}

/// Whether a request asks for a soft purge. An unknown value is refused, so that a typing error removes nothing.
fn is_soft(headers: &HeaderMap) -> Result<bool, Problem> {
    let mut values = SOFT_PURGE_HEADERS.into_iter().flat_map(|name| headers.get_all(name));
    values.try_fold(false, |is_soft, value| match value.as_bytes() {
        b"1" | b"true" => Ok(true),
        b"0" | b"false" => Ok(is_soft),
        _ => Err(Problem::new(StatusCode::BAD_REQUEST, "send Soft-Purge: 1, or leave it out")),
    })
}

fn result_document(count: &ObjectCount, kept_names: &KeptNames) -> serde_json::Value {
    let mut document = json!(kept_names);
    document["purged"] = count.total.into();
    if count.is_partial {
        document["complete"] = false.into();
    }
    if !count.missing_members.is_empty() {
        document["missing_members"] = json!(count.missing_members);
    }
    document
}
