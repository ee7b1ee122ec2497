//! Requests and answers of the admin listener: small JSON bodies, text, and errors.
use std::convert::Infallible;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::http::problem::Problem;

/// Maximum size of a request body in bytes.
const MAX_BODY_BYTES: usize = 64 * 1024;

/// The body of an admin response.
pub(super) type AdminBody = UnsyncBoxBody<Bytes, Infallible>;

/// Wraps bytes that are already in memory as a response body.
pub(super) fn full_body(body: Bytes) -> AdminBody {
    Full::new(body).boxed_unsync()
}

/// Handles `/health/live`.
pub(super) fn answer_liveness() -> Response<AdminBody> {
    text_response(StatusCode::OK, "text/plain; charset=utf-8", "live\n".into())
}

/// Builds a JSON response from `document`.
pub(super) fn json_response(document: &impl Serialize) -> Result<Response<AdminBody>, Problem> {
    let body = serde_json::to_vec(document).map_err(|_| {
        Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "the answer could not be written as JSON")
    })?;
    Ok(text_response(StatusCode::OK, "application/json", body.into()))
}

pub(super) fn text_response(
    status: StatusCode,
    content_type: &'static str,
    body: Bytes,
) -> Response<AdminBody> {
    let mut response = Response::new(full_body(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    // Forbid caching, because the response describes state that changes constantly.
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Reads a request body of at most [`MAX_BODY_BYTES`] and parses it as JSON.
pub(super) async fn read_json<T: DeserializeOwned>(
    request: Request<Incoming>,
) -> Result<T, Problem> {
    read_json_up_to(request, MAX_BODY_BYTES).await
}

/// Reads a request body of at most `limit` bytes and parses it as JSON.
pub(super) async fn read_json_up_to<T: DeserializeOwned>(
    request: Request<Incoming>,
    limit: usize,
) -> Result<T, Problem> {
    let body = Limited::new(request.into_body(), limit).collect().await;
    let body = body.map_err(|error| {
        let status = if error.is::<http_body_util::LengthLimitError>() {
            StatusCode::PAYLOAD_TOO_LARGE
        } else {
            StatusCode::BAD_REQUEST
        };
        let limit_kib = limit >> 10;
        Problem::new(
            status,
            format!("the body could not be read; send a JSON object of at most {limit_kib} KiB"),
        )
    })?;
    serde_json::from_slice(&body.to_bytes()).map_err(|error| {
        let detail = format!("the body is not a JSON object with the expected fields: {error}");
        Problem::new(StatusCode::BAD_REQUEST, detail)
    })
}
