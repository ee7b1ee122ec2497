//! Admission control: decides whether a large body may be cached.
//!
//! The eviction policy protects hot objects from a scan of small objects, because each scanned object replaces the previous one. A very
//! large body defeats that, because it needs all its space at the same time. So it is admitted only if it fits into the free space, or
//! leaves ample room for recently hit objects.
//!
//! Space reserved for kept (eviction-protected) content does not count as available. A kept body is always admitted.
use std::time::{Duration, Instant};

use crate::request::ProxyRequest;
use crate::store::responses::ResponseStore;

/// Objects hit within this period count as the working set, which a large body must not displace.
const WORKING_SET_WINDOW: Duration = Duration::from_hours(1);
/// A large body is cached only if it leaves room for `HEADROOM_FACTOR * recently hit bytes`. The margin is needed because hits
/// underestimate the working set: new objects must stay cached for a while before their first hit.
const HEADROOM_FACTOR: u64 = 4;
/// Limits the temporary cache space for an unsliced body that is too large to cache. Its first `capacity / JOINABLE_DIVISOR` bytes are
/// written anyway, so that later clients can still join the download.
const JOINABLE_DIVISOR: u64 = 64;

impl ResponseStore {
    /// Whether a body of `len` bytes is so large that it must pass admission control ([`Self::admits`]) to be cached. Always false for
    /// `warm` requests, for kept (eviction-protected) keys, and if the operator has set a size limit.
    pub(crate) fn needs_admission(&self, request: &ProxyRequest, len: u64) -> bool {
        let Some(kept_bytes) = self.cache.kept_bytes_if_unkept(request.key()) else { return false };
        len > self.max_object().max(self.capacity() / 4).saturating_sub(kept_bytes / 4)
            && self.has_default_limit()
            && request.route.settings.max_object.is_none()
            && !request.is_warming()
    }

    /// Decides whether `len` more bytes of a large body may be cached. `stored_bytes` is the number of its bytes already in the cache.
    /// Rejections are recorded, so that a body that is requested repeatedly is more likely to be admitted.
    pub(crate) fn admits(&self, request: &ProxyRequest, len: u64, stored_bytes: u64) -> bool {
        if !self.needs_admission(request, len)
            || self.cache.used_bytes() + len <= self.max_storable_bytes()
        {
            return true;
        }
        let mut refusal_times = self.refusal_times.get(request.key()).unwrap_or_default().0;
        // Count only hits since this body's oldest recorded rejection. Responses without a hit in that time are less popular than this
        // body.
        let window = refusal_times[0]
            .map_or(WORKING_SET_WINDOW, |refused_at| refused_at.elapsed().min(WORKING_SET_WINDOW));
        // Subtract the body's own slices, which count as hits only because the reader has just opened them.
        let hot_bytes = self.cache.bytes_hit_within(window).saturating_sub(stored_bytes);
        // Subtract the space of kept (eviction-protected) content. Eviction still needs the same spare room to work in as in an empty
        // cache.
        let available_bytes = match self.cache.kept_bytes_if_unkept(request.key()) {
            None | Some(0) => self.capacity(),
            Some(kept_bytes) => self.max_storable_bytes().saturating_sub(kept_bytes),
        };
        if stored_bytes + len + HEADROOM_FACTOR * hot_bytes <= available_bytes {
            return true;
        }
        // Record only rejections of whole-body requests, because a single download may send thousands of range requests.
        if request.wants_whole() {
            refusal_times[0] = Some(Instant::now());
            refusal_times.rotate_left(1);
            self.refusal_times.insert(request.key(), refusal_times);
        }
        false
    }

    /// Returns how many leading bytes of an oversized body are written to the cache anyway, so that more clients can join its download.
    pub(crate) fn joinable_bytes(&self) -> u64 {
        self.capacity() / JOINABLE_DIVISOR
    }
}
