//! Requests to origins: one client for each network thread, whose connections live on that thread's event loop.
//!
//! This file chooses which of a route's origins gets a request. [`server`] sends the request to one server. [`connect`] opens connections,
//! and [`pool`] keeps them for reuse. [`reader`] reads response bodies for the cache.
mod addresses;
mod body;
mod bucket;
mod bucket_answer;
mod connect;
mod connection;
pub(crate) mod counters;
mod error;
pub(crate) mod fault;
pub(crate) mod fields;
mod filtered;
mod folder;
mod follow;
mod framing;
mod last_redirect;
mod lifetime;
mod login;
mod member_pin;
mod pool;
pub(crate) mod quota;
mod reader;
pub(crate) mod refusal;
mod server;
mod status;
#[cfg(test)]
mod tests;
mod tls;
mod tokens;
mod tunnel;
mod upload;
mod verifier;

use std::sync::Arc;
use std::time::Instant;

use http::uri::PathAndQuery;
use http::{HeaderMap, Request, Response, StatusCode, Version};
use rustls::ClientConfig;

pub use body::OriginBody;
pub use bucket::{BucketObject, BucketPage};
pub(crate) use bucket::{is_access_denied, is_bucket_refusal};
pub use error::OriginError;
pub(crate) use fields::ForwardedFor;
pub(crate) use filtered::BodyFilter;
pub(crate) use follow::{
    FollowedResponse, FromTokenService, RedirectCredentials, RequestedUrl, drain,
    into_head_response, judge_unfollowed, refuses_first_byte, set_first_byte_range,
};
pub(crate) use last_redirect::{LastRedirect, ProbedLink};
pub(crate) use lifetime::{IMMUTABLE_LIFETIME, make_error_private, make_immutable};
pub use login::ConnectionAuthHandshake;
pub(crate) use login::uses_connection_auth;
pub(crate) use member_pin::MemberIdentity;
pub(crate) use reader::BodyReader;
pub(crate) use status::{FromBackup, StatusClass, advisory_headers, is_rate_limit};
pub use tls::{route_tls, tls_config};
pub(crate) use tokens::{LoginRefused, NODE_USER_AGENT, TokenCache, TokenLogin};
pub use upload::RequestBody;
pub(crate) use upload::no_body;
pub use verifier::AllowlistCertVerifier;

use crate::route::Route;
use crate::route::{FieldChanges, OriginAddress, RouteSettings};
use crate::upstream::counters::OriginCounters;
use body::BodySource;
use pool::ServerPool;
use server::{OutgoingRequest, ServerFailure};

/// A response extension that marks the connection as authenticated to the origin with NTLM or Negotiate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AuthenticatedConnection;

/// Sends requests to the origins of routes.
///
/// Clones share a connection pool, and each connection runs on the event loop that opened it. Each network thread therefore needs its own
/// client ([`Self::for_another_thread`]).
#[derive(Debug, Clone)]
pub struct OriginClient {
    pool: Arc<ServerPool>,
    /// The connection pool for other cluster members. It is separate so that their traffic stays out of the origin statistics.
    member_pool: Arc<ServerPool>,
    /// The cluster member that this client sends requests to, or `None` if it sends them to origins.
    member: Option<Arc<dyn MemberIdentity>>,
}

impl OriginClient {
    /// Creates a client with `tls` as its default TLS configuration.
    pub fn new(tls: Arc<ClientConfig>) -> Self {
        Self::with_pool(ServerPool::new(tls))
    }

    /// Creates a client for another network thread of this node, with a separate connection pool.
    #[must_use]
    pub fn for_another_thread(&self) -> Self {
        Self::with_pool(self.pool.for_another_thread())
    }

    fn with_pool(pool: ServerPool) -> Self {
        Self { member_pool: Arc::new(pool.for_members()), pool: Arc::new(pool), member: None }
    }

    /// Returns a client that sends requests to the cluster member `member`. These requests are not counted in the origin statistics.
    pub(crate) fn for_member(&self, member: Arc<dyn MemberIdentity>) -> Self {
        Self {
            pool: self.member_pool.clone(),
            member_pool: self.member_pool.clone(),
            member: Some(member),
        }
    }

    /// Applies a new configuration, with `tls` as the default TLS settings. A pooled connection stays open only if it is plain HTTP, has
    /// default settings, and leads to an origin that `routes` still use.
    pub fn reconfigure(&self, routes: &[RouteSettings], tls: &Arc<ClientConfig>) {
        self.pool.reconfigure(routes, tls);
        self.member_pool.reconfigure(&[], tls);
    }

    /// Whether the request's `Via` header lists this node, which indicates a forwarding loop.
    pub(crate) fn is_loop(&self, headers: &HeaderMap) -> bool {
        fields::has_via(headers, &self.pool.via)
    }

    /// Returns the request statistics for each origin. Requests to other cluster members are not included.
    pub fn counters(&self) -> &OriginCounters {
        &self.pool.counters
    }

    /// Sends a request to the route's first reachable origin, and returns when the response headers arrive.
    ///
    /// The request's URI and `Host` must be those for the route's first origin. They are rewritten for the other origins. A bodyless `GET`
    /// or `HEAD` is retried if a pooled connection turns out to be closed.
    ///
    /// An unreachable origin is skipped for a few seconds, unless no other origin responds. Any request fails over to the next origin if it
    /// cannot have reached the current one. A request with a safe method and no body also fails over after it was sent, and on the statuses
    /// in the `next_origin` setting. If every response has such a status, the last response is returned. However, a "not found" never
    /// replaces an earlier failure.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connection.
    pub fn send<'a>(
        &'a self,
        route: &'a Route,
        request: Request<RequestBody>,
    ) -> impl Future<Output = Result<Response<OriginBody>, OriginError>> + 'a {
        self.send_with_failover(route, request, &route.settings.response_headers)
    }

    /// Sets the headers and the HTTP version that every origin of the route receives.
    fn prepare_request(
        &self,
        route: &Route,
        request: Request<RequestBody>,
    ) -> Result<OutgoingRequest, OriginError> {
        let mut outgoing = OutgoingRequest::new(request);
        let head = &mut outgoing.head;
        fields::add_via(&mut head.headers, &self.pool.via)?;
        fields::apply_request_headers(&head.method, &mut head.headers, &route.settings);
        head.version = Version::HTTP_11;
        Ok(outgoing)
    }

    /// Tries the route's origins in order, as described at [`Self::send`], and applies `changes` to the response headers.
    async fn send_with_failover(
        &self,
        route: &Route,
        request: Request<RequestBody>,
        changes: &FieldChanges,
    ) -> Result<Response<OriginBody>, OriginError> {
        if route.settings.offline {
            return Err(OriginError::Offline);
        }
        let mut outgoing = self.prepare_request(route, request)?;
        let first_target = (outgoing.head.uri.path_and_query().cloned(), outgoing.host().cloned());
        let origins = &route.settings.origins;
        // `tried_origins` holds the indices of the origins that were asked. `failed_origins` holds the indices of origins that failed or
        // were skipped.
        let mut tried_origins = Vec::new();
        let mut failed_origins = Vec::new();
        let mut last_error = None;
        let mut fallback_response: Option<Box<Response<OriginBody>>> = None;
        for skip_unreachable in [true, false] {
            for (index, origin) in origins.iter().enumerate() {
                if tried_origins.contains(&index) {
                    continue;
                }
                // On the first attempt, the path and `Host` already fit the first origin. Every other attempt must rewrite them.
                let is_first_attempt = index == 0 && skip_unreachable;
                if let ((Some(path), Some(host)), false) = (&first_target, is_first_attempt) {
                    outgoing.set_target(route.path_at(index, path), route.host_at(index, host));
                }
                let started_at = Instant::now();
                let (counter, result) = match origin {
                    OriginAddress::Server { scheme, authority, .. } => {
                        let member = self.member.as_ref();
                        let server = self.pool.origin(scheme, authority, &route.settings, member);
                        if skip_unreachable && server.is_skipped() {
                            failed_origins.push(index);
                            continue;
                        }
                        let result = if route.settings.bucket.is_some() {
                            Box::pin(self.request_object(&mut outgoing, &server, (route, index)))
                                .await
                        } else {
                            outgoing.send_with_retry(&server, &route.settings).await
                        };
                        (server.counter.clone(), result)
                    }
                    OriginAddress::Folder(folder) => {
                        let counter = self.pool.counters.of(&folder.to_string_lossy());
                        let may_change = route.settings.policy.default_lifetime.is_none();
                        let result = folder::serve(folder, &outgoing.head, may_change);
                        let result = Box::pin(result).await;
                        let result = result.map(|response| response.map(BodySource::Folder));
                        (counter, result.map_err(ServerFailure::retryable))
                    }
                };
                let ServerFailure { error, is_final } = match result {
                    Ok(mut response) => {
                        counter.answered(response.status(), started_at.elapsed());
                        if route.settings.follow_redirects || route.settings.mirror.is_some() {
                            let url = origin.url_of(&outgoing.head.uri);
                            response.extensions_mut().insert(RequestedUrl(url.unwrap_or_default()));
                        }
                        let status = response.status();
                        fields::apply_response_headers(status, response.headers_mut(), changes);
                        let response = response.map(|body| OriginBody::new(body, counter));
                        let status = quota::counted_status(route.preset(), status);
                        if StatusClass::from_status(status) == StatusClass::Outage
                            && origins.len() > 1
                        {
                            failed_origins.push(index);
                        } else {
                            failed_origins.retain(|other| *other != index);
                        }
                        let should_fail_over = origins.len() > 1
                            && outgoing.is_retryable
                            && route.settings.next_origin.fails_over_on(status);
                        if supersedes(status, fallback_response.as_deref().map(Response::status)) {
                            if !should_fail_over {
                                let is_from_backup =
                                    failed_origins.iter().any(|other| *other < index);
                                return Ok(mark_if_from_backup(response, is_from_backup));
                            }
                            fallback_response = Some(Box::new(response));
                        }
                        tried_origins.push(index);
                        continue;
                    }
                    Err(failure) => failure,
                };
                if let Some(fault) = error.fault() {
                    counter.failed(fault);
                }
                if is_final {
                    return fallback_response
                        .map(|response| mark_if_from_backup(*response, true))
                        .ok_or(error);
                }
                last_error = Some(error);
                failed_origins.push(index);
                tried_origins.push(index);
            }
            // If any origin has responded, return that response. The client should not wait for skipped origins, which were unreachable a
            // moment ago.
            if let Some(response) = fallback_response {
                return Ok(mark_if_from_backup(*response, !failed_origins.is_empty()));
            }
        }
        Err(last_error
            .unwrap_or_else(|| OriginError::Unreachable("the route has no origin".into())))
    }
}

/// Whether a response with `status` should replace the `earlier` response from another origin. "Not found" never replaces a failure,
/// because the failed origin may have the file.
fn supersedes(status: StatusCode, earlier: Option<StatusCode>) -> bool {
    let is_missing = |status| StatusClass::from_status(status) == StatusClass::Missing;
    !is_missing(status) || earlier.is_none_or(is_missing)
}

/// Labels a redirect that the node generated itself with the URL of `target` at the route's first origin. The redirect can then be followed
/// as if that origin had sent it.
pub(crate) fn attribute_to_origin(
    route: &Route,
    target: &PathAndQuery,
    mut response: Response<OriginBody>,
) -> Response<OriginBody> {
    let url =
        route.settings.origins.first().and_then(|origin| origin.url_of(&target.clone().into()));
    response.extensions_mut().insert(RequestedUrl(url.unwrap_or_default()));
    response
}

fn mark_if_from_backup(
    mut response: Response<OriginBody>,
    is_from_backup: bool,
) -> Response<OriginBody> {
    if is_from_backup {
        response.extensions_mut().insert(FromBackup);
    }
    response
}
