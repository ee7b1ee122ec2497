//! Protocols of clients beyond plain `GET`, `PUT` and `DELETE`: one file each.
//!
//! Requests that are unique to one protocol, such as `PROPFIND`, are always handled. Behaviour that changes the responses of the basic
//! cache API must be enabled, for the whole node or for a key prefix ([`crate::state::ProtocolTable`]). The exception is the media type of
//! [Maven's 404](maven), which goes by the `User-Agent`.
mod git_lfs;
mod maven;
mod messages;
mod nx;
mod turborepo;
mod web;
mod webdav;

use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;

use http::request::Parts;
use http::{HeaderMap, Method, Response, Uri};

use self::messages::keys_of;
use super::bazel;
use super::body::Body;
use super::exchange::Exchange;
use super::problem::Problem;
use super::request_body::RequestBody;
use crate::config::settings::Protocol;

pub(super) use maven::{misreads_not_found, relabel_not_found};
pub(super) use nx::{forbid_overwrite, map_auth_error, map_put_result as map_nx_result};

/// The `Allow` header value for 405 responses: the methods of the basic cache API.
const BASIC_METHODS: &str = "GET, HEAD, PUT, DELETE, PURGE";

type ResponseFuture<'a> =
    Pin<Box<dyn Future<Output = Result<Response<Body>, Problem>> + Send + 'a>>;

/// Handles a `GET` or `HEAD` that found no object, if a protocol such as Bazel's or the `--web` mode has its own response for that case.
/// Otherwise returns `None`, and the caller sends the usual error.
pub(super) fn handle_not_found<'a>(
    exchange: &'a Arc<Exchange>,
    method: &'a Method,
    uri: &'a Uri,
    headers: &'a mut HeaderMap,
) -> Option<ResponseFuture<'a>> {
    if uri.path() == turborepo::STATUS_PATH {
        return Some(Box::pin(ready(Ok(turborepo::status_response()))));
    }
    let protocols = exchange.node().protocols()?;
    let mut keys = keys_of(uri.path()).ok()?;
    let is_bazel = |key: &String| protocols.for_key(key).protocol == Some(Protocol::Bazel);
    if keys.iter().any(|key| is_bazel(key) && bazel::is_empty_output(key)) {
        return Some(Box::pin(ready(Ok(Response::new(Body::Empty)))));
    }
    keys.retain(|key| protocols.for_key(key).web);
    let is_web = !keys.is_empty();
    is_web
        .then(|| Box::pin(web::handle(exchange, method, uri, headers, keys)) as ResponseFuture<'_>)
}

/// Handles the methods beyond the basic cache API: `OPTIONS`, `PROPFIND`, `MKCOL` and `POST`.
pub(super) async fn handle(
    exchange: &Arc<Exchange>,
    parts: Parts,
    body: RequestBody,
) -> Result<Response<Body>, Problem> {
    match parts.method.as_str() {
        "OPTIONS" => Ok(webdav::options()),
        "PROPFIND" => webdav::propfind(exchange, &parts, body).await,
        "MKCOL" => webdav::make_collection(exchange, &parts, body).await,
        "POST" => post(exchange, &parts, body).await,
        _ => Err(Problem::method(BASIC_METHODS)),
    }
}

async fn post(
    exchange: &Arc<Exchange>,
    parts: &Parts,
    body: RequestBody,
) -> Result<Response<Body>, Problem> {
    match parts.uri.path() {
        path if path.ends_with(git_lfs::BATCH_PATH_SUFFIX) => {
            git_lfs::handle_batch(exchange, parts, body).await
        }
        path if path.ends_with(git_lfs::LOCKS_PATH_SUFFIX) => Err(Problem::not_found()),
        path if path.ends_with(turborepo::EVENTS_PATH_SUFFIX) => {
            turborepo::discard_events(exchange, body).await
        }
        _ => Err(Problem::method(BASIC_METHODS)),
    }
}
