//! Decides when an HTTP/1 connection is parked: it gives up hyper's state, with 16 KiB or more of buffers, until its next request.
//!
//! A connection is parked right after an answer, unless its requests follow each other closely. The sweep finds such a connection once
//! it pauses. So a few busy connections pay nothing, and a burst of new ones does not bind a buffer for each.
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// A connection with shorter pauses between its requests is busy.
pub(super) const PAUSE: Duration = Duration::from_millis(500);

/// The state that decides whether a connection may give up its buffers. Service, socket and sweep use it on the same thread.
#[derive(Debug, Default)]
pub(crate) struct ParkingState {
    is_busy: AtomicBool,
    /// Whether the last use of the socket was a read that found no bytes.
    is_starved: AtomicBool,
    /// The number of the latest request with a body.
    bodies: AtomicU64,
    /// The number of the latest request's body until that body has ended, otherwise 0.
    open_body: AtomicU64,
}

impl ParkingState {
    /// Notes whether the connection is busy, and returns whether it was.
    pub(super) fn set_busy(&self, is_busy: bool) -> bool {
        self.is_busy.swap(is_busy, Relaxed)
    }

    pub(crate) fn set_starved(&self, is_starved: bool) {
        self.is_starved.store(is_starved, Relaxed);
    }

    /// Notes a request without a body. hyper is done with all earlier ones.
    pub(super) fn no_body(&self) {
        self.open_body.store(0, Relaxed);
    }

    /// Notes a request with a body, and returns the number for [`Self::body_ended`].
    pub(super) fn body_began(&self) -> u64 {
        let number = self.bodies.fetch_add(1, Relaxed) + 1;
        self.open_body.store(number, Relaxed);
        number
    }

    /// Notes the end of a body. Its reader may get there only after the next request has begun.
    pub(super) fn body_ended(&self, number: u64) {
        if self.open_body.load(Relaxed) == number {
            self.no_body();
        }
    }

    /// Whether a connection that has sent its answer is to be parked. hyper must be waiting for a head: a new parser would take the rest of
    /// a body for a request.
    pub(super) fn is_due(&self) -> bool {
        !self.is_busy.load(Relaxed)
            && self.is_starved.load(Relaxed)
            && self.open_body.load(Relaxed) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_not_parked_inside_a_body() {
        let parking = ParkingState::default();
        parking.set_starved(true);
        let first = parking.body_began();
        let second = parking.body_began();
        parking.body_ended(first);
        assert!(!parking.is_due());
        parking.body_ended(second);
        assert!(parking.is_due());
        parking.set_busy(true);
        assert!(!parking.is_due());
    }
}
