//! Protocol-specific rules for serving a stored object: Bazel's check for missing outputs, and content types for `--web`.
use std::pin::Pin;
use std::sync::Arc;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};

use super::bazel;
use crate::config::settings::Protocol;
use crate::http::body::Body;
use crate::http::exchange::Exchange;
use crate::http::problem::Problem;
use crate::media_type;
use crate::state::NodeState;

type ServeCheckFuture<'a> = Pin<Box<dyn Future<Output = Result<bool, Problem>> + Send + 'a>>;

/// Returns a future that checks whether the protocol enabled for `key` allows serving the object. Returns `None` if no check is needed,
/// which is the case for all protocols but Bazel.
pub(super) fn may_serve<'a>(
    exchange: &'a Arc<Exchange>,
    key: &'a str,
) -> Option<ServeCheckFuture<'a>> {
    let is_bazel = exchange.node().protocols_for(key).protocol == Some(Protocol::Bazel);
    is_bazel.then(|| Box::pin(bazel::is_complete(exchange, key)) as ServeCheckFuture<'_>)
}

/// Replaces the default `Content-Type` with one derived from the file extension of `key`, if `--web` applies to that key.
pub(super) fn set_content_type(node: &NodeState, key: &str, response: &mut Response<Body>) {
    let headers = response.headers_mut();
    if node.protocols_for(key).web
        && headers.get(CONTENT_TYPE).is_some_and(|value| value == "application/octet-stream")
        && let Some(media_type) = media_type::from_file_name(key)
    {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    }
}
