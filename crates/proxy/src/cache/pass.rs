//! Forwards requests to the origin unmodified, without caching their responses.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::Extensions;
use straightway_caching::Forward;

use crate::cache::response::{CacheResult, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::origin::service::FirstHop;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::shared::collapse::hints::UrlHint;
use crate::upstream::no_body;

impl HttpCache {
    /// Whether `request` skips request collapsing because a recent response for its key was uncacheable (hit-for-pass).
    pub(crate) fn is_hit_for_pass(&self, request: &ProxyRequest) -> bool {
        let has_hint = |hint| self.hints.has(request.key(), hint);
        let [after_success, after_error] = UrlHint::for_bypass(request.head().has_credentials());
        has_hint(after_success) || has_hint(after_error) && !self.origins.has_other_owner(request)
    }

    /// Forwards a `GET` or `HEAD` directly to the origin, bypassing the cache and the other cluster members.
    pub(crate) fn bypass<'a>(
        self: &'a Arc<Self>,
        request: &'a Arc<ProxyRequest>,
        forward_reason: Forward,
        extensions: Extensions,
    ) -> BoxFuture<'a, Result<ProxyResponse, ProxyError>> {
        Box::pin(async move {
            if request.is_delegated
                || request.route.settings.cache && request.directives().only_if_cached
            {
                return Err(ProxyError::NotStored);
            }
            let mut outgoing =
                request.to_origin(request.method.clone(), request.forwarded_headers(), no_body());
            *outgoing.extensions_mut() = extensions;
            let response = self.origins.send(request, outgoing, FirstHop::Origin).await?;
            let result =
                CacheResult::bypass(forward_reason, Reason::for_bypass(request, forward_reason));
            Ok(ProxyResponse::pass_through(&self.bodies, request, response, result))
        })
    }
}
