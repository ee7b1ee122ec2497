//! The object that a response pins: sending its bytes, and giving it up when the cache needs the space.
//!
//! A body gives up a revoked object when it is polled, but the body of a client that has stopped reading is not polled. So the sweep
//! steps in. It cuts the response of a stored object, which has no other source. For the response of an origin, it asks the sender to
//! [take more](Exchange::is_asked_to_unpin) from the body, which then goes on from the origin.
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use straightway_cache::{CacheError, Object, ReadPath, SendOutcome};

use super::{Exchange, Phase};

/// A response stalled for this long is asked to release its pinned object if the cache is short of space. Equals the age at which the cache
/// revokes pins.
const OVERDUE_MS: u64 = 10_000;

impl Exchange {
    /// Sets the object that is being sent, so that the periodic timeout check notices when the cache wants its space back.
    pub(crate) fn set_object(&self, object: Option<Object>) {
        if let Some(former) = std::mem::replace(&mut *self.sending.lock(), object) {
            // Slices of it may still be queued.
            former.lend();
        }
    }

    /// Records that the body continues from another source. The cached object is unpinned once its queued bytes have been sent.
    pub(crate) fn leave_object(&self) {
        self.set_object(None);
        self.enter(Phase::Handling);
    }

    /// Writes `slices` to a writable socket. If the next bytes are not ready in memory, returns a future in which another thread reads,
    /// verifies and sends them.
    pub(crate) fn send(
        &self,
        socket: BorrowedFd<'_>,
        slices: &[IoSlice<'_>],
    ) -> io::Result<SendOutcome> {
        let way = self.way().unwrap_or(ReadPath::Pread);
        let sending = self.node.storage.send(self.sending.lock().as_ref(), socket, slices, way)?;
        if matches!(sending, SendOutcome::FromDisk(_)) {
            self.note_cold();
            self.resumed();
        }
        Ok(sending)
    }

    /// Copies the start of a memory-mapped `slice` out of the cache file and verifies its checksum.
    pub(crate) fn copy_mapped(
        &self,
        slice: &[u8],
    ) -> impl Future<Output = Result<Bytes, CacheError>> + Send + use<> {
        self.node.storage.copy_mapped(self.sending.lock().clone(), slice)
    }

    /// Whether the cache needs the space that this stalled response has pinned. The sender should then copy the queued bytes and poll the
    /// body, even though the client is not reading.
    pub(crate) fn is_asked_to_unpin(&self) -> bool {
        self.unpin.load(Ordering::Relaxed)
    }

    /// Records that the sender has done what [`Self::is_asked_to_unpin`] asks for.
    pub(crate) fn unpinned(&self) {
        self.unpin.store(false, Ordering::Relaxed);
        if self.phase() == Phase::Flushing {
            // The body has ended, so it cannot leave its object.
            self.set_object(None);
        }
    }

    /// Whether the response must be aborted, because the cache is reclaiming the object's space and there is no origin to continue from.
    pub(super) fn is_revoked(&self) -> bool {
        self.sending.lock().as_ref().is_some_and(Object::is_revoked) && self.route.how().is_none()
    }

    /// Asks a stalled proxied response to release its pinned object if cache writes are waiting for space. Returns `true` if it asked.
    pub(super) fn ask_to_unpin(&self, now_ms: u64) -> bool {
        let stalled_ms = self.stalled_ms.load(Ordering::Relaxed);
        let is_due = stalled_ms != 0
            && self.route.how().is_some()
            && (self.sending.lock().as_ref().is_some_and(Object::is_revoked)
                // The objects of slices are known only to the body.
                || now_ms.saturating_sub(stalled_ms) > OVERDUE_MS
                    && self.node.storage.is_short_of_space());
        if is_due {
            self.unpin.store(true, Ordering::Relaxed);
        }
        is_due
    }
}
