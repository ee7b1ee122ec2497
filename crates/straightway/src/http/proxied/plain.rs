//! The fast path for most cache hits, which uses a per-thread table of recently served responses.
use std::ops::Range;
use std::sync::Arc;

use http::request::Parts;
use http::uri::PathAndQuery;
use http::{Request, Response};
use straightway_cache::{CacheError, Object};
use straightway_proxy::{HotBody, HotHit, MirrorHit, Proxy};

use super::reply::{body_in_memory, stored_body, with_fallback};
use super::request::build_request;
use crate::http::body::Body;
use crate::http::exchange::Exchange;
use crate::http::route_choice::{find_route, host_of};
use crate::served::ProxyCacheOutcome;

/// The fast path: serves a bodyless request from this thread's table of recently used fresh responses. On `None` or an error, the caller
/// takes the regular path, which fills that table.
pub(in crate::http) async fn try_serve(
    exchange: &Arc<Exchange>,
    proxy: &Arc<Proxy>,
    parts: &mut Parts,
) -> Result<Option<Response<Body>>, CacheError> {
    let Some((HotHit { status, fields, body, route, hash }, mirror_hit)) =
        proxy.find_hot(parts, exchange.is_https())
    else {
        return Ok(None);
    };
    let (mut body, len, stored_range) = match body {
        HotBody::Stored(_, range) if range.is_empty() => (Body::Empty, 0, None),
        HotBody::Stored(object, range) => {
            let body = stored_body(exchange, &object, range.clone()).await?;
            (body, range.end - range.start, Some((object, range)))
        }
        HotBody::Generated(bytes) => {
            let len = bytes.len() as u64;
            (body_in_memory(exchange, bytes), len, None)
        }
    };
    let result = mirror_hit.as_ref().map(|hit| hit.result);
    if let Some(sample) = exchange.sample(Some(len), false) {
        let Parts { uri, headers, .. } = &*parts;
        let url = || (host_of(uri, headers), uri.path_and_query().map_or("", PathAndQuery::as_str));
        exchange.count_url(sample, Some(route), hash, url);
    }
    if let Some(hit) = &mirror_hit {
        proxy.count_pull(hit, exchange.client_ip());
    }
    if let (Body::Object(_), Some(stored_range)) = (&body, stored_range) {
        body = with_lazy_fallback(exchange, proxy, parts, mirror_hit, stored_range, body);
    }
    match result {
        Some(result) => exchange.record_outcome(route, result.served, result.reason),
        None => exchange.record_outcome(route, ProxyCacheOutcome::Hit, None),
    }
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = fields;
    Ok(Some(response))
}

/// Wraps a cached `body` so that, if a cache read fails midway, the rest is fetched from the origin. The origin request is built only after
/// such a failure. The wrapper takes over the request head for that purpose, and leaves `parts` empty.
fn with_lazy_fallback(
    exchange: &Arc<Exchange>,
    origins: &Arc<Proxy>,
    parts: &mut Parts,
    mirror_hit: Option<Arc<MirrorHit>>,
    (object, range): (Object, Range<u64>),
    body: Body,
) -> Body {
    let parts = std::mem::replace(parts, Request::new(()).into_parts().0);
    let client_exchange = exchange.clone();
    let proxy = origins.clone();
    with_fallback(exchange, body, move || {
        let route = find_route(client_exchange.node(), &proxy, &parts).ok()??;
        let request = build_request(&client_exchange, route, parts);
        proxy.stored_body(request, mirror_hit.as_deref(), object, range)
    })
}
