//! Plain requests for fresh responses: most hits, answered in the shortest way.
use std::sync::Arc;

use http::header::HOST;
use http::request::Parts;
use http::{Request, Response};
use straightway_cache::Object;
use straightway_proxy::{Proxy, StoredBody};

use super::reply::with_fallback;
use super::request::{is_plain, request, route};
use crate::http::body::Body;
use crate::http::exchange::Exchange;
use crate::http::object::single;
use crate::served::Served;

/// Answers a plain request without a body if the thread remembers a fresh response to it. `None`: it takes the long way, which finds the same
/// response and remembers it.
pub(in crate::http) async fn answer(
    exchange: &Arc<Exchange>,
    origins: &Arc<Proxy>,
    parts: &mut Parts,
) -> Option<Response<Body>> {
    if !is_plain(parts) {
        return None;
    }
    let (host, target) = (parts.headers.get(HOST)?, parts.uri.path_and_query()?);
    let (object, fields) = origins.find_hot(host, target, &parts.headers, exchange.is_https())?;
    let mut body = single(exchange, &object, 0..object.len()).await.ok()?;
    if matches!(body, Body::Object(_)) {
        body = with_lazy_fallback(exchange, origins, parts, object, body);
    }
    exchange.served(Served::Hit);
    let mut response = Response::new(body);
    *response.headers_mut() = fields;
    Some(response)
}

/// Keeps the request, which is only prepared for the origin if the cache fails in the middle of the body.
fn with_lazy_fallback(
    exchange: &Arc<Exchange>,
    origins: &Arc<Proxy>,
    parts: &mut Parts,
    object: Object,
    body: Body,
) -> Body {
    let parts = std::mem::replace(parts, Request::new(()).into_parts().0);
    let (client, proxy) = (exchange.clone(), origins.clone());
    with_fallback(exchange, body, move || {
        let route = route(client.node(), &proxy, &parts).ok()??;
        let request = request(&client, route, parts);
        Some(StoredBody { range: 0..object.len(), object, proxy, request })
    })
}
