//! GET and HEAD: the stored object or, if there is none, the answer of another protocol.
use std::sync::Arc;

use http::Response;
use http::request::Parts;

use super::authorize::authorize;
use super::body::Body;
use super::exchange::Exchange;
use super::problem::Problem;
use super::{health, key, object, protocols};
use crate::auth::Act;

/// Answers GET and HEAD.
pub(crate) async fn answer(
    exchange: &Arc<Exchange>,
    parts: &mut Parts,
) -> Result<Response<Body>, Problem> {
    let Parts { method, uri, headers, .. } = parts;
    // All other private paths are refused by now.
    if uri.path() == health::PATH
        && authorize(exchange.node(), headers, Act::Read(health::PATH)).is_err()
    {
        return health::answer(exchange.node());
    }
    let missing = match key::from_target(uri.path(), uri.query()) {
        Ok(key) => match object::of_key(exchange, method, headers, key).await? {
            Some(response) => return Ok(response),
            None if uri.path() == health::PATH => return health::answer(exchange.node()),
            None => Problem::not_found(),
        },
        Err(error) => error.into(),
    };
    // Another protocol may have an answer.
    match protocols::missing(exchange, method, uri, headers) {
        Some(answer) => answer.await,
        None => Err(missing),
    }
}
