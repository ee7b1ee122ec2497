//! Notices that an HTTP/1 client has left while its request waits for a silent origin, as in a long poll or a stream.
//!
//! EOF on the socket does not prove that the client has left, because a client may half-close the connection and keep reading.
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// After this many milliseconds without sending anything, the node checks whether the client has disconnected.
const SILENCE_MS: u64 = 1500;

/// Measures the time since any bytes were sent to a client whose request is waiting for an origin. After a long silence, the node checks
/// whether the client has disconnected. Used only on the connection's thread.
#[derive(Debug, Default)]
pub(crate) struct SilenceTimer {
    /// Identifies the watched request by its start time.
    request_start: AtomicU64,
    /// The number of response bytes that had been sent at the last periodic check.
    sent_bytes: AtomicU64,
    /// When a periodic check last saw `sent_bytes` change, in milliseconds, or 0 before the first check.
    silent_since_ms: AtomicU64,
    is_check_due: AtomicBool,
    is_probed: AtomicBool,
}

impl SilenceTimer {
    /// Starts watching a request, which is identified by its start time `request_start`.
    pub(super) fn watch(&self, request_start: u64) {
        self.request_start.store(request_start, Relaxed);
        self.silent_since_ms.store(0, Relaxed);
        self.is_probed.store(false, Relaxed);
    }

    /// Whether nothing has been sent for the watched request for [`SILENCE_MS`]. If so, also schedules a check for a client disconnect.
    /// `sent_bytes` is the number of bytes sent so far. Returns `false` if `request_start` is not the watched request.
    pub(super) fn is_silent(&self, request_start: u64, sent_bytes: u64, now_ms: u64) -> bool {
        if self.request_start.load(Relaxed) != request_start {
            return false;
        }
        if self.sent_bytes.swap(sent_bytes, Relaxed) != sent_bytes
            || self.silent_since_ms.load(Relaxed) == 0
        {
            self.silent_since_ms.store(now_ms, Relaxed);
        }
        let is_silent = now_ms.saturating_sub(self.silent_since_ms.load(Relaxed)) >= SILENCE_MS;
        self.is_check_due.store(is_silent, Relaxed);
        is_silent
    }

    /// Returns whether it is time to check the socket for a disconnect, and clears that flag.
    pub(crate) fn take_due(&self) -> bool {
        self.is_check_due.load(Relaxed) && self.is_check_due.swap(false, Relaxed)
    }

    /// Whether the client should be sent a probe, to see if it still reads. Returns `true` only once for each request.
    pub(crate) fn take_probe(&self) -> bool {
        !self.is_probed.swap(true, Relaxed)
    }
}
