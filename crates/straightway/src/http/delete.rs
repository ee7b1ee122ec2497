//! Handles `DELETE`. The response is sent only after the removal is durable.
use std::sync::Arc;

use http::request::Parts;
use http::{Response, StatusCode};

use super::authorize::authorize;
use super::body::Body;
use super::exchange::Exchange;
use super::key;
use super::problem::Problem;
use crate::auth::GuardedAction;
use crate::objects::{ObjectError, WriteCondition};

/// Handles a `DELETE` request for an uploaded object.
pub(crate) async fn handle(
    exchange: &Arc<Exchange>,
    parts: Parts,
) -> Result<Response<Body>, Problem> {
    let headers = &parts.headers;
    authorize(exchange.node(), headers, GuardedAction::Write(parts.uri.path()))?;
    let key = key::from_target(parts.uri.path(), parts.uri.query())?;
    let objects = &exchange.node().objects;
    let _permit = exchange.node().artifacts.purger.permit_write(&key).await?;
    match objects.remove(&key, WriteCondition::from_headers(headers)).await {
        // Respond with 409 for a folder that still has objects. A WebDAV client would take a 404 to mean that the folder is gone (RFC 4918
        // §9.6.1).
        Err(ObjectError::NotFound) if key.ends_with('/') && objects.is_folder(&key).await? => {
            let detail =
                "this is a folder that has objects; delete each of them, or purge the prefix";
            return Err(Problem::new(StatusCode::CONFLICT, detail));
        }
        result => result?,
    }
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = StatusCode::NO_CONTENT;
    Ok(response)
}
