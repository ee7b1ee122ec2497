//! Requests that a mirror forwards without caching. Clients send `whoami`, `ping`, `auth-check` and `raw/` before a download, so these have
//! local fallbacks for outages.
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, CONTENT_RANGE, IF_RANGE, LOCATION, RANGE};
use http::{HeaderMap, Method, Response, StatusCode};
use straightway_caching::range::{Decision, decide};
use straightway_mirrors::{Family, HubRequest, Preset, raw_pointer, raw_to_resolve_path};

use crate::cache::response::ProxyResponse;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::fields::is_outage;
use crate::mirror::entries::{MirrorEntries, MirrorReader, MirrorResult, StepSource};
use crate::mirror::hub::Hub;
use crate::mirror::lookup::{
    OTHER_CONDITIONAL_HEADERS, RANGE_AND_ETAG_HEADERS, SILENT_ORIGIN_TIMEOUT, indicates_outage,
    is_found, locate, login_of,
};
use crate::mirror::responses::{
    HasOnlyXetHash, ResponseDependencies, as_client, finish, local_response, set_body, stand_in,
};
use crate::mirror::server_handle::{ServerHandle, Stage};
use crate::ranges::content_range;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::route::MirrorRouting;
use crate::upstream::quota::counted_status;

/// The user name in a `whoami` response when the service is unavailable to check the token. The response grants no access.
const UNVERIFIED_USER_NAME: &str = "(unverified)";
const NO_LOGIN_MESSAGE: &str = "the request has no token; log in first";

/// A client's `GET` or `HEAD` of a path that the mirror does not cache.
pub(super) struct BypassHandler<'a> {
    pub(super) entries: &'a Arc<MirrorEntries>,
    pub(super) hub: &'a Hub,
    pub(super) server: &'a ServerHandle,
    pub(super) client: &'a Arc<ProxyRequest>,
    pub(super) preset: &'static dyn Preset,
    pub(super) source: StepSource,
}

impl BypassHandler<'_> {
    /// Forwards the request to the upstream service. If the service fails, the node tries to answer `whoami`, `ping`, `auth-check` and
    /// `raw/` requests itself.
    pub(super) async fn answer(&self) -> MirrorResult {
        let path = as_client(self.client, "").path;
        let token_name = self.client.client.token_name.as_deref();
        if let Some(mut whoami_response) =
            self.preset.whoami(path, token_name.unwrap_or(UNVERIFIED_USER_NAME))
        {
            if token_name.is_some() {
                return Ok(self.respond(whoami_response));
            }
            if !self.client.headers.contains_key(AUTHORIZATION) {
                whoami_response = self.preset.refusal(path, NO_LOGIN_MESSAGE);
                *whoami_response.status_mut() = StatusCode::UNAUTHORIZED;
            }
            return self
                .forward_or_substitute(
                    async { Some(self.respond(whoami_response)) }.boxed(),
                    indicates_outage,
                )
                .await;
        }
        if let Some(response) = stand_in(self.client, path) {
            return self
                .forward_or_substitute(async { Some(response) }.boxed(), indicates_outage)
                .await;
        }
        if let Some(request) = HubRequest::from_auth_check(self.preset, path) {
            return self
                .forward_or_substitute(self.auth_check(&request).boxed(), indicates_outage)
                .await;
        }
        match raw_to_resolve_path(path).filter(|_| self.preset.family() == Family::Hub) {
            // Try the fallback after a refusal too. The file may still be readable with the route's credentials, or because the node keeps
            // a copy.
            Some(file) => {
                self.forward_or_substitute(self.answer_raw(&file).boxed(), |response| {
                    !is_conclusive(response)
                })
                .await
            }
            None => self.forward().await,
        }
    }

    /// Passes the request on to the service, never with the route's credentials.
    async fn forward(&self) -> MirrorResult {
        let response = self.source.bypass(&self.entries.cache, self.client).await?;
        Ok(finish(self.client, self.preset, response))
    }

    /// Forwards the request to the service. Falls back to `substitute` if the service is unreachable or times out, or if `is_useless`
    /// returns true for its response.
    async fn forward_or_substitute(
        &self,
        substitute: BoxFuture<'_, Option<ProxyResponse>>,
        is_useless: fn(&ProxyResponse) -> bool,
    ) -> MirrorResult {
        let is_useless = |response: &ProxyResponse| {
            is_useless(response)
                || is_outage(counted_status(Some(self.preset), response.head.status()))
        };
        let mut forward_future = pin!(self.forward());
        match tokio::time::timeout(SILENT_ORIGIN_TIMEOUT, forward_future.as_mut()).await {
            Ok(Ok(response)) if !is_useless(&response) => Ok(response),
            Ok(failure) => substitute.await.map_or(failure, Ok),
            Err(_) => match substitute.await {
                Some(response) => Ok(response),
                None => forward_future.await,
            },
        }
    }

    /// Answers an `auth-check` request (may this client access the model?) without contacting the hub. Grants access if the client may read
    /// at least one version in the node's artifact records. Returns `None` if only the hub can decide.
    async fn auth_check(&self, request: &HubRequest) -> Option<ProxyResponse> {
        let credentials = login_of(self.client, self.preset);
        let reader = self.hub.reader(MirrorReader::at_origin(
            self.entries,
            self.client,
            credentials.as_ref(),
            &self.source,
        ));
        if reader.records(&request.repository).await?.may_see_any(|_| true).await {
            return Some(self.respond(HubRequest::access_granted()));
        }
        reader.redirect_of_alias(request).await
    }

    /// Answers a request for a model hub's `raw/` URL by fetching the same file through the mirror. `file` is the file's download
    /// (`resolve/`) path.
    async fn answer_raw(&self, file: &str) -> Option<ProxyResponse> {
        let mut headers = self.client.headers.clone();
        for name in RANGE_AND_ETAG_HEADERS.into_iter().chain(OTHER_CONDITIONAL_HEADERS) {
            headers.remove(name);
        }
        let mut response = self
            .fetch_file(file, Method::HEAD, headers)
            .await
            .ok_or_log("a raw file cannot be fetched through the mirror")??;
        // If the model was renamed, make the redirect point to `raw/`, as requested, instead of `resolve/`.
        if let Some(location) = response.head.headers_mut().get_mut(LOCATION) {
            let route_path = self.client.route_path();
            let new_path = location.to_str().ok()?.strip_prefix(route_path)?;
            let raw_path = format!("{route_path}{}", new_path.replacen("/resolve/", "/raw/", 1));
            *location = raw_path.try_into().ok()?;
        }
        if response.head.status() != StatusCode::OK {
            set_body(self.client, &mut response, Bytes::new());
            return Some(response);
        }
        // Only the hub knows the pointer of such a file.
        if response.head.extensions().get::<HasOnlyXetHash>().is_some() {
            return None;
        }
        match raw_pointer(response.head.headers()) {
            Some(pointer) => Some(self.respond(self.apply_range(pointer)?)),
            None if self.client.method == Method::HEAD => Some(response),
            None => self
                .fetch_file(file, Method::GET, self.client.headers.clone())
                .await
                .ok_or_log("a raw file cannot be fetched through the mirror")?,
        }
    }

    /// Requests a file through the mirror as this client. Returns `None` if the node can neither serve the file nor tell that it does not
    /// exist.
    async fn fetch_file(
        &self,
        path: &str,
        method: Method,
        headers: HeaderMap,
    ) -> Result<Option<ProxyResponse>, ProxyError> {
        let route = self.client.route.clone();
        let Ok(uri) = format!("{}{path}", route.settings.path).parse() else { return Ok(None) };
        let host = self.client.client_url().0;
        let request = Arc::new(ProxyRequest::new(
            route,
            host,
            method,
            uri,
            headers,
            self.client.client.clone(),
        ));
        if !matches!(locate(&request), MirrorRouting::Cached(_)) {
            return Ok(None);
        }
        let mut response = self
            .server
            .serve_from(Stage::Rules(self.source.clone()), &request, self.preset)
            .await?;
        ResponseDependencies::prevent_reuse(&mut response);
        if response.head.status().is_success() {
            response.head.headers_mut().remove(LOCATION);
        }
        Ok(is_conclusive(&response).then_some(response))
    }

    /// Applies the client's `Range` header to a generated response. Needed because the hub's JavaScript client reads a file's length only
    /// from `Content-Range`.
    fn apply_range(&self, mut response: Response<String>) -> Option<Response<String>> {
        let len = response.body().len() as u64;
        if let Some(range_header) = self.client.headers.get(RANGE)
            && !self.client.headers.contains_key(IF_RANGE)
            && let Decision::Single(range) = decide(range_header.as_bytes(), len)
        {
            let part = usize::try_from(range.start).ok()?..usize::try_from(range.end).ok()?;
            let text = response.body().get(part)?.to_owned();
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            response.headers_mut().insert(CONTENT_RANGE, content_range(&range, len));
            return Some(response.map(|_| text));
        }
        Some(response)
    }

    fn respond(&self, response: Response<String>) -> ProxyResponse {
        local_response(self.client, self.preset, response, Reason::OwnAnswer)
    }
}

/// Whether `response` is conclusive: it serves the file, redirects, or states that the repository has no such file.
fn is_conclusive(response: &ProxyResponse) -> bool {
    let status = response.head.status();
    is_found(response)
        || status.is_redirection()
        || HubRequest::is_absent(status, response.head.headers())
}
