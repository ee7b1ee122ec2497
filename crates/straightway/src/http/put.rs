//! PUT: a body of any length, streamed into the cache and hashed on the way.
use std::sync::Arc;

use http::header::{CONNECTION, ETAG};
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use straightway_proxy::BackgroundHasher;

use super::authorize::authorize;
use super::body::Body;
use super::described::{UploadDescription, bad_request};
use super::digest::{AnnouncedDigests, BodyHasher};
use super::exchange::{Exchange, Phase};
use super::problem::Problem;
use super::request_body::RequestBody;
use super::{etag, key, protocols};
use crate::auth::GuardedAction;
use crate::counters::bump;
use crate::objects::{ObjectOptions, ObjectUpload, WriteCondition};

/// Handles PUT.
pub(crate) async fn answer(
    exchange: &Arc<Exchange>,
    mut parts: Parts,
    body: RequestBody,
) -> Result<Response<Body>, Problem> {
    let mut upload = Upload { ended: body.is_end_stream(), body };
    let is_nx = protocols::forbid_overwrite(exchange.node(), &mut parts);
    let mut result = store(exchange, &parts, &mut upload).await;
    if is_nx {
        result = protocols::map_nx_result(result);
    }
    if upload.ended {
        return result;
    }
    // Close the connection, because the unread body would be parsed as the next request. Drain it for a while first, or the client may lose
    // the response (RFC 9112 §9.6).
    exchange.linger();
    let mut response = result.unwrap_or_else(Problem::into_response);
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    Ok(response)
}

/// The body of the request, and whether all of it has been read.
struct Upload {
    body: RequestBody,
    ended: bool,
}

async fn store(
    exchange: &Arc<Exchange>,
    parts: &Parts,
    upload: &mut Upload,
) -> Result<Response<Body>, Problem> {
    let headers = &parts.headers;
    authorize(exchange.node(), headers, GuardedAction::Write(parts.uri.path()))?;
    let key = key::from_target(parts.uri.path(), parts.uri.query())?;
    let len = upload.body.size_hint().exact();
    let described = UploadDescription::from_headers(headers, &exchange.node().requests)?;
    let UploadDescription { content_type, ttl, tags, fields, announced } = described;
    let options = ObjectOptions { len, content_type, ttl, tags, fields };
    let mut storing =
        exchange.node().objects.store(&key, options, WriteCondition::from_headers(headers)).await?;
    let digest = receive_body(exchange, upload, &mut storing, &announced).await?;
    let replaced = storing.finish(digest).await?;
    Ok(stored_response(replaced, &digest))
}

/// Streams the request body into `storing` and returns its SHA-256. Fails if the body does not match the `announced` digests.
async fn receive_body(
    exchange: &Arc<Exchange>,
    upload: &mut Upload,
    storing: &mut ObjectUpload<'_>,
    announced: &AnnouncedDigests,
) -> Result<[u8; 32], Problem> {
    let mut hashing = BackgroundHasher::new(announced.hasher(), BodyHasher::update);
    let stopped = |_| Problem::busy("the node is stopping; send the request again");
    loop {
        exchange.enter(Phase::Receiving);
        let frame = upload.body.frame().await;
        exchange.enter(Phase::Handling);
        let Some(frame) = frame else {
            upload.ended = true;
            return announced.verify(hashing.finish().await.map_err(stopped)?).ok_or_else(|| {
                bad_request("the body does not have the announced digest; nothing was stored")
            });
        };
        let frame = frame.map_err(|error| {
            tracing::debug!(%error, received = storing.written(), "a body broke off");
            bad_request(format!(
                "the body broke off after {} bytes; nothing was stored",
                storing.written()
            ))
        })?;
        // Skip trailers, which are not stored.
        let Ok(chunk) = frame.into_data() else { continue };
        bump(&exchange.counters().received_bytes, chunk.len() as u64);
        storing.write(&chunk).await?;
        hashing.update(chunk).await.map_err(stopped)?;
    }
}

fn stored_response(replaced: bool, digest: &[u8; 32]) -> Response<Body> {
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = if replaced { StatusCode::NO_CONTENT } else { StatusCode::CREATED };
    if let Ok(tag) = HeaderValue::try_from(etag::of_digest(digest)) {
        response.headers_mut().insert(ETAG, tag);
    }
    response
}
