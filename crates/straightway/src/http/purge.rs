//! PURGE: answered once the object is permanently removed, or by a soft purge marked stale.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use serde_json::json;
use straightway_cache::{MAX_KEY_BYTES, Purge, Purged};
use straightway_proxy::may_cover_responses;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::authorize::authorize;
use super::body::Body;
use super::exchange::Exchange;
use super::key;
use super::problem::Problem;
use crate::auth::Act;
use crate::objects::Count;
use crate::state::NodeState;

/// How long a purge in a cluster waits for the count of the responses that it is about to remove.
const MAX_DELAY: Duration = Duration::from_millis(500);
/// The fields that ask for a soft purge, as users of Fastly and Varnish know them.
const SOFT: [&str; 2] = ["fastly-soft-purge", "soft-purge"];
/// Part of each answer to a soft purge.
pub(crate) const OWN_OBJECTS_STAY: &str =
    "the node's own objects have no origin, and are left as they are";

/// Answers PURGE with 200, also if there was no object.
pub(crate) async fn answer(
    exchange: &Arc<Exchange>,
    parts: Parts,
) -> Result<Response<Body>, Problem> {
    let path = parts.uri.path();
    let key = key::from_target(path, parts.uri.query())?.into_owned();
    authorize(exchange.node(), &parts.headers, Act::Write(path))?;
    answer_key(exchange, &parts.headers, key).await
}

/// Purges a key for a request that may do so.
pub(super) async fn answer_key(
    exchange: &Exchange,
    headers: &HeaderMap,
    key: String,
) -> Result<Response<Body>, Problem> {
    let (node, what) = (exchange.node(), Purge::Key(key));
    let document =
        if is_soft(headers)? { purge_softly(node, what).await? } else { purge(node, what).await? };
    let mut response = Response::new(Body::from(Bytes::from(document.to_string())));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}

/// Purges on this node, or on all members of its cluster, and returns the answer for the client. If the key has no object, the
/// resolved key is purged ([`key::resolved`]).
pub(crate) async fn purge(
    node: &Arc<NodeState>,
    what: Purge,
) -> Result<serde_json::Value, Problem> {
    if node.cluster().is_none() || node.proxied().is_none() {
        return Ok(document(&purge_with_forms(node, what).await?));
    }
    // The members do not count the responses that they remove, and could not tell copies apart. So the count comes first, and the purge
    // is a task, which neither a long count nor a client that leaves can hold back.
    let (counting, counted) = oneshot::channel::<()>();
    let (for_task, covered) = (node.clone(), what.clone());
    let purging = tokio::spawn(async move {
        let cuts_count = timeout(MAX_DELAY, counted).await.is_err();
        let count = purge_with_forms(&for_task, what).await?;
        Ok::<_, Problem>(Count { is_partial: count.is_partial || cuts_count, ..count })
    });
    let mut count = node.objects.count_responses(&covered).await;
    drop(counting);
    let own = purging.await.map_err(|_| Problem::busy("the purge broke off; repeat it"))??;
    count.found += own.found;
    count.is_partial |= own.is_partial;
    Ok(document(&count))
}

async fn purge_with_forms(node: &NodeState, what: Purge) -> Result<Count, Problem> {
    let (mut count, purges) = (Count::default(), with_forms(node, what));
    let may_be_kept = purges.iter().any(may_cover_responses);
    // First, because after a crash in between the node would fetch the purged files again. An error does not keep them from being hidden.
    let mut dropped =
        if may_be_kept { node.artifacts.keeps.drop_purged(&purges).await } else { Ok(()) };
    for what in &purges {
        let purged = purge_exactly(node, what.clone()).await?;
        count.found += purged.objects;
        count.is_partial |= !purged.complete;
    }
    // Only now has a member applied every keep that was made before the purge.
    if may_be_kept && node.cluster().is_some() {
        dropped = node.artifacts.keeps.drop_purged(&purges).await;
    }
    dropped?;
    Ok(count)
}

/// As [`purge`], but only makes responses of origins stale.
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
    for what in with_forms(node, what.clone()) {
        mark_stale(node, &what).await?;
    }
    let count = match node.proxied() {
        Some(_) => node.objects.count_responses(&what).await,
        None => Count::default(),
    };
    let mut document = document(&count);
    document["soft"] = true.into();
    document["has_own_objects"] = node.objects.may_have_own().await.into();
    document["note"] = OWN_OBJECTS_STAY.into();
    Ok(document)
}

/// One soft purge, without the other forms of a key.
pub(crate) async fn mark_stale(node: &NodeState, what: &Purge) -> Result<(), Problem> {
    let purged = node.objects.purge_softly(what).await;
    if let Some(origins) = node.proxied() {
        origins.after_soft_purge(what);
    }
    Ok(purged?)
}

/// Whether a request asks for a soft purge. An unknown value is refused, so that a typing error removes nothing.
fn is_soft(headers: &HeaderMap) -> Result<bool, Problem> {
    let mut values = SOFT.into_iter().flat_map(|name| headers.get_all(name));
    values.try_fold(false, |is_soft, value| match value.as_bytes() {
        b"1" | b"true" => Ok(true),
        b"0" | b"false" => Ok(is_soft),
        _ => Err(Problem::new(StatusCode::BAD_REQUEST, "send Soft-Purge: 1, or leave it out")),
    })
}

/// A purge, and those of the other spellings and forms which a mirror keeps of it.
fn with_forms(node: &NodeState, what: Purge) -> Vec<Purge> {
    let Some(routes) = node.proxied().map(|origins| origins.routes.load()) else {
        return vec![what];
    };
    let spellings = |typed: String| routes.identities(&typed).into_iter().chain([typed]);
    let forms = |key: String| {
        // A file whose links are signed is stored without the signature.
        let linked = key.split_once('?').map(|(url, _)| format!("{url}#link-"));
        let others = routes.may_have_forms(&key).then(|| [Some(format!("{key}#")), linked]);
        let others = others.into_iter().flatten().flatten().map(Purge::Prefix);
        std::iter::once(Purge::Key(key)).chain(others)
    };
    match what {
        Purge::Key(key) => spellings(key).flat_map(forms).collect(),
        Purge::Prefix(prefix) => spellings(prefix).map(Purge::Prefix).collect(),
        _ => vec![what],
    }
}

/// One purge, without the other forms of a key.
pub(crate) async fn purge_exactly(node: &NodeState, what: Purge) -> Result<Purged, Problem> {
    let varied = match node.proxied() {
        Some(origins) => origins.before_purge(&what).await,
        None => false,
    };
    let meant = match &what {
        Purge::Key(key) => key::resolved(key).map(Purge::Key),
        Purge::Prefix(prefix) => key::resolved_prefix(prefix).map(Purge::Prefix),
        _ => None,
    };
    let mut purged = node.objects.purge(what.clone()).await;
    let found_nothing = matches!(purged, Ok(Purged { objects: 0, complete: true }));
    if let Some(meant) = meant.filter(|_| found_nothing) {
        purged = node.objects.purge(meant).await;
    }
    // Also after an error, because the cache hides the objects then.
    let variants = match node.proxied() {
        Some(origins) => origins.after_purge(&what, varied && purged.is_ok()).await,
        None => 0,
    };
    let mut purged = purged?;
    // A key leads either to one response or to variants. Those of a cluster are counted already.
    if node.cluster().is_none() {
        purged.objects = purged.objects.max(variants);
    }
    Ok(purged)
}

fn document(count: &Count) -> serde_json::Value {
    let mut document = json!({ "purged": count.found });
    if count.is_partial {
        document["complete"] = false.into();
    }
    if !count.missing.is_empty() {
        document["missing_members"] = json!(count.missing);
    }
    document
}
