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
use super::described::{UploadMetadata, bad_request};
use super::digest::{AnnouncedDigests, BodyHasher};
use super::exchange::{Exchange, ExchangePhase};
use super::problem::Problem;
use super::request_body::RequestBody;
use super::{etag, key, protocols};
use crate::auth::GuardedAction;
use crate::counters::bump;
use crate::objects::{ObjectOptions, ObjectUpload, WriteCondition};

/// Handles a `PUT` request by storing its body as an object.
pub(crate) async fn handle(
    exchange: &Arc<Exchange>,
    mut parts: Parts,
    body: RequestBody,
) -> Result<Response<Body>, Problem> {
    let mut upload = Upload { is_fully_read: body.is_end_stream(), body };
    let is_nx = protocols::forbid_overwrite(exchange.node(), &mut parts);
    let mut result = store(exchange, &parts, &mut upload).await;
    if is_nx {
        result = protocols::map_nx_result(result);
    }
    if upload.is_fully_read {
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
    is_fully_read: bool,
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
    let description = UploadMetadata::from_headers(headers, &exchange.node().request_settings)?;
    let UploadMetadata {
        content_type,
        ttl,
        tags,
        stored_headers,
        expected_digests: announced_digests,
    } = description;
    let options = ObjectOptions { len, content_type, ttl, tags, stored_headers };
    let mut writer =
        exchange.node().objects.store(&key, options, WriteCondition::from_headers(headers)).await?;
    let digest = receive_body(exchange, upload, &mut writer, &announced_digests).await?;
    let _permit = exchange.node().artifacts.purger.permit_write(&key).await?;
    let was_replaced = writer.finish(digest).await?;
    Ok(stored_response(was_replaced, &digest))
}

/// Streams the request body into `writer` and returns its SHA-256. Fails if the body does not match the `announced_digests`.
async fn receive_body(
    exchange: &Arc<Exchange>,
    upload: &mut Upload,
    writer: &mut ObjectUpload<'_>,
    announced_digests: &AnnouncedDigests,
) -> Result<[u8; 32], Problem> {
    let mut hasher = BackgroundHasher::new(announced_digests.hasher(), BodyHasher::update);
    let shutdown_error = |_| Problem::busy("the node is stopping; send the request again");
    loop {
        exchange.set_phase(ExchangePhase::Receiving);
        let frame = upload.body.frame().await;
        exchange.set_phase(ExchangePhase::Handling);
        let Some(frame) = frame else {
            upload.is_fully_read = true;
            return announced_digests
                .verify(hasher.finish().await.map_err(shutdown_error)?)
                .ok_or_else(|| {
                    bad_request("the body does not have the announced digest; nothing was stored")
                });
        };
        let frame = frame.map_err(|error| {
            tracing::debug!(%error, received = writer.written(), "a body broke off");
            bad_request(format!(
                "the body broke off after {} bytes; nothing was stored",
                writer.written()
            ))
        })?;
        // Skip trailers, which are not stored.
        let Ok(chunk) = frame.into_data() else { continue };
        bump(&exchange.counters().received_bytes, chunk.len() as u64);
        writer.write(&chunk).await?;
        hasher.update(chunk).await.map_err(shutdown_error)?;
    }
}

fn stored_response(was_replaced: bool, digest: &[u8; 32]) -> Response<Body> {
    let mut response = Response::new(Body::Empty);
    *response.status_mut() =
        if was_replaced { StatusCode::NO_CONTENT } else { StatusCode::CREATED };
    if let Ok(tag) = HeaderValue::try_from(etag::of_digest(digest)) {
        response.headers_mut().insert(ETAG, tag);
    }
    response
}
