//! Removes the stale response of a fetch once the origin's answer has made it useless.
use http::StatusCode;

use super::OriginFetch;
use crate::origin::verdict::ResponseVerdict;
use crate::shared::sharing::CachedResponse;

impl OriginFetch {
    /// Removes the stale response if the new response, stored under `object_key`, will not overwrite it. Otherwise lookups might find the
    /// stale response first.
    pub(super) async fn replace_stale(&mut self, object_key: &str) {
        let stale = self.stale.take();
        // Spare a response that was only being revalidated for a different `Accept-Encoding`, because it is still valid for its original
        // clients.
        let is_replaced = |stale: &&CachedResponse| stale.head.times().validated.is_some();
        if let Some(entry) = stale.as_ref().filter(is_replaced).and_then(CachedResponse::entry)
            && entry.object.meta().key != object_key
            && entry.object.meta().key != self.request.key()
        {
            Box::pin(self.cache.store.discard(entry)).await;
        }
    }

    /// Removes the stale response when the origin has sent a newer response that will not be stored. `status` is the new response's status,
    /// and `is_forbidden` is true if a caching rule forbids storing it. Kept (eviction-protected) content is removed only if `status` is an
    /// error or the client may have lost access.
    pub(super) async fn remove_stale(&mut self, status: StatusCode, is_forbidden: bool) {
        let is_comparable = self.plan.revalidates() || status != StatusCode::PARTIAL_CONTENT;
        let should_retain = |stale: &CachedResponse| {
            status.as_u16() < 400
                && self.cache.should_retain_stale(&self.request, stale, is_forbidden)
        };
        if self.verdict == ResponseVerdict::Superseded
            && is_comparable
            && (self.request.is_private() || !self.may_be_superseded())
            && let Some(stale) = self.stale.take_if(|stale| !should_retain(stale))
        {
            let revokes_access = self.request.is_private() && stale.head.status().is_success();
            self.cache.invalidate_stale(self.request.key(), revokes_access).await;
        }
    }
}
