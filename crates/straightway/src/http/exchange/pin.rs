//! Sends the cached object that a response has pinned, and unpins it when the cache needs the space.
//!
//! The cache can revoke a pin to reclaim the space. A body notices this when it is polled, but it is not polled while the client is not
//! reading, so the periodic timeout check covers that case. The check aborts the response for an uploaded object, which has no other
//! source. For a proxied response, it asks the sender to [poll the body](Exchange::is_asked_to_unpin), which then continues from the
//! origin.
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use straightway_cache::{CacheError, Object, ReadPath, SendOutcome};

use super::{Exchange, ExchangePhase};

/// If the cache is short of space, a response that has been stalled for this long is asked to unpin its object. The cache uses the same
/// time limit to revoke the pins of slow readers.
const UNPIN_AFTER_STALL_MS: u64 = 10_000;

impl Exchange {
    /// Records which cached object is being sent. The periodic timeout check uses this to notice when the cache needs to reclaim the
    /// object's disk space.
    pub(crate) fn set_object(&self, object: Option<Object>) {
        if let Some(previous_object) = std::mem::replace(&mut *self.pinned_object.lock(), object) {
            // Memory-mapped bytes of the previous object may still be queued for sending. Register the object, so that the cache can still
            // find it to verify those bytes.
            previous_object.register_as_owner();
        }
    }

    /// Records that the body continues from another source. The cached object is unpinned once its queued bytes have been sent.
    pub(crate) fn detach_object(&self) {
        self.set_object(None);
        self.set_phase(ExchangePhase::Handling);
    }

    /// Writes `slices` to a writable socket. If the next bytes are not ready in memory, returns a future in which another thread reads,
    /// verifies and sends them.
    pub(crate) fn send(
        &self,
        socket: BorrowedFd<'_>,
        slices: &[IoSlice<'_>],
    ) -> io::Result<SendOutcome> {
        let read_path = self.read_path().unwrap_or(ReadPath::Pread);
        let outcome = self.node.storage.send(
            self.pinned_object.lock().as_ref(),
            socket,
            slices,
            read_path,
        )?;
        if matches!(outcome, SendOutcome::FromDisk(_)) {
            self.mark_cold();
            self.reset_send_timeout();
        }
        Ok(outcome)
    }

    /// Copies a memory-mapped `slice` out of the cache file and verifies its checksum. May return only a prefix of the slice.
    pub(crate) fn copy_mapped(
        &self,
        slice: &[u8],
    ) -> impl Future<Output = Result<Bytes, CacheError>> + Send + use<> {
        self.node.storage.copy_mapped(self.pinned_object.lock().clone(), slice)
    }

    /// Whether this stalled response should unpin its cached object, because the cache needs the space. If so, the caller must copy the
    /// queued bytes out of the cache and poll the body, which lets the body release the object.
    pub(crate) fn is_asked_to_unpin(&self) -> bool {
        self.should_unpin.load(Ordering::Relaxed)
    }

    /// Clears the request to unpin the cached object, after the caller has copied the queued bytes out of the cache.
    pub(crate) fn clear_unpin_request(&self) {
        self.should_unpin.store(false, Ordering::Relaxed);
        if self.phase() == ExchangePhase::Flushing {
            // The body has already ended and will not be polled again, so release the object here.
            self.set_object(None);
        }
    }

    /// Whether the response must be aborted, because the cache is reclaiming the object's space and there is no origin to continue from.
    pub(super) fn is_revoked(&self) -> bool {
        self.pinned_object.lock().as_ref().is_some_and(Object::is_revoked)
            && self.route_outcome.served().is_none()
    }

    /// Asks a stalled proxied response to release its pinned object if cache writes are waiting for space. Returns `true` if it asked.
    pub(super) fn ask_to_unpin(&self, now_ms: u64) -> bool {
        let stalled_since_ms = self.stalled_since_ms.load(Ordering::Relaxed);
        let should_unpin = stalled_since_ms != 0
            && self.route_outcome.served().is_some()
            && (self.pinned_object.lock().as_ref().is_some_and(Object::is_revoked)
                // A large response is stored as several objects that only the body knows, so their pins cannot be checked here. Go by the
                // stall time instead.
                || now_ms.saturating_sub(stalled_since_ms) > UNPIN_AFTER_STALL_MS
                    && self.node.storage.is_short_of_space());
        if should_unpin {
            self.should_unpin.store(true, Ordering::Relaxed);
        }
        should_unpin
    }
}
