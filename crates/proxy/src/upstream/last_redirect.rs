//! Remembers a request's redirect target. Later requests go directly there, because hubs rate-limit the signing of URLs.
use std::sync::Arc;

use http::header::{AUTHORIZATION, CONTENT_LENGTH, ETAG, IF_RANGE, LOCATION, RANGE};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use straightway_caching::Timestamp;
use tokio::sync::Mutex;

use super::follow::{
    FollowedResponse, RedirectCredentials, RedirectTarget, deep_copy_headers, drain,
};
use super::lifetime::RedirectChain;
use super::{AuthenticatedConnection, OriginBody, OriginClient, OriginError, RequestBody, fields};
use crate::logged::LoggedResult as _;
use crate::route::{FieldChanges, Route};

/// Remembers where a request's redirects ended, for later range requests. The URL may be signed, so it is held only in memory.
#[derive(Default)]
pub(crate) struct LastRedirect(Mutex<RedirectState>);

#[derive(Default, Clone)]
enum RedirectState {
    #[default]
    Unknown,
    /// The origin responded without a redirect, or failed.
    Origin,
    Target(Arc<RedirectTarget>),
    Probed(Arc<ProbedLink>),
}

/// The target to which a `HEAD` was redirected, and what that has seen there. Unlike other targets, it can serve a request without a range,
/// because the file can be told from a login page.
pub(crate) struct ProbedLink {
    target: Arc<RedirectTarget>,
    /// The file's `ETag` and `Content-Length`.
    version: HeaderMap,
}

impl ProbedLink {
    /// Returns `None` if `probe` was not redirected, or has not found a file of a known length.
    fn new(probe: &FollowedResponse) -> Option<Self> {
        Some(Self { target: probe.target.clone()?, version: version_in(probe.response.headers())? })
    }

    /// Reads what [`LastRedirect::export`] has made. `headers` will be sent to the link, and must not have credentials.
    pub(crate) fn import(exported: HeaderMap, headers: HeaderMap) -> Option<Self> {
        let url = exported.get(LOCATION)?.to_str().ok()?.parse().ok()?;
        let version = version_in(&exported)?;
        let mut redirect = deep_copy_headers(exported);
        redirect.remove(ETAG);
        let target = RedirectTarget {
            url,
            headers,
            is_cross_server: true,
            redirects: vec![redirect],
            later_redirects: Vec::new(),
        };
        Some(Self { target: Arc::new(target), version })
    }

    /// Sends a `GET` to the link. Fails unless that answers with the probed file, or with 429.
    pub(crate) async fn download(
        &self,
        client: &OriginClient,
        route: &Route,
        headers: &HeaderMap,
    ) -> Result<FollowedResponse, OriginError> {
        let mut followed =
            send_to_target(client, route, &self.target, Some(&self.version), headers).await?;
        followed.target = Some(self.target.clone());
        Ok(followed)
    }
}

fn version_in(headers: &HeaderMap) -> Option<HeaderMap> {
    let mut version =
        HeaderMap::from_iter([(CONTENT_LENGTH, headers.get(CONTENT_LENGTH)?.clone())]);
    version.extend(headers.get(ETAG).map(|etag| (ETAG, etag.clone())));
    Some(deep_copy_headers(version))
}

impl std::fmt::Debug for LastRedirect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LastRedirect").finish_non_exhaustive()
    }
}

impl LastRedirect {
    /// Remembers where the redirects of a `HEAD` have ended.
    pub(crate) fn remember(&self, probe: &FollowedResponse) {
        let Ok(mut state) = self.0.try_lock() else { return };
        match ProbedLink::new(probe) {
            Some(link) => *state = RedirectState::Probed(Arc::new(link)),
            None if probe.redirects.is_empty() && matches!(*state, RedirectState::Unknown) => {
                *state = RedirectState::Origin;
            }
            None => {}
        }
    }

    /// Describes the link of a `HEAD` for another member, if it needs no credentials: the headers of the origin's redirects, with the final
    /// `Location` and the file's `ETag` and `Content-Length`.
    pub(crate) fn export(&self) -> Option<HeaderMap> {
        let RedirectState::Probed(link) = self.0.try_lock().ok()?.clone() else { return None };
        if !link.target.is_cross_server || link.target.headers.contains_key(AUTHORIZATION) {
            return None;
        }
        let mut headers = link.target.redirects.last()?.clone();
        straightway_caching::remove_hop_by_hop(&mut headers);
        headers.remove(ETAG);
        headers.extend(link.version.clone());
        headers.insert(LOCATION, link.target.url.to_string().into_bytes().try_into().ok()?);
        Some(headers)
    }

    /// Sends a `GET` directly to the remembered target, if that can serve it. Otherwise calls `ask_origin`, which sends the request to the
    /// origin and follows the redirects. Its argument is false if the origin has last answered without one. If the target rejects ranges,
    /// one caller gets a new target while the others wait.
    pub(crate) async fn download<F: Future<Output = Result<FollowedResponse, OriginError>>>(
        &self,
        client: &OriginClient,
        route: &Route,
        (method, headers): (&Method, &HeaderMap),
        ask_origin: impl FnOnce(bool) -> F,
    ) -> Result<FollowedResponse, OriginError> {
        let is_range = headers.contains_key(RANGE);
        let mut refresh_guard = None;
        let mut may_redirect = true;
        let mut failed_target: Option<Arc<RedirectTarget>> = None;
        let max_attempts = if method == Method::GET { 3 } else { 0 };
        for _ in 0..max_attempts {
            let guard = if is_range { Ok(self.0.lock().await) } else { self.0.try_lock() };
            let Ok(guard) = guard else { break };
            let state = guard.clone();
            let usable = match &state {
                RedirectState::Origin => {
                    may_redirect = false;
                    break;
                }
                RedirectState::Probed(link) => Some((&link.target, Some(&link.version))),
                RedirectState::Target(target) if is_range => Some((target, None)),
                RedirectState::Target(_) | RedirectState::Unknown => None,
            };
            let Some((target, version)) = usable.filter(|(target, _)| {
                !failed_target.as_ref().is_some_and(|old| Arc::ptr_eq(old, target))
            }) else {
                refresh_guard = is_range.then_some(guard);
                break;
            };
            drop(guard);
            if let Some(followed) =
                Box::pin(send_to_target(client, route, target, version, headers))
                    .await
                    .ok_or_log("the target of the last redirect has failed")
            {
                return Ok(followed);
            }
            failed_target = Some(target.clone());
        }
        let mut followed = ask_origin(may_redirect).await;
        let target = followed.as_mut().ok().and_then(|followed| followed.target.take());
        let new_state = target.map_or(RedirectState::Origin, RedirectState::Target);
        if let Some(mut state) = refresh_guard.or_else(|| self.0.try_lock().ok()) {
            *state = new_state;
        }
        followed
    }
}

impl OriginClient {
    /// Sends a bodyless `GET` or `HEAD` to the route's origin and follows redirects. The response headers are adjusted for caching under
    /// the original URL. `had_credentials` is true if the client's credentials are sent to the origin.
    pub(crate) async fn send_and_follow(
        &self,
        route: &Route,
        request: Request<RequestBody>,
        last_redirect: &LastRedirect,
        had_credentials: bool,
        now: Timestamp,
    ) -> Result<Response<OriginBody>, OriginError> {
        let method = request.method().clone();
        let headers = request.headers().clone();
        let origin_request = async {
            let first_response =
                self.send_with_failover(route, request, &FieldChanges::default()).await?;
            let signed_in = first_response.extensions().get::<AuthenticatedConnection>().copied();
            let mut followed = self
                .follow(
                    route,
                    &method,
                    headers.clone(),
                    first_response,
                    RedirectCredentials::Route,
                    None,
                )
                .await?;
            if let Some(signed_in) = signed_in {
                followed.response.extensions_mut().insert(signed_in);
                followed.target = None;
            }
            Ok(followed)
        };
        let FollowedResponse { mut response, redirects, is_cross_server, .. } =
            last_redirect.download(self, route, (&method, &headers), |_| origin_request).await?;
        let status = response.status();
        let settings = &route.settings;
        if !redirects.is_empty() {
            // Remove hop-by-hop headers first. Otherwise `Connection` could name the caching headers that are set below, and they would be
            // stripped later.
            straightway_caching::remove_hop_by_hop(response.headers_mut());
            let redirects = RedirectChain { headers: &redirects, is_cross_server, had_credentials };
            redirects.restrict_caching(&settings.policy, status, response.headers_mut(), now);
        }
        fields::apply_response_headers(status, response.headers_mut(), &settings.response_headers);
        Ok(response)
    }
}

/// Sends a `GET` directly to a remembered redirect target. `version` describes the file that a `HEAD` has found there.
async fn send_to_target(
    client: &OriginClient,
    route: &Route,
    target: &RedirectTarget,
    version: Option<&HeaderMap>,
    headers: &HeaderMap,
) -> Result<FollowedResponse, OriginError> {
    let mut target_headers = target.headers.clone();
    let preconditions = ["if-match", "if-modified-since", "if-none-match", "if-unmodified-since"];
    for name in
        preconditions.map(http::HeaderName::from_static).into_iter().chain([RANGE, IF_RANGE])
    {
        target_headers.remove(&name);
        target_headers.extend(headers.get(&name).cloned().map(|value| (name, value)));
    }
    let response = client
        .send_to(route, &target.url, Method::GET, target_headers, !target.is_cross_server)
        .await?;
    let status = response.status();
    // Pass a 429 on, because a new URL would be throttled too. After other errors, ask the origin again, because it may redirect to a
    // healthy server. An unknown 200 may be a login page.
    let is_usable = match status {
        StatusCode::OK => version.is_some() && version == version_in(response.headers()).as_ref(),
        StatusCode::PARTIAL_CONTENT => {
            version.is_none_or(|version| version.get(ETAG) == response.headers().get(ETAG))
        }
        _ => status == StatusCode::TOO_MANY_REQUESTS,
    };
    if !is_usable {
        drain(response.into_body()).await;
        return Err(OriginError::ResponseRejected(format!("its status is {status}").into()));
    }
    Ok(target.wrap_response(response))
}
