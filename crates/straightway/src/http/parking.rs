//! Decides when to park an idle HTTP/1 connection. Parking frees hyper's state, with 16 KiB or more of buffers, until the next request.
//!
//! A connection is normally parked right after a response, so that a burst of new connections does not tie up a buffer each. A busy
//! connection, whose requests follow each other closely, keeps its buffers and avoids the cost of parking. The periodic timeout check has
//! it parked once it pauses.
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// A connection counts as busy, and keeps its buffers, if the gaps between its requests are shorter than this.
pub(super) const MAX_BUSY_GAP: Duration = Duration::from_millis(500);

/// Tracks whether an idle connection can be parked, which frees its buffers. The request handler, the socket and the timeout check all use
/// this on the same thread.
#[derive(Debug, Default)]
pub(crate) struct ParkingState {
    is_busy: AtomicBool,
    /// Whether the last socket operation was a read that would block.
    is_read_blocked: AtomicBool,
    /// Counts the requests with a body. The count serves as the latest body's sequence number.
    body_count: AtomicU64,
    /// The sequence number of the request body that is still being read, or 0 if there is none.
    open_body_number: AtomicU64,
}

impl ParkingState {
    /// Records whether the connection is busy, and returns whether it was.
    pub(super) fn set_busy(&self, is_busy: bool) -> bool {
        self.is_busy.swap(is_busy, Relaxed)
    }

    pub(crate) fn set_read_blocked(&self, is_read_blocked: bool) {
        self.is_read_blocked.store(is_read_blocked, Relaxed);
    }

    /// Records a request without a body, which implies that hyper has finished reading all earlier bodies.
    pub(super) fn on_bodyless_request(&self) {
        self.open_body_number.store(0, Relaxed);
    }

    /// Records the start of a request body. Returns its sequence number, which the caller passes to [`Self::on_body_end`].
    pub(super) fn on_body_start(&self) -> u64 {
        let body_number = self.body_count.fetch_add(1, Relaxed) + 1;
        self.open_body_number.store(body_number, Relaxed);
        body_number
    }

    /// Records that the body with this sequence number has ended. Has no effect if the next request has already begun.
    pub(super) fn on_body_end(&self, body_number: u64) {
        if self.open_body_number.load(Relaxed) == body_number {
            self.on_bodyless_request();
        }
    }

    /// Whether the connection may free its parser and buffers after a response. hyper must be waiting for the next request head, because a
    /// new parser would mistake the rest of a body for a request.
    pub(super) fn may_park(&self) -> bool {
        !self.is_busy.load(Relaxed)
            && self.is_read_blocked.load(Relaxed)
            && self.open_body_number.load(Relaxed) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_not_parked_inside_a_body() {
        let parking = ParkingState::default();
        parking.set_read_blocked(true);
        let first = parking.on_body_start();
        let second = parking.on_body_start();
        parking.on_body_end(first);
        assert!(!parking.may_park());
        parking.on_body_end(second);
        assert!(parking.may_park());
        parking.set_busy(true);
        assert!(!parking.may_park());
    }
}
