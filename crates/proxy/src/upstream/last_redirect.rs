//! Remembers a request's redirect target. Later range requests go directly there, because hubs rate-limit the signing of URLs.
use std::sync::Arc;

use http::header::{IF_RANGE, RANGE};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use straightway_caching::Timestamp;
use tokio::sync::Mutex;

use super::follow::{FollowedResponse, RedirectCredentials, RedirectTarget, drain};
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
}

impl std::fmt::Debug for LastRedirect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LastRedirect").finish_non_exhaustive()
    }
}

impl LastRedirect {
    /// Sends a range request directly to the remembered redirect target. Any other request awaits `origin_request`, which sends it to the
    /// origin and follows the redirects. If the remembered target rejects a request, one caller uses `origin_request` to get a new target
    /// while the other callers wait.
    pub(crate) async fn send(
        &self,
        client: &OriginClient,
        route: &Route,
        (method, headers): (&Method, &HeaderMap),
        origin_request: impl Future<Output = Result<FollowedResponse, OriginError>>,
    ) -> Result<FollowedResponse, OriginError> {
        let mut refresh_guard = None;
        let mut failed_target: Option<Arc<RedirectTarget>> = None;
        let max_attempts = if method == Method::GET && headers.contains_key(RANGE) { 3 } else { 0 };
        for _ in 0..max_attempts {
            let state = self.0.lock().await;
            let target = match &*state {
                RedirectState::Origin => break,
                RedirectState::Target(target)
                    if !failed_target.as_ref().is_some_and(|old| Arc::ptr_eq(old, target)) =>
                {
                    target.clone()
                }
                _ => {
                    refresh_guard = Some(state);
                    break;
                }
            };
            drop(state);
            if let Some(followed) = Box::pin(send_to_target(client, route, &target, headers))
                .await
                .ok_or_log("the target of the last redirect has failed")
            {
                return Ok(followed);
            }
            failed_target = Some(target);
        }
        let mut followed = origin_request.await;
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
                .follow(route, &method, headers.clone(), first_response, RedirectCredentials::Route)
                .await?;
            if let Some(signed_in) = signed_in {
                followed.response.extensions_mut().insert(signed_in);
                followed.target = None;
            }
            Ok(followed)
        };
        let FollowedResponse { mut response, redirects, is_cross_server, .. } =
            last_redirect.send(self, route, (&method, &headers), origin_request).await?;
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

/// Sends a range request directly to a remembered redirect target. Fails unless the status is 206 or 429.
async fn send_to_target(
    client: &OriginClient,
    route: &Route,
    target: &RedirectTarget,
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
    // healthy server. Reject a 200 as well, because it may be a login page.
    if !matches!(status, StatusCode::PARTIAL_CONTENT | StatusCode::TOO_MANY_REQUESTS) {
        drain(response.into_body()).await;
        return Err(OriginError::ResponseRejected(format!("its status is {status}").into()));
    }
    Ok(target.wrap_response(response))
}
