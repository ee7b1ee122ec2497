//! The questions that `warm` asks with `OPTIONS`: where a mirror or a lock's index is, which objects a bucket has, and whether a response is stored.
use std::sync::Arc;

use bytes::Bytes;
use http::header::CACHE_CONTROL;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use percent_encoding::percent_decode_str;
use straightway_artifacts::lock::{IndexLocator, main_mirror};
use straightway_artifacts::warm::{
    BUCKET_QUERY_PREFIX, INDEX_QUERY_PREFIX, MIRROR_PATH_HEADER, MIRROR_QUERY_PREFIX,
};
use straightway_mirrors::{Preset, find_preset};
use straightway_proxy::explain::{CHECK_COMMAND, EXPLAIN_HEADER};
use straightway_proxy::{Proxy, ProxyRequest};

use super::authorize::{authorize, is_in_allow_clients};
use super::body::Body;
use super::exchange::Exchange;
use super::host::is_served;
use super::problem::Problem;
use super::{admission, proxied, route_choice};
use crate::auth::GuardedAction;
use crate::certificate::ServedCertificate;
use crate::state::NodeState;

/// Handles the `OPTIONS` queries of `straightway warm`: the path of a mirror or an index, a bucket listing, or whether a response is
/// cached. Returns `None` for other requests, or if no suitable route matches.
pub(super) async fn handle(
    exchange: &Exchange,
    proxy: &Arc<Proxy>,
    parts: &Parts,
) -> Result<Option<Response<Body>>, Problem> {
    let node = exchange.node();
    let host = route_choice::host_of(&parts.uri, &parts.headers);
    // An answer names only paths that the client may read.
    let check_access = |path: &str| {
        if node.tokens.has_private_paths()
            && let Ok(Some(route)) = proxy.routes.load().choose(host, path)
            && is_in_allow_clients(exchange, route) != Some(true)
        {
            return authorize(node, &parts.headers, GuardedAction::Read(path));
        }
        Ok(())
    };
    if let Some(kind) = requested_kind(&parts.headers) {
        let path = mirror_path(proxy, host, kind);
        path.as_deref().map(check_access).transpose()?;
        return Ok(Some(mirror_path_response(path).map(|()| Body::Empty)));
    }
    if let Some((kind, url)) = requested_index(&parts.headers) {
        let mut location = with_locator(node, proxy, host, |locator| locator.locate(kind, &url));
        location.path.as_deref().map(check_access).transpose()?;
        location.takes_records = node.artifacts.keeps.takes_records(kind).await;
        location.offline_paths.retain(|path| check_access(path).is_ok());
        return Ok(Some(report_response(serde_json::to_vec(&location).unwrap_or_default().into())));
    }
    let page_token = requested_page(&parts.headers);
    if page_token.is_none()
        && parts.headers.get(EXPLAIN_HEADER.0).is_none_or(|value| value != CHECK_COMMAND)
    {
        return Ok(None);
    }
    let Some(route) = route_choice::find_route(node, proxy, parts)? else { return Ok(None) };
    if page_token.is_some() {
        if route.settings.bucket.is_none() {
            return Ok(None);
        }
        authorize(node, &parts.headers, GuardedAction::List(parts.uri.path()))?;
    }
    admission::identify_member(exchange, parts);
    let mut get_parts = parts.clone();
    get_parts.method = Method::GET;
    get_parts.headers.remove(EXPLAIN_HEADER.0);
    let request = proxied::build_request(exchange, route, get_parts);
    let report = match page_token {
        Some(page_token) => list_bucket(proxy, &request, &page_token).await?,
        None => check_cached(node, proxy, &request).await,
    };
    Ok(Some(report_response(report)))
}

fn report_response(report: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::from(report));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Calls `work` with the node's routes and names, for a command that reaches the node at `host`.
pub(crate) fn with_locator<T>(
    node: &NodeState,
    proxy: &Proxy,
    host: &str,
    work: impl FnOnce(&IndexLocator<'_>) -> T,
) -> T {
    let settings = &node.request_settings;
    let names = node.certificate.as_ref().map_or_default(ServedCertificate::names);
    // A wildcard of the certificate also covers other servers of the company, such as its index.
    let is_own_name = |url: &Uri| {
        let host = url.host().unwrap_or_default();
        is_served(url, &settings.hosts) || names.iter().any(|name| name.eq_ignore_ascii_case(host))
    };
    let public_url = settings.public_url.as_ref();
    work(&IndexLocator {
        routes: &proxy.routes.load(),
        host,
        public_url,
        is_own_name: &is_own_name,
    })
}

/// If the request asks where the node serves an index, returns its kind and URL.
pub(crate) fn requested_index(headers: &HeaderMap) -> Option<(&'static dyn Preset, String)> {
    let question =
        headers.get(EXPLAIN_HEADER.0)?.to_str().ok()?.strip_prefix(INDEX_QUERY_PREFIX)?;
    let (kind, url) = question.split_once(' ')?;
    Some((find_preset(kind)?, percent_decode_str(url).decode_utf8_lossy().into_owned()))
}

/// Checks whether the response to `request` is cached, and returns the [`CheckReport`](straightway_proxy::explain::CheckReport) as JSON.
pub(crate) async fn check_cached(
    node: &NodeState,
    proxy: &Proxy,
    request: &Arc<ProxyRequest>,
) -> Bytes {
    let mut report = proxy.check_stored(request).await;
    report.members = node.cluster().map_or(0, |cluster| cluster.catalogue().members().len() as u64);
    serde_json::to_vec(&report).unwrap_or_default().into()
}

/// Lists one [`BucketPage`](straightway_proxy::BucketPage) as JSON. `page_token` is the continuation token, which is empty for the first
/// page.
pub(crate) async fn list_bucket(
    proxy: &Proxy,
    request: &ProxyRequest,
    page_token: &str,
) -> Result<Bytes, Problem> {
    let page = proxy
        .list_bucket(request, Some(page_token).filter(|page_token| !page_token.is_empty()))
        .await;
    let page = page.map_err(|error| proxied::problem_from_error(&error))?;
    Ok(serde_json::to_vec(&page).unwrap_or_default().into())
}

/// Returns the continuation token if the request asks for a bucket listing. The token is empty for the first page.
pub(crate) fn requested_page(headers: &HeaderMap) -> Option<String> {
    let page_token =
        headers.get(EXPLAIN_HEADER.0)?.to_str().ok()?.strip_prefix(BUCKET_QUERY_PREFIX)?;
    Some(percent_decode_str(page_token).decode_utf8_lossy().into_owned())
}

/// If the request asks for a mirror's path, returns the type of mirror that it is looking for.
pub(crate) fn requested_kind(headers: &HeaderMap) -> Option<&'static dyn Preset> {
    find_preset(headers.get(EXPLAIN_HEADER.0)?.to_str().ok()?.strip_prefix(MIRROR_QUERY_PREFIX)?)
}

/// Finds the path of the main mirror of type `kind` for clients of `host`.
pub(crate) fn mirror_path(proxy: &Proxy, host: &str, kind: &dyn Preset) -> Option<String> {
    main_mirror(&proxy.routes.load(), host, kind).map(|route| route.settings.path.clone())
}

/// Builds a 204 response that reports a mirror's `path` in a header. The header is omitted if `path` is `None`.
pub(crate) fn mirror_path_response(path: Option<String>) -> Response<()> {
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::NO_CONTENT;
    if let Some(Ok(path)) = path.map(|path| HeaderValue::try_from(path.into_bytes())) {
        response.headers_mut().insert(MIRROR_PATH_HEADER, path);
    }
    response
}
