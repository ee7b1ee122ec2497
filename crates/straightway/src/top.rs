//! The URLs with the most requests, bytes and misses in the last minute.
//!
//! Each network thread has a [sampler] that picks requests, and a [sketch] that counts them. A report sums the counts of all threads.
mod sampler;
mod sketch;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use straightway_proxy::RouteId;

use self::sampler::Sampler;
pub(crate) use self::sketch::{RETAINED_PER_METRIC, UrlCounts};
use self::sketch::{Sketch, WINDOW_BUCKETS};

/// The length of one time bucket in the sliding window of the hottest-URL statistics.
const BUCKET_MS: u64 = 5000;
/// The length of the sliding window over which the hottest URLs are counted, in seconds.
pub(crate) const WINDOW_S: u64 = BUCKET_MS * WINDOW_BUCKETS as u64 / 1000;
/// The interval at which the sampling probability is adjusted to the request rate.
const SAMPLING_PERIOD_MS: u64 = 1000;
/// Maximum stored length of a URL's host and target together. Longer URLs are truncated.
const MAX_URL_BYTES: usize = 320;
/// A body up to this size is counted in full when the response starts. A larger body is counted as it is sent, because the transfer may
/// outlast the statistics window or be aborted.
const SHORT_BODY_BYTES: u64 = 1 << 20;

/// The hottest URLs of one network thread, in at most 0.4 MiB. Only that thread writes them.
#[derive(Debug, Default)]
pub(crate) struct HottestUrls {
    sampler: Sampler,
    /// The counts for each URL. The network thread skips this lock for unsampled requests, and readers hold it only to copy the counts.
    sketch: Mutex<Sketch<Arc<RequestedUrl>>>,
    /// When the current sampling period began, on the network thread's clock.
    period_start_ms: AtomicU64,
}

/// A URL that a client has asked for, cut to at most [`MAX_URL_BYTES`].
#[derive(Debug)]
pub(crate) struct RequestedUrl {
    /// The route that matched the request, or `None` for an uploaded object.
    pub(crate) route: Option<RouteId>,
    pub(crate) is_https: bool,
    /// Whether the URL was truncated to [`MAX_URL_BYTES`].
    pub(crate) is_truncated: bool,
    /// The host and the request target, concatenated. The target starts at `host_len`.
    text: String,
    host_len: usize,
}

/// A request that was sampled for the hottest-URL statistics.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SampledRequest {
    weight: u64,
    len: Option<u64>,
    is_miss: bool,
}

/// Tracks the progress of a sampled request's large body, so that its bytes are counted as they are sent.
#[derive(Debug)]
pub(crate) struct SampledTransfer {
    hash: u64,
    url: Arc<RequestedUrl>,
    weight: u64,
    /// The length of the body in bytes, or `u64::MAX` if it is not known.
    len: u64,
    counted_bytes: u64,
}

impl HottestUrls {
    /// Decides whether to sample a request, and returns `None` to skip it. `len` is the response body's length, if known.
    #[inline]
    pub(crate) fn sample(&self, len: Option<u64>, is_miss: bool) -> Option<SampledRequest> {
        let weight = self.sampler.sample_weight(len, is_miss)?;
        Some(SampledRequest { weight, len, is_miss })
    }

    /// Counts a sampled request for the URL with this `hash`. For a large body, returns a tracker that the caller must pass to
    /// [`Self::count_progress`] as bytes are sent.
    pub(crate) fn count(
        &self,
        SampledRequest { weight, len, is_miss }: SampledRequest,
        hash: u64,
        make_url: impl FnOnce() -> RequestedUrl,
    ) -> Option<SampledTransfer> {
        let len = len.unwrap_or(u64::MAX);
        let is_short = len <= SHORT_BODY_BYTES;
        let counts = UrlCounts {
            requests: weight,
            bytes: if is_short { len * weight } else { 0 },
            misses: if is_miss { weight } else { 0 },
        };
        let mut sketch = self.sketch.lock();
        sketch.add(hash, counts, || Arc::new(make_url()));
        if is_short {
            return None;
        }
        Some(SampledTransfer {
            hash,
            url: sketch.item(hash)?.clone(),
            weight,
            len,
            counted_bytes: 0,
        })
    }

    /// Counts the bytes sent since the last call. The total `sent_bytes` includes the response head, so it is capped at the body's length.
    pub(crate) fn count_progress(&self, transfer: &mut SampledTransfer, sent_bytes: u64) {
        let new_bytes = sent_bytes.min(transfer.len).saturating_sub(transfer.counted_bytes);
        if new_bytes > 0 {
            transfer.counted_bytes += new_bytes;
            let counts = UrlCounts { bytes: new_bytes * transfer.weight, ..UrlCounts::default() };
            self.sketch.lock().add(transfer.hash, counts, || transfer.url.clone());
        }
    }

    /// Advances the sliding window and adjusts the sampling probability. The network thread calls this at each periodic timeout check.
    pub(crate) fn tick(&self, now_ms: u64) {
        let period_start_ms = self.period_start_ms.load(Ordering::Relaxed);
        if now_ms < period_start_ms + SAMPLING_PERIOD_MS {
            return;
        }
        self.period_start_ms.store(now_ms, Ordering::Relaxed);
        self.sampler.end_period(now_ms - period_start_ms);
        for _ in (period_start_ms / BUCKET_MS..now_ms / BUCKET_MS).take(WINDOW_BUCKETS) {
            self.sketch.lock().advance();
        }
    }

    /// Returns the tracked URLs, with their counts over the last minute.
    pub(crate) fn urls(&self) -> Vec<(Arc<RequestedUrl>, UrlCounts)> {
        self.sketch.lock().totals().map(|(url, counts)| (url.clone(), counts)).collect()
    }
}

impl RequestedUrl {
    /// Creates the entry for a URL, truncated to [`MAX_URL_BYTES`].
    pub(crate) fn new(route: Option<RouteId>, is_https: bool, host: &str, target: &str) -> Self {
        let is_truncated = host.len() + target.len() > MAX_URL_BYTES;
        let mut host = host;
        let mut target = target;
        if is_truncated {
            host = &host[..host.floor_char_boundary(MAX_URL_BYTES / 2)];
            target = &target[..target.floor_char_boundary(MAX_URL_BYTES - host.len())];
        }
        let mut text = String::with_capacity(host.len() + target.len());
        text.push_str(host);
        text.push_str(target);
        Self { route, is_https, is_truncated, text, host_len: host.len() }
    }

    /// Returns the host and the target. The target is not redacted, and may contain secrets.
    pub(crate) fn host_and_target(&self) -> (&str, &str) {
        self.text.split_at(self.host_len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(top: &HottestUrls, len: u64) -> Option<SampledTransfer> {
        let sample = top.sample(Some(len), false).expect("a quiet thread");
        top.count(sample, 1, || RequestedUrl::new(None, false, "", "/a"))
    }

    fn counts(top: &HottestUrls) -> Vec<(u64, u64)> {
        top.urls().into_iter().map(|(_, counts)| (counts.requests, counts.bytes)).collect()
    }

    #[test]
    fn a_request_is_shown_for_a_minute() {
        let top = HottestUrls::default();
        assert!(count(&top, 10).is_none());
        (1..60_000).step_by(250).for_each(|now_ms| top.tick(now_ms));
        assert_eq!(counts(&top), [(1, 10)]);
        top.tick(61_000);
        assert_eq!(counts(&top), []);
    }

    #[test]
    fn a_download_that_outlasts_the_window_shows_with_the_bytes_that_were_sent_in_it() {
        let top = HottestUrls::default();
        let mut transfer = count(&top, 1 << 30).expect("a long body");
        top.count_progress(&mut transfer, 1000);
        assert_eq!(counts(&top), [(1, 1000)]);
        top.tick(3_600_000);
        top.count_progress(&mut transfer, (1 << 30) + 200);
        assert_eq!(counts(&top), [(0, (1 << 30) - 1000)]);
    }

    #[test]
    fn a_long_url_is_cut_between_characters() {
        let url =
            RequestedUrl::new(None, false, &"h".repeat(1000), &format!("/{}", "ä".repeat(1000)));
        let (host, target) = url.host_and_target();
        assert!(
            url.is_truncated && host.len() + target.len() <= MAX_URL_BYTES && target.ends_with('ä')
        );
    }
}
