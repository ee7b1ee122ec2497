//! Requests that only the origin can answer: other methods than `GET` and `HEAD`, requests with a body, and WebSockets.
use std::sync::Arc;

use futures_util::future::join_all;
use http::header::CONTENT_TYPE;
use http::{Extensions, Method};
use straightway_caching::{Forward, invalidated_uris};

use crate::cache::fetch::OriginFetch;
use crate::cache::plan::FetchPlan;
use crate::cache::response::{CacheResult, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::origin::response::{OriginResponse, RequestHadBody};
use crate::origin::service::FirstHop;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::route::Routes;
use crate::shared::background::DetachableFuture;
use crate::upstream::RequestBody;

impl HttpCache {
    /// Sends a request to the origin, and removes the stored responses that its response invalidates. A request with an unsafe method
    /// continues even if the client disconnects.
    pub(crate) async fn forward(
        self: &Arc<Self>,
        routes: Arc<Routes>,
        request: &Arc<ProxyRequest>,
        body: RequestBody,
        extensions: Extensions,
    ) -> Result<ProxyResponse, ProxyError> {
        let forwarding =
            Box::pin(self.clone().send_and_invalidate(routes, request.clone(), body, extensions));
        DetachableFuture::new(forwarding, |forwarding| {
            if !request.method.is_safe() {
                self.bodies.background.spawn(async move { drop(forwarding.await) });
            }
        })
        .await
    }

    async fn send_and_invalidate(
        self: Arc<Self>,
        routes: Arc<Routes>,
        request: Arc<ProxyRequest>,
        body: RequestBody,
        extensions: Extensions,
    ) -> Result<ProxyResponse, ProxyError> {
        let mut outgoing =
            request.to_origin(request.method.clone(), request.forwarded_headers(), body);
        *outgoing.extensions_mut() = extensions;
        let purge_count = self.in_flight.purge_count();
        let mut response = self.origins.send(&request, outgoing, FirstHop::Origin).await?;
        response.head.extensions.insert(RequestHadBody);
        let purge_count = purge_count + self.invalidate_after(&routes, &request, &response).await;
        let is_read = matches!(request.method, Method::GET | Method::HEAD);
        if is_read || !request.route.settings.cache || request.preset().is_some() {
            return Ok(ProxyResponse::pass_through(
                &self.bodies,
                &request,
                response,
                CacheResult::bypass(Forward::Bypass, Reason::Method),
            ));
        }
        let head = (&response.head).into();
        if !request.has_trusted_host()
            || request
                .policy()
                .store(&request.head(), &head, response.times.requested, response.times.received)
                .is_err()
        {
            return Ok(ProxyResponse::pass_through(
                &self.bodies,
                &request,
                response,
                CacheResult::bypass(Forward::Method, Reason::Method),
            ));
        }
        // Store the response, because a response to a `POST` may answer a later `GET` (RFC 9110 §9.3.3).
        let fetch = OriginFetch::new(
            &self,
            &request,
            FetchPlan::AS_SENT,
            None,
            Forward::Method,
            purge_count,
        );
        fetch.answer_with(response).await
    }

    /// Removes the stored responses that `response` invalidates, for example after a `PUT`. Returns the amount added to the node's purge
    /// counter, so that the caller can tell its own purges from concurrent ones.
    async fn invalidate_after(
        &self,
        routes: &Routes,
        request: &ProxyRequest,
        response: &OriginResponse,
    ) -> u64 {
        // Installs post audits and batches of Git LFS, and an invalidation would discard all pages that the node has made. A Python index
        // takes uploads at the URL of its search.
        let is_upload = (request.headers.get(CONTENT_TYPE))
            .is_some_and(|media_type| media_type.as_bytes().starts_with(b"multipart/"));
        let uri = request.original.path_and_query.clone().into();
        if request.route.looks_read_only(&request.method, &uri) && !is_upload {
            return 0;
        }
        let uris = invalidated_uris(&request.head(), &(&response.head).into());
        let key_of = |uri: http::Uri| {
            if uri == request.uri { request.key().to_owned() } else { uri.to_string() }
        };
        let mut keys: Vec<String> = uris.into_iter().map(key_of).collect();
        if request.preset().is_some() && !keys.is_empty() {
            // A mirror may store these URLs under normalized keys, so invalidate those keys too.
            keys.extend(
                keys.iter().flat_map(|key| routes.normalized_keys(key)).collect::<Vec<_>>(),
            );
            let changed_prefixes =
                request.route.prefixes_changed_by(request.original.path_and_query.path());
            join_all(changed_prefixes.iter().map(|prefix| self.mark_mutable_stale(prefix))).await;
        }
        // Another route may lead to the same origin, and a `Location` may name any URL. The origin knows nothing of own files.
        keys.retain(|key| !self.has_own_file_at(key));
        let mut purge_count = 0;
        for key in &keys {
            purge_count += self.invalidate(key).await;
        }
        if let Some(members) = self.members() {
            join_all(keys.iter().map(|key| members.invalidate(key))).await;
        }
        // Remove the mirror's derived entries too, because a deploy reads an index and writes it back, so it must not get an old copy. Skip
        // `POST`, which on a mirror goes to an endpoint, not to the index itself.
        if request.preset().is_some() && request.method != Method::POST {
            for key in keys.iter().filter(|key| routes.may_have_forms(key)) {
                self.invalidate_derived(key).await;
            }
        }
        purge_count
    }
}
