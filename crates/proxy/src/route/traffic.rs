//! [`RouteTraffic`]: what all downloads of a route receive together. They share a link, so the speed of one says little by itself.
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

#[derive(Debug, Default)]
pub(crate) struct RouteTraffic {
    received_bytes: AtomicU64,
    remaining_bytes: AtomicU64,
    responses: AtomicUsize,
}

/// The state of a [`RouteTraffic`] at one time.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct TrafficTotals {
    /// The bytes of all bodies that origins have sent.
    pub(crate) received_bytes: u64,
    /// The bytes that the running downloads in slices still need.
    pub(crate) remaining_bytes: u64,
    /// The number of responses whose bodies are being read.
    pub(crate) responses: usize,
}

/// Counts a response while it exists.
#[derive(Debug)]
pub(crate) struct RunningResponse(Arc<RouteTraffic>);

impl RouteTraffic {
    pub(crate) fn totals(&self) -> TrafficTotals {
        TrafficTotals {
            received_bytes: self.received_bytes.load(Relaxed),
            remaining_bytes: self.remaining_bytes.load(Relaxed),
            responses: self.responses.load(Relaxed),
        }
    }

    /// Notes that a download which has needed `old_bytes` now needs `new_bytes`.
    pub(crate) fn update_remaining(&self, old_bytes: u64, new_bytes: u64) {
        self.remaining_bytes.fetch_add(new_bytes.wrapping_sub(old_bytes), Relaxed);
    }
}

impl RunningResponse {
    pub(crate) fn new(traffic: &Arc<RouteTraffic>) -> Self {
        traffic.responses.fetch_add(1, Relaxed);
        Self(traffic.clone())
    }

    pub(crate) fn count_received(&self, bytes: usize) {
        self.0.received_bytes.fetch_add(bytes as u64, Relaxed);
    }
}

impl Drop for RunningResponse {
    fn drop(&mut self) {
        self.0.responses.fetch_sub(1, Relaxed);
    }
}
