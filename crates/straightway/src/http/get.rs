//! Handles GET and HEAD for uploaded objects. If no object is found, a protocol such as Bazel's or `--web` may supply the response.
use std::sync::Arc;

use http::request::Parts;
use http::uri::PathAndQuery;
use http::{Response, StatusCode, Uri};
use http_body::Body as _;
use straightway_proxy::url_hash;

use super::authorize::authorize;
use super::body::Body;
use super::exchange::Exchange;
use super::problem::Problem;
use super::{health, key, object, protocols};
use crate::auth::GuardedAction;

/// Handles a `GET` or `HEAD` request for an uploaded object.
pub(crate) async fn handle(
    exchange: &Arc<Exchange>,
    parts: &mut Parts,
) -> Result<Response<Body>, Problem> {
    let Parts { method, uri, headers, .. } = parts;
    // The health check path is the only one that gets here without read permission. Give an unauthorized client the health status, never an
    // object stored under that path.
    if uri.path() == health::PATH
        && (authorize(exchange.node(), headers, GuardedAction::Read(health::PATH)).is_err()
            || !exchange.node().client_lists.allows(exchange.client_ip()))
    {
        return health::handle(exchange.node());
    }
    let problem = match key::from_target(uri.path(), uri.query()) {
        Ok(key) => match object::serve_key(exchange, method, headers, key).await? {
            Some(response) => return Ok(response),
            None if uri.path() == health::PATH => return health::handle(exchange.node()),
            None => Problem::not_found(),
        },
        Err(error) => error.into(),
    };
    // No object was found. A protocol may still respond, for example with a directory listing under `--web`.
    match protocols::handle_not_found(exchange, method, uri, headers) {
        Some(fallback) => fallback.await,
        None => Err(problem),
    }
}

/// Adds a read of an uploaded (not proxied) object to the hottest-URL statistics.
pub(super) fn count_url(exchange: &Exchange, uri: &Uri, result: &Result<Response<Body>, Problem>) {
    let (status, len) = match result {
        Ok(response) => (response.status(), response.body().size_hint().exact()),
        Err(problem) => (problem.status(), Some(0)),
    };
    if let Some(sample) = exchange.sample(len, status == StatusCode::NOT_FOUND) {
        let target = uri.path_and_query().map_or("", PathAndQuery::as_str);
        exchange.count_url(sample, None, url_hash(b"", target), || ("", target));
    }
}
