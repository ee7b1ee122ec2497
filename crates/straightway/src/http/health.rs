//! The health check on the client-facing port, for load balancers that do not use the admin listener.
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Response};

use super::body::Body;
use super::problem::Problem;
use crate::state::NodeState;

/// The conventional path of health checks. An object that is stored under this key takes precedence.
pub(super) const PATH: &str = "/healthz";

/// Handles a health check. Returns 200, or 503 if the node is shutting down.
pub(super) fn handle(node: &NodeState) -> Result<Response<Body>, Problem> {
    if node.is_draining() {
        return Err(Problem::busy("the node is draining"));
    }
    let mut response = Response::new(Body::from(Bytes::from_static(b"ok\n")));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}
