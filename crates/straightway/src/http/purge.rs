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
use straightway_cache::{MAX_KEY_BYTES, Purge};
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
pub(crate) async fn answer(
    exchange: &Arc<Exchange>,
    parts: Parts,
) -> Result<Response<Body>, Problem> {
    let path = parts.uri.path();
    let key = key::from_target(path, parts.uri.query())?.into_owned();
    authorize(exchange.node(), &parts.headers, GuardedAction::Write(path))?;
    answer_key(exchange, &parts.headers, key).await
}

/// Purges `key` and builds the response. The caller must have authorized the request.
pub(super) async fn answer_key(
    exchange: &Exchange,
    headers: &HeaderMap,
    key: String,
) -> Result<Response<Body>, Problem> {
    let node = exchange.node();
    let what = Purge::Key(key);
    let document = if is_soft(headers)? {
        purge_softly(node, what).await?
    } else {
        purge(node, what, requester(node, headers, exchange.client_ip())).await?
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
pub(crate) async fn preview(node: &NodeState, what: Purge) -> Result<KeptNames, Problem> {
    let meant = normalize_purge(&what);
    let kept = node.artifacts.preview_purge(what).await?;
    match meant {
        Some(meant) if kept.is_empty() => Ok(node.artifacts.preview_purge(meant).await?),
        _ => Ok(kept),
    }
}

/// Builds the JSON result of a purge dry run.
pub(crate) fn preview_document(kept: &KeptNames) -> serde_json::Value {
    let mut document = json!(kept);
    document["dry_run"] = true.into();
    document
}

/// Purges `what` on this node, or on all cluster members, and returns the JSON result for the client. If a key or prefix matches nothing,
/// its normalized form ([`key::normalize`]) is purged too.
pub(crate) async fn purge(
    node: &Arc<NodeState>,
    what: Purge,
    requester: Requester,
) -> Result<serde_json::Value, Problem> {
    if node.cluster().is_none() || node.proxy().is_none() {
        let (count, kept) = purge_exact_or_normalized(node, what, &requester).await?;
        return Ok(result_document(&count, &kept));
    }
    // Count the cached responses before purging, because members do not count their removals and could not tell copies apart. The purge
    // runs in its own task, so that neither a slow count nor a client disconnect can block it.
    let (counting, counted) = oneshot::channel::<()>();
    let for_task = node.clone();
    let covered = what.clone();
    let purging = tokio::spawn(async move {
        let cuts_count = timeout(MAX_COUNT_DELAY, counted).await.is_err();
        let (count, kept) = purge_exact_or_normalized(&for_task, what, &requester).await?;
        Ok::<_, Problem>((
            ObjectCount { is_partial: count.is_partial || cuts_count, ..count },
            kept,
        ))
    });
    let mut count = node.objects.count_responses(&covered).await;
    drop(counting);
    let (uploads, kept) =
        purging.await.map_err(|_| Problem::busy("the purge broke off; repeat it"))??;
    count.found += uploads.found;
    count.is_partial |= uploads.is_partial;
    Ok(result_document(&count, &kept))
}

async fn purge_exact_or_normalized(
    node: &NodeState,
    what: Purge,
    requester: &Requester,
) -> Result<(ObjectCount, KeptNames), Problem> {
    let meant = normalize_purge(&what);
    let (mut purged, mut kept) = node.artifacts.purge(what, requester).await?;
    if let Some(meant) = meant.filter(|_| purged.objects == 0 && purged.complete) {
        let (resolved, also_kept) = node.artifacts.purge_exactly(meant, requester).await?;
        purged = resolved;
        kept.merge(also_kept);
    }
    Ok((
        ObjectCount {
            found: purged.objects,
            is_partial: !purged.complete,
            ..ObjectCount::default()
        },
        kept,
    ))
}

fn normalize_purge(what: &Purge) -> Option<Purge> {
    match what {
        Purge::Key(key) => key::normalize(key).map(Purge::Key),
        Purge::Prefix(prefix) => key::normalize_prefix(prefix).map(Purge::Prefix),
        _ => None,
    }
}

/// Marks the cached origin responses that match `what` as stale, without removing them. Returns the JSON result for the client. Uploaded
/// objects are not affected.
pub(crate) async fn purge_softly(
    node: &NodeState,
    what: Purge,
) -> Result<serde_json::Value, Problem> {
    if let Purge::Key(text) | Purge::Prefix(text) | Purge::Tag(text) = &what
        && !(1..=MAX_KEY_BYTES).contains(&text.len())
    {
        let detail = format!("give a key, prefix or tag of 1 to {MAX_KEY_BYTES} bytes");
        return Err(Problem::new(StatusCode::BAD_REQUEST, detail));
    }
    node.artifacts.purge_softly(what.clone()).await?;
    let count = match node.proxy() {
        Some(_) => node.objects.count_responses(&what).await,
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

fn result_document(count: &ObjectCount, kept: &KeptNames) -> serde_json::Value {
    let mut document = json!(kept);
    document["purged"] = count.found.into();
    if count.is_partial {
        document["complete"] = false.into();
    }
    if !count.missing.is_empty() {
        document["missing_members"] = json!(count.missing);
    }
    document
}
