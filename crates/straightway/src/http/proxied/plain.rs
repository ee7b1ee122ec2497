//! Requests for responses that the thread remembers: most hits, answered in the shortest way.
use std::ops::Range;
use std::sync::Arc;

use http::request::Parts;
use http::uri::PathAndQuery;
use http::{Request, Response};
use straightway_cache::Object;
use straightway_proxy::{HotHit, MirrorHit, Proxy};

use super::reply::{stored_body, with_fallback};
use super::request::{host_of, request, route};
use crate::http::body::Body;
use crate::http::exchange::Exchange;
use crate::served::Served;

/// Answers a request without a body if the thread remembers a fresh response to it. `None`: it takes the long way, which finds the same
/// response and remembers it.
pub(in crate::http) async fn answer(
    exchange: &Arc<Exchange>,
    origins: &Arc<Proxy>,
    parts: &mut Parts,
) -> Option<Response<Body>> {
    let (HotHit { status, fields, object, range, route, hash }, of_mirror) =
        origins.find_hot(parts, exchange.is_https())?;
    let mut body = if range.is_empty() {
        Body::Empty
    } else {
        stored_body(exchange, &object, range.clone()).await.ok()?
    };
    if let Some(sample) = exchange.sample(Some(range.end - range.start), false) {
        let Parts { uri, headers, .. } = &*parts;
        let url = || (host_of(uri, headers), uri.path_and_query().map_or("", PathAndQuery::as_str));
        exchange.count_url(sample, Some(route), hash, url);
    }
    if let Some(hit) = &of_mirror {
        origins.count_pull(hit, exchange.peer());
    }
    if matches!(body, Body::Object(_)) {
        body = with_lazy_fallback(exchange, origins, parts, of_mirror, (object, range), body);
    }
    exchange.served(route, Served::Hit, None);
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = fields;
    Some(response)
}

/// Keeps the request, which is only prepared for the origin if the cache fails in the middle of the body.
fn with_lazy_fallback(
    exchange: &Arc<Exchange>,
    origins: &Arc<Proxy>,
    parts: &mut Parts,
    of_mirror: Option<Arc<MirrorHit>>,
    (object, range): (Object, Range<u64>),
    body: Body,
) -> Body {
    let parts = std::mem::replace(parts, Request::new(()).into_parts().0);
    let (client, proxy) = (exchange.clone(), origins.clone());
    with_fallback(exchange, body, move || {
        let route = route(client.node(), &proxy, &parts).ok()??;
        let request = request(&client, route, parts);
        proxy.stored_body(request, of_mirror.as_deref(), object, range)
    })
}
