//! GET and HEAD: the stored object or, if there is none, the answer of another protocol.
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

/// Handles GET and HEAD.
pub(crate) async fn answer(
    exchange: &Arc<Exchange>,
    parts: &mut Parts,
) -> Result<Response<Body>, Problem> {
    let Parts { method, uri, headers, .. } = parts;
    // All other private paths are refused by now.
    if uri.path() == health::PATH
        && (authorize(exchange.node(), headers, GuardedAction::Read(health::PATH)).is_err()
            || !exchange.node().client_lists.allows(exchange.client_ip()))
    {
        return health::answer(exchange.node());
    }
    let missing = match key::from_target(uri.path(), uri.query()) {
        Ok(key) => match object::serve_key(exchange, method, headers, key).await? {
            Some(response) => return Ok(response),
            None if uri.path() == health::PATH => return health::answer(exchange.node()),
            None => Problem::not_found(),
        },
        Err(error) => error.into(),
    };
    // Another protocol may have an answer.
    match protocols::handle_not_found(exchange, method, uri, headers) {
        Some(answer) => answer.await,
        None => Err(missing),
    }
}

/// Adds a read of an uploaded (not proxied) object to the hottest-URL statistics.
pub(super) fn count_url(exchange: &Exchange, uri: &Uri, answer: &Result<Response<Body>, Problem>) {
    let (status, len) = match answer {
        Ok(response) => (response.status(), response.body().size_hint().exact()),
        Err(problem) => (problem.status(), Some(0)),
    };
    if let Some(sample) = exchange.sample(len, status == StatusCode::NOT_FOUND) {
        let target = uri.path_and_query().map_or("", PathAndQuery::as_str);
        exchange.count_url(sample, None, url_hash(b"", target), || ("", target));
    }
}
