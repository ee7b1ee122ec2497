//! Counts the requests of a connection among the [hottest URLs](crate::top).
use std::sync::atomic::Ordering;

use straightway_proxy::RouteId;

use super::Exchange;
use crate::top::{RequestedUrl, SampledRequest};

impl Exchange {
    /// Decides whether the current request is counted. `len` is that of its answer's body, if it is known.
    #[inline]
    pub(crate) fn sample(&self, len: Option<u64>, is_miss: bool) -> Option<SampledRequest> {
        self.counters().top.sample(len, is_miss)
    }

    /// Counts the current request. `hash` is the [`url_hash`](straightway_proxy::url_hash) of the host and the target that `url`
    /// returns. Those are needed only for a URL that is new in the sketch.
    #[inline(never)]
    pub(crate) fn count_url<'a>(
        &self,
        sample: SampledRequest,
        route: Option<RouteId>,
        hash: u64,
        url: impl FnOnce() -> (&'a str, &'a str),
    ) {
        // A reload may give a URL to another route.
        let hash = if let Some(route) = route { !hash ^ u64::from(route.0) } else { hash };
        let url = || {
            let (host, target) = url();
            RequestedUrl::new(route, self.is_https(), host, target)
        };
        if let Some(transfer) = self.counters().top.count(sample, hash, url) {
            *self.transfer.lock() = Some(transfer);
            self.has_transfer.store(true, Ordering::Relaxed);
        }
    }

    /// Counts how far a long body has come. `is_over`: no more of it will be sent.
    #[inline]
    pub(super) fn count_progress(&self, is_over: bool) {
        if self.has_transfer.load(Ordering::Relaxed) {
            self.count_transfer(is_over);
        }
    }

    fn count_transfer(&self, is_over: bool) {
        let mut transfer = self.transfer.lock();
        if let Some(transfer) = transfer.as_mut() {
            self.counters().top.count_progress(transfer, self.sent.load(Ordering::Relaxed));
        }
        if is_over {
            *transfer = None;
            self.has_transfer.store(false, Ordering::Relaxed);
        }
    }
}
