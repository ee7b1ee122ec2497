//! [`ServiceCall`]: fetches one response from a mirror's service, handling logins, redirects and servers that reject `HEAD`.
use http::header::{CONTENT_LENGTH, HOST, RANGE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use straightway_mirrors::Family;

use super::client::ServiceClient;
use super::lfs_links::LinkScope;
use super::member_links::ask_for_link;
use super::{imported_files, lfs};
use crate::logged::LoggedResult as _;
use crate::mirror::entries::fields::has_passed_node;
use crate::mirror::entries::{MirrorReader, previous_version};
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorRequest, MirrorStep, SharedBodyId, parse_header};
use crate::route::{LocatedResource, Target};
use crate::shared::collapse::hints::UrlHint;
use crate::upstream::refusal::refusal_in;
use crate::upstream::{
    FollowedResponse, FromTokenService, OriginBody, OriginClient, OriginError, RedirectCredentials,
    StatusClass, TokenLogin, into_head_response, no_body, refuses_first_byte, set_first_byte_range,
};

/// Where a request goes.
pub(crate) enum RequestDestination {
    /// The request goes to one of the route's configured origins.
    Origin(Target),
    Url(Uri),
}

impl RequestDestination {
    pub(crate) fn for_resource(located: &LocatedResource) -> Self {
        located.external_url.clone().map_or_else(|| Self::Origin(located.target.clone()), Self::Url)
    }
}

/// Response extension that marks a hub's redirect which has become a 200, because the client may already read the stored file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SkippedRedirect;

/// Response extension that marks the answer to a `GET` with which the redirect of a `HEAD` was followed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenedLink;

/// Fetches one response from a mirror's service on behalf of the cache. Handles logins, redirects and servers that reject `HEAD`.
pub(crate) struct ServiceCall<'a> {
    calls: &'a ServiceClient,
    client: &'a OriginClient,
    request: &'a ProxyRequest,
    mirror_request: &'a MirrorRequest,
    login: TokenLogin<'a>,
    /// Whether this call revalidates a stored name entry (a bodiless response that points to a shared body).
    pub(crate) revalidates_name: bool,
    /// Whether a redirect that states a file's digest counts as a 200, because only the offer matters.
    pub(crate) stops_at_link: bool,
    /// Whether the redirect of a `HEAD` to a missing file is followed with a `GET` of all of it. See [`OpenedLink`].
    pub(crate) opens_link: bool,
}

impl<'a> ServiceCall<'a> {
    pub(crate) fn new(
        calls: &'a ServiceClient,
        request: &'a ProxyRequest,
        mirror_request: &'a MirrorRequest,
    ) -> Self {
        let route = &*request.route;
        let located = &*mirror_request.located;
        let client = calls.entries.origins.client_for(request);
        let credentials =
            mirror_request.credentials.as_ref().or(route.settings.credentials.as_ref());
        let scope = located.resource.scope.as_deref();
        let login = TokenLogin::new(
            &calls.tokens,
            located.url_of(route, &located.root),
            scope,
            credentials,
        );
        Self {
            calls,
            client,
            request,
            mirror_request,
            login,
            revalidates_name: false,
            stops_at_link: false,
            opens_link: false,
        }
    }

    /// Sends a `GET` for the body, if possible directly to the link that an earlier request has brought.
    pub(crate) async fn download(
        &self,
        destination: &RequestDestination,
        request_headers: &HeaderMap,
    ) -> Result<FollowedResponse, OriginError> {
        let request = self.request;
        let body = match &self.mirror_request.step {
            MirrorStep::Body(body) => Some(body),
            // The content of other URLs may change, so their links serve only one request.
            MirrorStep::Name | MirrorStep::Whole => None,
        };
        let ask_service = |may_redirect| async move {
            if may_redirect
                && let Some(body) = body
                && let Some(followed) =
                    Box::pin(self.download_by_new_link(destination, body, request_headers)).await?
            {
                return Ok(followed);
            }
            self.exchange(destination, &Method::GET, request_headers.clone()).await
        };
        let slot = body.map(|body| {
            self.calls.redirects.slot(
                request,
                self.mirror_request,
                &body.etag,
                body.digest.is_some(),
            )
        });
        let redirect = slot.as_deref().unwrap_or(&request.last_redirect);
        redirect
            .download(self.client, &request.route, (&Method::GET, request_headers), ask_service)
            .await
    }

    /// Gets a link that can serve all ranges of a blob, and downloads from it. Returns `None` if a plain `GET` has to do.
    async fn download_by_new_link(
        &self,
        destination: &RequestDestination,
        body: &SharedBodyId,
        request_headers: &HeaderMap,
    ) -> Result<Option<FollowedResponse>, OriginError> {
        let route = &*self.request.route;
        let path = self.mirror_request.path();
        if route.has_centre()
            || route.settings.offline
            || route.lfs_object(path).is_some()
            || self.mirror_request.blob_key(body.digest.as_ref()).is_none()
        {
            return Ok(None);
        }
        let reader = MirrorReader::for_step(&self.calls.entries, self.request, self.mirror_request);
        if self.calls.entries.members().is_some()
            && let Some(link) = ask_for_link(reader, path, body, request_headers).await
            && let Some(followed) = link
                .download(self.client, route, request_headers)
                .await
                .ok_or_log("a member's link has failed")
        {
            return Ok(Some(followed));
        }
        // The hub may sign a link for the requested range alone, so only its storage gets to see the range.
        let mut headers = request_headers.clone();
        let Some(range) = headers.remove(RANGE).filter(|_| route.family() == Some(Family::Hub))
        else {
            return Ok(None);
        };
        let mut followed = match self
            .log_in_and_follow(destination, None, &Method::HEAD, headers, Some(&range))
            .await
        {
            // Some servers close the connection when they receive a `HEAD`.
            Err(OriginError::Broken(_)) => return Ok(None),
            result => result?,
        };
        let status = followed.response.status();
        if status == StatusCode::TOO_MANY_REQUESTS && !followed.is_cross_server {
            followed.response.headers_mut().insert(CONTENT_LENGTH, 0.into());
            return Ok(Some(followed));
        }
        // A 403 may mean that the link is signed for `HEAD`.
        Ok((followed.is_cross_server && status != StatusCode::FORBIDDEN).then_some(followed))
    }

    /// Fetches a resource's response headers. Tries `HEAD` first, and falls back to `GET` if the server may not support `HEAD`. Without the
    /// fallback, the error would be cached and served to clients whose `GET` would have succeeded.
    pub(crate) async fn probe(
        &self,
        destination: &RequestDestination,
        request_headers: HeaderMap,
    ) -> Result<FollowedResponse, OriginError> {
        let hints = &self.calls.entries.hints;
        let url = self.mirror_request.key();
        let mut is_head_refused = false;
        if !hints.has(url, UrlHint::NoHead) {
            match self.exchange(destination, &Method::HEAD, request_headers.clone()).await {
                Ok(followed) if self.may_refuse_head(&followed) => {
                    is_head_refused = followed.response.status().is_client_error();
                }
                // Fall back to `GET`, because some servers close the connection when they receive a `HEAD`.
                Err(OriginError::Broken(_) | OriginError::Unreachable(_)) => {}
                result => return result,
            }
        }
        let mut first_byte_headers = request_headers.clone();
        set_first_byte_range(&mut first_byte_headers);
        let mut followed = self.exchange(destination, &Method::GET, first_byte_headers).await?;
        let is_final = followed.response.extensions().get::<FromTokenService>().is_some()
            || !followed.is_cross_server && followed.response.status() == StatusCode::FORBIDDEN;
        if !is_final && refuses_first_byte(&followed.response) {
            followed = self.exchange(destination, &Method::GET, request_headers).await?;
        }
        followed.response = into_head_response(followed.response).await;
        if is_head_refused && followed.response.status().is_success() {
            hints.insert(url, UrlHint::NoHead);
        }
        Ok(followed)
    }

    /// Whether an error response to `HEAD` may only mean that the server does not support that method.
    fn may_refuse_head(&self, followed: &FollowedResponse) -> bool {
        let response = &followed.response;
        let status = followed.response.status();
        // A service-specific header, such as the hub's `X-Error-Code`, shows that the server accepted the `HEAD` and looked for the file.
        let preset_headers =
            self.request.preset().map_or(&[][..], |preset| preset.about().kept_headers);
        StatusClass::from_status(status) != StatusClass::Found
            && !matches!(status.as_u16(), 408 | 412 | 429 | 503 | 504)
            // After a redirect to another server, the request was already sent as a `GET`.
            && !followed.is_cross_server
            && response.extensions().get::<FromTokenService>().is_none()
            && refusal_in(response).is_none()
            && !preset_headers.iter().any(|name| response.headers().contains_key(*name))
    }

    /// Sends the request to the service. For a Git LFS object, first tries a download link that was recently issued for the same
    /// credentials.
    pub(crate) async fn exchange(
        &self,
        destination: &RequestDestination,
        method: &Method,
        request_headers: HeaderMap,
    ) -> Result<FollowedResponse, OriginError> {
        let route = &*self.request.route;
        let links = &self.calls.lfs.links;
        if let Some((repository, object)) = route.lfs_object(self.mirror_request.path())
            && let scope = (LinkScope {
                route,
                repository,
                client_credentials: self.mirror_request.credentials.as_ref(),
            })
            && let Some(link) = links.link(scope, &object, self.revalidates_name)
        {
            let result = Box::pin(self.log_in_and_follow(
                destination,
                Some(&link),
                method,
                request_headers.clone(),
                None,
            ))
            .await;
            // If the cached link is refused, request a new one. The link may have expired, be single-use, or belong to a backup origin.
            let status = result.as_ref().map(|followed| followed.response.status().as_u16());
            if !matches!(status, Ok(400..=404 | 410) | Err(OriginError::Forbidden(_))) {
                return result;
            }
            links.forget(scope, &object);
        }
        Box::pin(self.log_in_and_follow(destination, None, method, request_headers, None)).await
    }

    /// Sends the request, logs in if the service requires it, and follows redirects. For `link_range`, see [`OriginClient::follow`].
    async fn log_in_and_follow(
        &self,
        destination: &RequestDestination,
        lfs_link: Option<&str>,
        method: &Method,
        mut request_headers: HeaderMap,
        link_range: Option<&HeaderValue>,
    ) -> Result<FollowedResponse, OriginError> {
        let route = &*self.request.route;
        let via_origin = self.route_via_origin(destination).await;
        let destination = via_origin.as_ref().unwrap_or(destination);
        let external_url = match destination {
            RequestDestination::Url(url)
                if !route.is_origin(url) && !self.mirror_request.link_needs_credentials() =>
            {
                Some(url)
            }
            _ => None,
        };
        let send = |headers| self.send_once(destination, lfs_link, method, headers);
        let account = self
            .calls
            .entries
            .origins
            .accounts
            .of_step(self.request, method, &request_headers)
            .for_range(link_range);
        let exchange = self.client.send_with_login(
            route,
            (&self.login, external_url),
            &mut request_headers,
            send,
        );
        let mut response = account.send(Box::pin(exchange)).await?;
        // Require that the response came from a Straightway node. A plain registry in place of the upstream mirror ignores the `ns`
        // (registry host) parameter, and would send its own image of the same name.
        if matches!(via_origin, Some(RequestDestination::Origin(_)))
            && response.status().is_success()
            && !has_passed_node(response.headers())
        {
            let message =
                "it is for another host, but no node has sent it; let proxies pass on Cache-Status";
            return Err(OriginError::ResponseRejected(message.into()));
        }
        if self.stops_at_link
            && response.status().is_redirection()
            && route
                .preset()
                .and_then(|preset| preset.promised_digest(response.headers()))
                .is_some()
        {
            *response.status_mut() = StatusCode::OK;
        }

        if self.revalidates_name && method == Method::HEAD {
            response = Box::pin(self.skip_redirect_if_cached(response)).await;
        }
        let is_name =
            method == Method::HEAD && matches!(self.mirror_request.step, MirrorStep::Name);
        if is_name && matches!(response.status().as_u16(), 302 | 307) {
            Box::pin(imported_files::skip_redirect_if_imported(
                &self.calls.entries,
                self.request,
                self.mirror_request,
                &mut response,
            ))
            .await;
        }

        let opens_link = self.opens_link
            && is_name
            && self.leads_to_missing_file(&response)
            && !self.is_offered_by_xet(response.headers());
        let method = if opens_link { &Method::GET } else { method };
        let login = RedirectCredentials::Login(&self.login);
        let mut followed =
            self.client.follow(route, method, request_headers, response, login, link_range).await?;
        account.read_redirected(&mut followed);
        if opens_link {
            followed.response.extensions_mut().insert(OpenedLink);
        }
        Ok(followed)
    }

    /// Whether `response` is a redirect that names a file's digest, and no other URL has brought that file.
    fn leads_to_missing_file(&self, response: &Response<OriginBody>) -> bool {
        let entries = &self.calls.entries;
        let digest =
            self.request.preset().and_then(|preset| preset.promised_digest(response.headers()));
        let blob_key = self.mirror_request.blob_key(digest.as_ref());
        response.status().is_redirection()
            && digest.is_some()
            && blob_key.is_none_or(|key| {
                !entries.store.may_contain(&key) && !entries.in_flight.contains(&key)
            })
    }

    /// Whether the file of a hub's redirect is so large that the client will ask for it through Xet, and send no `GET` of its URL.
    fn is_offered_by_xet(&self, redirect: &HeaderMap) -> bool {
        let len: Option<u64> = parse_header(redirect, &HeaderName::from_static("x-linked-size"));
        len.zip(self.request.route.xet_threshold()).is_some_and(|(len, threshold)| len > threshold)
    }

    /// Rewrites a destination that is an absolute URL, so that the request goes to the route's origin. If the URL already belongs to the
    /// origin, the result uses the origin's configured address. If the URL belongs to another server and the origin is itself a Straightway
    /// mirror, the result asks the origin for that URL. Returns `None` otherwise.
    async fn route_via_origin(
        &self,
        destination: &RequestDestination,
    ) -> Option<RequestDestination> {
        let RequestDestination::Url(url) = destination else { return None };
        let route = &*self.request.route;
        if route.is_origin(url) {
            return Some(RequestDestination::Url(route.with_configured_address(url.clone())));
        }
        let credentials =
            self.mirror_request.credentials.as_ref().or(route.settings.credentials.as_ref());
        if !self.calls.centre.is_origin_centre(self.request, credentials).await {
            return None;
        }
        route.target_at_centre(url).map(RequestDestination::Origin)
    }

    /// Avoids following a redirect to a file that is already cached. If the redirect's headers state the same digest and length as the
    /// cached file, returns a 200 with the cached headers. Returns any other response unchanged.
    async fn skip_redirect_if_cached(
        &self,
        mut response: Response<OriginBody>,
    ) -> Response<OriginBody> {
        if response.status() == StatusCode::FOUND
            && let Some(headers) = previous_version::headers_matching_redirect(
                &self.calls.entries,
                self.request,
                response.headers(),
            )
            .await
        {
            *response.status_mut() = StatusCode::OK;
            *response.headers_mut() = headers;
            response.extensions_mut().insert(SkippedRedirect);
        }
        response
    }

    async fn send_once(
        &self,
        destination: &RequestDestination,
        lfs_link: Option<&str>,
        method: &Method,
        mut request_headers: HeaderMap,
    ) -> Result<Response<OriginBody>, OriginError> {
        let route = &self.request.route;
        match destination {
            RequestDestination::Url(url) => {
                self.client.send_to(route, url, method.clone(), request_headers, true).await
            }
            RequestDestination::Origin(target) => {
                let location = &self.mirror_request.located.place;
                if location.host.is_none()
                    && let Some(object) = route.lfs_object(&location.path)
                {
                    if let Some(link) = lfs_link {
                        return Ok(lfs::redirect(
                            route,
                            &target.path_and_query,
                            &object.1.oid,
                            link,
                        ));
                    }
                    return Box::pin(self.calls.lfs.locate(
                        self.client,
                        route,
                        object,
                        &request_headers,
                    ))
                    .await;
                }
                request_headers.insert(HOST, target.host.clone());
                let mut request = Request::new(no_body());
                *request.method_mut() = method.clone();
                *request.headers_mut() = request_headers;
                *request.uri_mut() = target.path_and_query.clone().into();
                self.calls.centre.send_and_detect_centre(self.client, route, request).await
            }
        }
    }
}
