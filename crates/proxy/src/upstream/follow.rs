//! Follows an origin's redirects, and sends requests to the URLs that it links to.
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_RANGE, HOST, IF_RANGE, LOCATION, RANGE};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Limited};
use straightway_caching::resolve_reference;

use super::refusal::judge_redirect;
use super::server::OutgoingRequest;
use super::status::FromBackup;
use super::upload::no_body;
use super::{OriginBody, OriginClient, OriginError, fields};
use crate::extent::may_be_range;
use crate::route::{HostHeader, OriginAddress, Route, RouteSettings, ServerTrust};

const MAX_REDIRECTS: usize = 10;
/// Maximum number of bytes read from a redirect's body in order to reuse the connection.
const MAX_DRAINED_BYTES: usize = 16 * 1024;
/// Timeout for reading and discarding a body in order to reuse the connection.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);
/// The only request headers that are forwarded when a redirect leads to another server.
const CROSS_SERVER_HEADERS: [&str; 11] = [
    "accept",
    "accept-encoding",
    "accept-language",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "range",
    "user-agent",
    "via",
];

/// A response extension that holds the requested URL, against which a redirect's `Location` is resolved.
#[derive(Debug, Clone)]
pub(crate) struct RequestedUrl(pub(crate) Uri);

/// The response at the end of all redirects.
#[derive(Debug)]
pub(crate) struct FollowedResponse {
    pub(crate) response: Response<OriginBody>,
    /// The URL of the final response. After a redirect, the query is removed, because it may contain a signature.
    pub(crate) url: Uri,
    /// The response headers of each redirect sent by the server that got the original request, in order.
    pub(crate) redirects: Vec<HeaderMap>,
    /// The headers of each redirect received after leaving the first server.
    later_redirects: Vec<HeaderMap>,
    /// Whether a redirect has led to another server.
    pub(crate) is_cross_server: bool,
    /// The final request of the redirect chain, which later range requests can reuse. Set if a redirected request has succeeded.
    pub(super) target: Option<Arc<RedirectTarget>>,
}

/// The final request of a redirect chain, saved so that later range requests can skip the redirects.
pub(super) struct RedirectTarget {
    pub(super) url: Uri,
    pub(super) headers: HeaderMap,
    pub(super) is_cross_server: bool,
    pub(super) redirects: Vec<HeaderMap>,
    pub(super) later_redirects: Vec<HeaderMap>,
}

/// Selects which headers and credentials are sent when following redirects.
#[derive(Clone, Copy)]
pub(crate) enum RedirectCredentials<'a> {
    /// Send only the headers of the original request.
    OriginalRequest,
    /// Send the original request's headers, and add the route's configured headers in requests to the origin.
    Route,
    /// Add the route's configured headers in requests to the origin, and use this handler to authenticate to any server that responds with
    /// 401.
    Login(&'a dyn ChallengeHandler),
}

/// Handles HTTP authentication challenges. Each method has a parameter `elsewhere`, which holds the server's URL if that server must not
/// receive the origin's credentials. It is `None` if the server may receive them.
pub(crate) trait ChallengeHandler: Sync {
    /// Returns the `Authorization` value to send on the first attempt, before any challenge.
    fn known(&self, elsewhere: Option<&Uri>) -> Option<HeaderValue>;

    /// Tries to authenticate after a 401. `challenge` holds the response headers, and `rejected_auth` is the `Authorization` value that was
    /// rejected.
    fn answer<'a>(
        &'a self,
        via: (&'a OriginClient, &'a Route),
        elsewhere: Option<&'a Uri>,
        challenge: &'a HeaderMap,
        rejected_auth: Option<&'a HeaderValue>,
    ) -> BoxFuture<'a, Result<LoginOutcome, OriginError>>;
}

/// The result of an authentication attempt.
pub(crate) enum LoginOutcome {
    /// The request is sent again with this `Authorization`.
    Retry(HeaderValue),
    /// Authentication is not possible, so the original 401 is returned.
    Denied,
    /// The token service rejected the request or failed. Holds its response status and headers.
    TokenServiceError(Response<()>),
}

/// A response extension that marks an error response as coming from the service that issues access tokens, rather than from the origin.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FromTokenService;

impl std::fmt::Debug for RedirectTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RedirectTarget").finish_non_exhaustive()
    }
}

impl RedirectTarget {
    /// Wraps a `response` fetched directly from this target, as if it had been reached through the original redirects.
    pub(super) fn wrap_response(&self, response: Response<OriginBody>) -> FollowedResponse {
        let url = without_query(&self.url);
        let redirects = self.redirects.clone();
        let later_redirects = self.later_redirects.clone();
        let is_cross_server = self.is_cross_server;
        FollowedResponse {
            response,
            url,
            redirects,
            later_redirects,
            is_cross_server,
            target: None,
        }
    }
}

impl FollowedResponse {
    /// Returns the response that a `HEAD` would have had.
    pub(crate) fn to_head(&self) -> Self {
        let mut response = Response::new(OriginBody::empty());
        *response.status_mut() = self.response.status();
        *response.headers_mut() = self.response.headers().clone();
        *response.extensions_mut() = self.response.extensions().clone();
        Self {
            response,
            url: self.url.clone(),
            redirects: self.redirects.clone(),
            later_redirects: self.later_redirects.clone(),
            is_cross_server: self.is_cross_server,
            target: self.target.clone(),
        }
    }

    /// Returns the headers of each response from the first server, including redirects.
    pub(crate) fn first_server_headers(&self) -> impl Iterator<Item = &HeaderMap> {
        self.redirects.iter().chain((!self.is_cross_server).then(|| self.response.headers()))
    }

    /// Returns the headers of each response received after leaving the first server.
    pub(crate) fn other_server_headers(&self) -> impl Iterator<Item = &HeaderMap> {
        self.later_redirects.iter().chain(self.is_cross_server.then(|| self.response.headers()))
    }
}

/// Copies the header values into new allocations, so that they do not keep the connection's whole read buffer alive.
pub(super) fn deep_copy_headers(mut headers: HeaderMap) -> HeaderMap {
    for value in headers.values_mut() {
        if let Ok(mut copy) = HeaderValue::from_bytes(value.as_bytes()) {
            copy.set_sensitive(value.is_sensitive());
            *value = copy;
        }
    }
    headers
}

impl OriginClient {
    /// Sends a `GET` or `HEAD` to `url`, or fails if the route may not contact that server. If `is_for_origin` is true and the server is an
    /// origin, adds the route's headers and credentials.
    pub(crate) async fn send_to(
        &self,
        route: &Route,
        url: &Uri,
        method: Method,
        mut headers: HeaderMap,
        is_for_origin: bool,
    ) -> Result<Response<OriginBody>, OriginError> {
        let settings = &route.settings;
        let (Some(trust), Some(scheme), Some(authority), Some(target)) =
            (settings.trust_for(url), url.scheme(), url.authority(), url.path_and_query())
        else {
            let error = OriginError::forbidden(url);
            self.pool.warn_forbidden(&error);
            return Err(error);
        };
        if settings.offline {
            return Err(OriginError::Offline);
        }
        fields::add_via(&mut headers, &self.pool.via)?;
        let mut host = None;
        let mut object = None;
        if is_for_origin && trust == ServerTrust::Origin {
            host = sent_host(settings, &headers).cloned();
            fields::apply_request_headers(&method, &mut headers, settings);
            object = route.object_of_url(url);
        }
        if let Some(host) = host.or_else(|| HeaderValue::from_str(authority.as_str()).ok()) {
            headers.insert(HOST, host);
        }
        let mut request = Request::new(no_body());
        *request.method_mut() = method;
        *request.uri_mut() = target.clone().into();
        *request.headers_mut() = headers;
        let authority = configured_authority(settings, url).unwrap_or(authority);
        let server = self.pool.server(scheme, authority, settings, trust);
        let started_at = Instant::now();
        let mut outgoing = OutgoingRequest::new(request);
        let result = match object {
            Some(object) => Box::pin(self.send_signed(&mut outgoing, object, &server, route)).await,
            None => outgoing.send_with_retry(&server, settings).await,
        };
        match result {
            Ok(mut response) => {
                server.counter.answered(response.status(), started_at.elapsed());
                response.extensions_mut().insert(RequestedUrl(url.clone()));
                Ok(response.map(|body| OriginBody::new(body, server.counter.clone())))
            }
            Err(failure) => {
                if let Some(fault) = failure.error.fault() {
                    server.counter.failed(fault);
                }
                if matches!(failure.error, OriginError::Forbidden(_)) {
                    self.pool.warn_forbidden(&failure.error);
                }
                Err(failure.error)
            }
        }
    }

    /// Follows redirects, starting at `response`. `method` (`GET` or `HEAD`) and `headers` are from the original request.
    ///
    /// The request's credentials are dropped at the first redirect to another server, and are not restored if a later redirect returns to
    /// the first server. With `link_range`, the request becomes a `GET` of that range once it has left the first server.
    pub(crate) async fn follow(
        &self,
        route: &Route,
        mut method: &Method,
        mut headers: HeaderMap,
        mut response: Response<OriginBody>,
        rights: RedirectCredentials<'_>,
        link_range: Option<&HeaderValue>,
    ) -> Result<FollowedResponse, OriginError> {
        let mut url = response.extensions_mut().remove().map_or_default(|RequestedUrl(url)| url);
        let mut redirects = Vec::new();
        let mut later_redirects = Vec::new();
        let mut is_cross_server = false;
        let from_backup = response.extensions().get::<FromBackup>().copied();
        for followed in 0.. {
            let Some(mut next_url) = redirect_target(&url, &response)? else {
                if is_cross_server && method == Method::HEAD {
                    response = into_head_response(response).await;
                }
                if redirects.is_empty() {
                    let target = None;
                    return Ok(FollowedResponse {
                        response,
                        url,
                        redirects,
                        later_redirects,
                        is_cross_server,
                        target,
                    });
                }
                if let Some(backup_marker) = from_backup {
                    response.extensions_mut().insert(backup_marker);
                }
                let is_success = response.status().is_success();
                let target = RedirectTarget {
                    url,
                    headers: deep_copy_headers(headers),
                    is_cross_server,
                    redirects,
                    later_redirects,
                };
                let followed = target.wrap_response(response);
                return Ok(FollowedResponse {
                    target: is_success.then(|| Arc::new(target)),
                    ..followed
                });
            };
            next_url = route.with_configured_address(next_url);
            if judge_redirect(route, &next_url, &mut response) {
                continue;
            }
            if followed == MAX_REDIRECTS {
                break;
            }
            let (head, body) = response.into_parts();
            drain(body).await;
            if is_cross_server {
                later_redirects.push(deep_copy_headers(head.headers));
            } else {
                redirects.push(deep_copy_headers(head.headers));
                next_url = rewrite_to_origin(&route.settings, &headers, &url, &next_url)
                    .unwrap_or(next_url);
                is_cross_server = !is_same_server(&url, &next_url);
            }
            if is_cross_server {
                let allowed_headers = headers
                    .iter()
                    .filter(|(name, _)| CROSS_SERVER_HEADERS.contains(&name.as_str()));
                headers =
                    allowed_headers.map(|(name, value)| (name.clone(), value.clone())).collect();
                if let Some(range) = link_range {
                    method = &Method::GET;
                    headers.insert(RANGE, range.clone());
                }
            }
            if has_client_certificate(route) && !route.is_origin(&url) && route.is_origin(&next_url)
            {
                let reason =
                    "another server redirects back to the origin, which would get client_cert";
                return Err(OriginError::ResponseRejected(reason.into()));
            }
            url = next_url;
            let is_for_origin =
                !is_cross_server && !matches!(rights, RedirectCredentials::OriginalRequest);
            let send = |request_headers| {
                self.send_redirected(
                    route,
                    &url,
                    method,
                    request_headers,
                    (is_cross_server, is_for_origin),
                )
            };
            response = if let RedirectCredentials::Login(login) = rights {
                let elsewhere = Some(&url).filter(|url| is_cross_server || !route.is_origin(url));
                self.send_with_login(route, (login, elsewhere), &mut headers, send).await?
            } else {
                send(headers.clone()).await?
            };
        }
        Err(OriginError::ResponseRejected(
            format!("it redirects more than {MAX_REDIRECTS} times").into(),
        ))
    }

    /// Sends a request through `send`, and retries once if `login` can answer a 401 challenge. `elsewhere` is the server's URL if that
    /// server must not receive the origin's credentials. Afterwards, `headers` holds the last `Authorization` sent.
    pub(crate) async fn send_with_login<F>(
        &self,
        route: &Route,
        (login, elsewhere): (&dyn ChallengeHandler, Option<&Uri>),
        headers: &mut HeaderMap,
        send: impl Fn(HeaderMap) -> F,
    ) -> Result<Response<OriginBody>, OriginError>
    where
        F: Future<Output = Result<Response<OriginBody>, OriginError>>,
    {
        if let Some(cached_auth) = login.known(elsewhere) {
            headers.insert(AUTHORIZATION, cached_auth);
        }
        let response = send(headers.clone()).await?;
        if response.status() != StatusCode::UNAUTHORIZED {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let rejected_auth = headers.get(AUTHORIZATION);
        match login.answer((self, route), elsewhere, &head.headers, rejected_auth).await? {
            LoginOutcome::Denied => Ok(Response::from_parts(head, body)),
            LoginOutcome::Retry(value) => {
                drain(body).await;
                headers.insert(AUTHORIZATION, value);
                send(headers.clone()).await
            }
            LoginOutcome::TokenServiceError(mut refusal) => {
                drain(body).await;
                refusal.extensions_mut().insert(FromTokenService);
                Ok(refusal.map(|()| OriginBody::empty()))
            }
        }
    }

    /// Sends the request for the redirect target `url`. If the redirects have left the first server (`is_cross_server`), a `HEAD` is sent
    /// as a one-byte `GET`, because signed URLs often allow only `GET`. `is_for_origin` allows the route's headers and credentials to be
    /// added.
    async fn send_redirected(
        &self,
        route: &Route,
        url: &Uri,
        method: &Method,
        headers: HeaderMap,
        (is_cross_server, is_for_origin): (bool, bool),
    ) -> Result<Response<OriginBody>, OriginError> {
        if !is_cross_server || method != Method::HEAD {
            return self.send_to(route, url, method.clone(), headers, is_for_origin).await;
        }
        // Send a one-byte `GET` instead of the `HEAD`, because a signed URL is often valid only for `GET`.
        let mut range_headers = headers.clone();
        set_first_byte_range(&mut range_headers);
        let response = self.send_to(route, url, Method::GET, range_headers, false).await?;
        if !refuses_first_byte(&response) {
            return Ok(response);
        }
        drain(response.into_body()).await;
        self.send_to(route, url, Method::GET, headers, false).await
    }
}

/// Applies the route's rules to the target of `response`, if that is a redirect which the node does not follow.
pub(crate) fn judge_unfollowed(route: &Route, response: &mut Response<OriginBody>) {
    if let Some(RequestedUrl(url)) = response.extensions().get()
        && let Ok(Some(target)) = redirect_target(url, response)
    {
        judge_redirect(route, &route.with_configured_address(target), response);
    }
}

/// Whether the route presents a TLS client certificate to its origin. Other servers must not be able to trigger requests that use this
/// certificate.
pub(super) fn has_client_certificate(route: &Route) -> bool {
    route.settings.tls.as_ref().is_some_and(|tls| tls.identity.is_some())
}

const FIRST_BYTE_RANGE: HeaderValue = HeaderValue::from_static("bytes=0-0");

/// Whether the server may have rejected or mishandled the `Range` header set by [`set_first_byte_range`].
pub(crate) fn refuses_first_byte(response: &Response<OriginBody>) -> bool {
    match response.status().as_u16() {
        200 => may_be_range(&FIRST_BYTE_RANGE, response.status(), response.headers()),
        416 => !response.headers().contains_key(CONTENT_RANGE),
        status => matches!(status, 400 | 403 | 405 | 406 | 500 | 501),
    }
}

/// Sets `Range` to the first byte only, so that a `GET` can substitute for a `HEAD`.
pub(crate) fn set_first_byte_range(headers: &mut HeaderMap) {
    headers.remove(IF_RANGE);
    headers.insert(RANGE, FIRST_BYTE_RANGE);
}

/// Converts the response to a one-byte `GET` (see [`set_first_byte_range`]) into a `HEAD` response.
pub(crate) async fn into_head_response(response: Response<OriginBody>) -> Response<OriginBody> {
    let (mut head, body) = response.into_parts();
    // A 416 counts as success too. It means that the file is empty, and so has no first byte.
    if matches!(head.status, StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE) {
        let range = head.headers.remove(CONTENT_RANGE);
        let len =
            range.and_then(|range| range.to_str().ok()?.rsplit('/').next()?.parse::<u64>().ok());
        let len = len.or((head.status == StatusCode::RANGE_NOT_SATISFIABLE).then_some(0));
        head.status = StatusCode::OK;
        head.headers.remove(CONTENT_LENGTH);
        head.headers.extend(len.map(|len| (CONTENT_LENGTH, len.into())));
    }
    drain(body).await;
    Response::from_parts(head, OriginBody::empty())
}

/// Reads and discards a body so that the connection can be reused. Gives up if the body is large or slow.
pub(crate) async fn drain(body: OriginBody) {
    drop(
        tokio::time::timeout(DRAIN_TIMEOUT, Limited::new(body, MAX_DRAINED_BYTES).collect()).await,
    );
}

/// Returns the `Host` header sent to origins, or `None` if the origin's own host is used.
fn sent_host<'a>(settings: &'a RouteSettings, headers: &'a HeaderMap) -> Option<&'a HeaderValue> {
    match &settings.host_header {
        HostHeader::Origin => None,
        HostHeader::Client => headers.get(HOST),
        HostHeader::Fixed(host) => Some(host),
    }
}

/// Finds the origin that `url` points to, and returns its authority as spelled in the settings. The connection pool is keyed by that
/// spelling.
fn configured_authority<'a>(settings: &'a RouteSettings, url: &Uri) -> Option<&'a Authority> {
    let scheme = url.scheme()?;
    let url_authority = url.authority()?;
    match settings.origins.iter().find(|origin| origin.is_at(scheme, url_authority))? {
        OriginAddress::Server { authority, .. } => Some(authority),
        OriginAddress::Folder(_) => None,
    }
}

/// Rewrites the redirect target `next_url` to the origin's real address, taken from the requested `url`. This is needed when the route
/// overrides `Host` and the origin redirects to that host name. Returns `None` for any other redirect.
fn rewrite_to_origin(
    settings: &RouteSettings,
    headers: &HeaderMap,
    url: &Uri,
    next_url: &Uri,
) -> Option<Uri> {
    let host = sent_host(settings, headers)?.to_str().ok()?;
    let scheme = next_url.scheme_str()?;
    let authority = configured_authority(settings, url)?;
    // Also accept the scheme that was sent in `X-Forwarded-Proto`, because applications build their redirects from that header.
    let is_forwarded_scheme =
        headers.get(fields::X_FORWARDED_PROTO).is_some_and(|forwarded| forwarded == scheme);
    let host_url = format!("{scheme}://{host}/").parse().ok()?;
    if !is_same_server(&host_url, next_url)
        || !is_forwarded_scheme && url.scheme() != next_url.scheme()
    {
        return None;
    }
    let builder = Uri::builder().scheme(url.scheme()?.clone()).authority(authority.clone());
    builder.path_and_query(next_url.path_and_query()?.clone()).build().ok()
}

/// Returns the redirect target of `response`, resolved against `url`, or `None` if there is no redirect to follow.
fn redirect_target(url: &Uri, response: &Response<OriginBody>) -> Result<Option<Uri>, OriginError> {
    let is_redirect = matches!(response.status().as_u16(), 301..=303 | 307 | 308);
    let Some(location) =
        response.headers().get(LOCATION).filter(|_| is_redirect && url.host().is_some())
    else {
        return Ok(None);
    };
    let next_url = resolve_reference(url, location.as_bytes());
    next_url.map(Some).ok_or_else(|| {
        OriginError::ResponseRejected("it redirects to something that is no URL".into())
    })
}

fn without_query(url: &Uri) -> Uri {
    resolve_reference(url, url.path().as_bytes()).unwrap_or_default()
}

fn is_same_server(one: &Uri, other: &Uri) -> bool {
    let port = |url: &Uri| {
        url.port_u16().unwrap_or(if url.scheme_str() == Some("https") { 443 } else { 80 })
    };
    let hosts = one.host().zip(other.host());
    one.scheme() == other.scheme()
        && port(one) == port(other)
        && hosts.is_some_and(|(one, other)| one.eq_ignore_ascii_case(other))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn detached_fields_release_their_buffer_and_stay_sensitive() {
        let buffer = Bytes::from(b"secret and the rest".to_vec());
        let mut value = HeaderValue::from_maybe_shared(buffer.slice(..6)).unwrap();
        value.set_sensitive(true);
        assert!(!buffer.is_unique());
        let fields = deep_copy_headers(HeaderMap::from_iter([(AUTHORIZATION, value)]));
        assert!(buffer.is_unique());
        assert!(fields[AUTHORIZATION] == "secret" && fields[AUTHORIZATION].is_sensitive());
    }
}
