//! Samples a connection's requests for the statistics on the [hottest URLs](crate::top).
use std::sync::atomic::Ordering;

use straightway_proxy::RouteId;

use super::Exchange;
use crate::top::{RequestedUrl, SampledRequest};

impl Exchange {
    /// Decides whether to sample the current request for the hottest-URL statistics. `len` is the response body's length, if known.
    #[inline]
    pub(crate) fn sample(&self, len: Option<u64>, is_miss: bool) -> Option<SampledRequest> {
        self.counters().top_urls.sample(len, is_miss)
    }

    /// Adds a sampled request to the hottest-URL statistics. `hash` must be the [`url_hash`](straightway_proxy::url_hash) of the request's
    /// host and target. `url` returns that `(host, target)` pair, and is called only if the URL is not tracked yet.
    #[inline(never)]
    pub(crate) fn count_url<'a>(
        &self,
        sample: SampledRequest,
        route: Option<RouteId>,
        hash: u64,
        url: impl FnOnce() -> (&'a str, &'a str),
    ) {
        // Mix the route into the hash, so that a URL gets a new entry if a configuration reload moves it to another route.
        let hash = if let Some(route) = route { !hash ^ u64::from(route.0) } else { hash };
        let url = || {
            let (host, target) = url();
            RequestedUrl::new(route, self.is_https(), host, target)
        };
        if let Some(transfer) = self.counters().top_urls.count(sample, hash, url) {
            *self.transfer.lock() = Some(transfer);
            self.has_transfer.store(true, Ordering::Relaxed);
        }
    }

    /// Adds the newly sent bytes of a large sampled body to the hottest-URL statistics. `is_finished` is true if the transfer has ended.
    #[inline]
    pub(super) fn count_progress(&self, is_finished: bool) {
        if self.has_transfer.load(Ordering::Relaxed) {
            self.count_transfer(is_finished);
        }
    }

    fn count_transfer(&self, is_finished: bool) {
        let mut transfer = self.transfer.lock();
        if let Some(transfer) = transfer.as_mut() {
            self.counters()
                .top_urls
                .count_progress(transfer, self.sent_bytes.load(Ordering::Relaxed));
        }
        if is_finished {
            *transfer = None;
            self.has_transfer.store(false, Ordering::Relaxed);
        }
    }
}
