//! `/api/purge`: POST `{"key"|"prefix"|"tag": "..."}` or `{"all": true}`. The answer `{"purged": N}` comes once no reader can
//! find the purged objects, even after a crash.
//!
//! If counting takes too long, the response also has `complete: false`, and N is the count so far. With `"soft": true`, cached origin
//! responses are only marked stale. The `kept` field lists the eviction-protected artifacts that the purge removes. `"dry_run": true`
//! returns that list without purging.
use std::sync::Arc;

use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use serde::Deserialize;
use straightway_artifacts::Requester;
use straightway_artifacts::commands::KeptNames;
use straightway_cache::Purge;
use straightway_proxy::redacted;

use super::messages::{AdminBody, json_response, read_json};
use crate::http::problem::Problem;
use crate::http::purge::{preview, preview_document, purge, soft_purge};
use crate::state::NodeState;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct PurgeRequestBody {
    key: Option<String>,
    prefix: Option<String>,
    tag: Option<String>,
    #[serde(default)]
    all: bool,
    #[serde(default)]
    soft: bool,
    #[serde(default)]
    dry_run: bool,
}

/// Handles `POST /api/purge`.
pub(super) async fn answer(
    node: &Arc<NodeState>,
    request: Request<Incoming>,
    requester: Requester,
) -> Result<Response<AdminBody>, Problem> {
    let purge_request: PurgeRequestBody = read_json(request).await?;
    let soft = purge_request.soft;
    let is_dry_run = purge_request.dry_run;
    let what = match purge_request {
        PurgeRequestBody { key: Some(key), prefix: None, tag: None, all: false, .. } => {
            Purge::Key(key)
        }
        PurgeRequestBody { key: None, prefix: Some(prefix), tag: None, all: false, .. } => {
            Purge::Prefix(prefix)
        }
        PurgeRequestBody { key: None, prefix: None, tag: Some(tag), all: false, .. } => {
            Purge::Tag(tag)
        }
        PurgeRequestBody { key: None, prefix: None, tag: None, all: true, .. } => Purge::All,
        _ => {
            let detail = "give exactly one of key, prefix and tag, or all: true";
            return Err(Problem::new(StatusCode::BAD_REQUEST, detail));
        }
    };
    if is_dry_run {
        let kept_names = if soft { KeptNames::default() } else { preview(node, what).await? };
        return json_response(&preview_document(&kept_names));
    }
    let token = requester.token.as_deref();
    let client = requester.client.map(tracing::field::display);
    match &what {
        Purge::Key(key) => tracing::info!(key = &*redacted(key), soft, token, client, "purge"),
        Purge::Prefix(prefix) => {
            tracing::info!(prefix = &*redacted(prefix), soft, token, client, "purge");
        }
        _ => tracing::info!(?what, soft, token, client, "purge"),
    }
    json_response(&if soft {
        soft_purge(node, what).await?
    } else {
        purge(node, what, requester).await?
    })
}
