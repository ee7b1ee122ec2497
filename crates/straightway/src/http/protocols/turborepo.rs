//! Turborepo's status and event endpoints. Its artifacts are plain objects.
//!
//! Signed artifacts need the `x-artifact-tag` header, which `http::kept` stores with each uploaded object.
use std::sync::Arc;

use http::{Response, StatusCode};

use super::messages::{document_response, read_body};
use crate::http::body::Body;
use crate::http::exchange::Exchange;
use crate::http::problem::Problem;
use crate::http::request_body::RequestBody;

/// The path of the endpoint that reports whether caching is enabled.
pub(super) const STATUS_PATH: &str = "/v8/artifacts/status";
/// The path suffix of the endpoint that receives reports of hits and misses.
pub(super) const EVENTS_PATH_SUFFIX: &str = "/v8/artifacts/events";

/// Maximum number of bytes in a report of hits and misses.
const MAX_BODY_BYTES: usize = 1 << 20;

/// Builds the response that tells Turborepo that remote caching is enabled.
pub(super) fn status_response() -> Response<Body> {
    document_response(StatusCode::OK, "application/json", "{\"status\":\"enabled\"}")
}

/// Reads and discards Turborepo's report of cache hits and misses. The node has its own statistics.
pub(super) async fn discard_events(
    exchange: &Arc<Exchange>,
    body: RequestBody,
) -> Result<Response<Body>, Problem> {
    read_body(exchange, body, MAX_BODY_BYTES).await?;
    Ok(document_response(StatusCode::OK, "application/json", "{}"))
}
