//! Decides whether a body is too large to cache, and whether concurrent clients can still share its download.
use super::OriginFetch;
use crate::reason::Reason;
use crate::shared::sharing::CachedResponse;
use crate::store::stored_response::StoredResponse;

impl OriginFetch {
    /// Returns why a body of `len` bytes is too large to cache, or `None` if it fits. `may_store` is true if the caching rules allow
    /// storing the response. `is_left_to_owner` is true if another member stores it, so local free space does not matter.
    pub(super) fn oversize_reason(
        &self,
        len: Option<u64>,
        may_store: bool,
        is_left_to_owner: bool,
    ) -> Option<Reason> {
        let bodies = &self.bodies;
        let request = &self.request;
        let max_bytes = bodies.max_object_bytes(request, len);
        if len.map_or(max_bytes == 0, |len| len > max_bytes) {
            // Do not warn if the key's owner stores the body. That member may have a larger cache, and otherwise logs its own warning.
            if let Some(len) = len.filter(|_| may_store && !is_left_to_owner) {
                bodies.warn_too_large(request, len, max_bytes);
            }
            return Some(Reason::TooLarge);
        }
        if !may_store {
            return None;
        }
        // Count only the growth, because the new version frees the space of the old version.
        let stale = self.stale.as_ref().and_then(CachedResponse::entry);
        let extra_bytes = len.unwrap_or(0).saturating_sub(stale.map_or(0, StoredResponse::len));
        if !is_left_to_owner && !bodies.store.admits(request, extra_bytes, 0) {
            return Some(Reason::NoRoom);
        }
        for hint in self.bypass_hints() {
            bodies.hints.forget(request.key(), hint);
        }
        None
    }

    /// Whether concurrent clients may share the download of a body that is too large to cache. A shared download uses the cache as a
    /// buffer, so sharing is disabled if the operator has limited the object size.
    pub(super) fn may_share_oversized(&self) -> bool {
        self.cache.store.has_default_limit()
            && self.request.settings().max_object.is_none()
            && self.request.wants_whole()
    }
}
