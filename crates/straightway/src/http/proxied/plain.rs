//! Plain requests for fresh responses: most hits, answered in the shortest way.
use std::sync::Arc;

use http::header::{CONNECTION, CONTENT_LENGTH, HOST, HeaderMap};
use http::request::Parts;
use http::{Method, Response};
use straightway_caching::{CACHE_STATUS, CacheStatus, Stored, Timestamp};

use super::reply::NAME;
use crate::http::body::Body;
use crate::http::exchange::Exchange;
use crate::http::object::single;
use crate::served::Served;
use straightway_proxy::Proxy;

/// Answers a plain request without a body if the thread remembers a fresh response to it. `None`: it takes the long way, which finds the same
/// response and remembers it.
pub(in crate::http) async fn answer(
    exchange: &Arc<Exchange>,
    origins: &Proxy,
    parts: &Parts,
) -> Option<Response<Body>> {
    if !is_plain(parts) {
        return None;
    }
    let (host, target) = (parts.headers.get(HOST)?, parts.uri.path_and_query()?);
    let (object, fields) = origins.find_hot(host, target, &parts.headers, fields)?;
    let body = single(exchange, &object, 0..object.len()).await.ok()?;
    exchange.served(Served::Hit);
    let mut response = Response::new(body);
    *response.headers_mut() = fields;
    Some(response)
}

/// Whether a request is a `GET` whose answer depends on nothing but its target and the fields that `Vary` names. May say no for others.
pub(super) fn is_plain(parts: &Parts) -> bool {
    let headers = &parts.headers;
    let is_special = |name: &str| {
        matches!(
            name,
            "authorization"
                | "cache-control"
                | "if-match"
                | "if-modified-since"
                | "if-none-match"
                | "if-range"
                | "if-unmodified-since"
                | "range"
                | "straightway-member"
                | "transfer-encoding"
                | "upgrade"
        )
    };
    // A host in the target goes before the field.
    parts.method == Method::GET
        && parts.uri.authority().is_none()
        // No field has several lines.
        && headers.len() == headers.keys_len()
        && !headers.keys().any(|name| is_special(name.as_str()))
        // `Connection` can name any other field, which then does not count.
        && headers.get(CONNECTION).is_none_or(|options| {
            ["keep-alive", "close"].iter().any(|plain| {
                options.as_bytes().eq_ignore_ascii_case(plain.as_bytes())
            })
        })
}

/// The fields of a hit.
fn fields(head: &Stored, now: Timestamp) -> HeaderMap {
    let mut fields = head.headers_at(now);
    // hyper writes the length of the body.
    fields.remove(CONTENT_LENGTH);
    let status = CacheStatus::hit(head.freshness().ttl_seconds(now));
    fields.append(CACHE_STATUS, status.to_value(NAME));
    fields
}
