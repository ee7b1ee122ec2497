//! Relays requests to the cluster member that owns the response, usually without storing a local copy.
//!
//! A relayed request is sent unmodified and is not collapsed here, because the owner collapses requests and stores slices. Most responses
//! are therefore stored only once, so the cluster's capacity grows with its members. Only small and [hot](crate::cache::heat) responses are
//! copied.
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use http::header::CACHE_CONTROL;
use http::{Extensions, Method, StatusCode};
use http_body::Body as _;
use straightway_caching::Forward;

use crate::body::delivery::stream::Delivery;
use crate::cache::fetch::{OriginFetch, OwnerRole};
use crate::cache::plan::FetchPlan;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::origin::accounts::BACKGROUND_HEADER;
use crate::request::ProxyRequest;

/// A guard that is held while a large body is relayed from another member. A body with enough relayed requests gets a local copy. For a
/// large body only concurrent requests should count, so dropping the guard decrements the count.
struct LargeRelayGuard(Arc<HttpCache>, Arc<ProxyRequest>);

impl Drop for LargeRelayGuard {
    fn drop(&mut self) {
        self.0.relay_heat.record_transfer_end(self.1.key());
    }
}

impl HttpCache {
    /// Returns whether to relay a cache miss to the key's owner instead of storing a local copy. Also counts the request, because a popular
    /// response gets a local copy.
    pub(crate) fn should_relay(&self, request: &ProxyRequest) -> bool {
        let range = request.range();
        // Do not relay a request for several ranges, because a multipart body cannot be resumed if the owner fails.
        let is_multipart = range.is_some_and(|range| range.as_bytes().contains(&b','));
        self.origins.has_other_owner(request)
            && request.method == Method::GET
            && !is_multipart
            // For a slice of a striped body, the reader has already decided whether to relay.
            && !request.stripe_role.is_slice()
            && (request.is_warming() || request.headers.contains_key(BACKGROUND_HEADER) || !self.relay_heat.record_request(request.key(), range.is_none()))
    }

    /// Runs `request` in the background and discards the body, so that this member caches a popular response. Used when the client's own
    /// request is not allowed to fill the cache.
    pub(super) fn copy_in_background(self: &Arc<Self>, request: Arc<ProxyRequest>) {
        let cache = self.clone();
        self.bodies.background.spawn(async move {
            let response = cache
                .get(&request, Extensions::new)
                .await
                .ok_or_log("a hot response cannot be copied");
            let Some(mut body) = response.and_then(|response| response.body.into_delivery()) else {
                return;
            };
            while let Some(Ok(_)) = body.next().await {}
        });
    }

    /// Relays the request to the member that owns its key. Returns `None` if no other member owns the key, or the owner fails.
    /// `purge_count` is the purge count before the lookup.
    pub(crate) fn relay<'a>(
        self: &'a Arc<Self>,
        request: &'a Arc<ProxyRequest>,
        forward_reason: Forward,
        purge_count: u64,
        extensions: &'a Extensions,
    ) -> BoxFuture<'a, Option<Result<ProxyResponse, ProxyError>>> {
        Box::pin(async move {
            self.origins.members_for(request)?;
            let mut outgoing = request.as_outgoing();
            *outgoing.extensions_mut() = extensions.clone();
            let response = self.origins.send_to_owner(request, &outgoing, true).await?;
            let len = response.body.size_hint().exact();
            if let Some(len) = len {
                let range = response.range_and_total_len().0;
                self.relay_heat.record_response(
                    request.key(),
                    len,
                    range.map(|range| range.complete_len()),
                );
            }
            // A request for verified bytes cannot fill the cache, so copy a popular response in the background. Skip striped bodies, whose
            // reader copies popular slices itself.
            if request.needs_verified
                && !request.stripe_role.is_slice()
                && response.stripes.is_none()
                && matches!(response.head.status, StatusCode::OK | StatusCode::PARTIAL_CONTENT)
                && self.relay_heat.record_request(request.key(), request.range().is_none())
            {
                let mut headers = request.headers.clone();
                headers.remove(CACHE_CONTROL);
                self.copy_in_background(Arc::new(request.subrequest(Method::GET, headers)));
            }
            let mut fetch = OriginFetch::new(
                self,
                request,
                FetchPlan::AS_SENT,
                None,
                forward_reason,
                purge_count,
            );
            fetch.extensions = std::mem::take(outgoing.extensions_mut());
            fetch.owner_role = OwnerRole::Relays;
            let is_large =
                request.range().is_none() && len.is_some_and(|len| self.relay_heat.is_large(len));
            let relay_guard = is_large.then(|| LargeRelayGuard(self.clone(), request.clone()));
            Some(fetch.answer_with(response).await.map(|response| {
                match (response.body, relay_guard) {
                    (ProxyBody::Stream(body), Some(relay_guard)) => {
                        let body = body.inspect(move |_| {
                            let _guard = &relay_guard;
                        });
                        ProxyResponse {
                            body: ProxyBody::Stream(Delivery::from_stream(body, len)),
                            ..response
                        }
                    }
                    (body, _) => ProxyResponse { body, ..response },
                }
            }))
        })
    }
}
