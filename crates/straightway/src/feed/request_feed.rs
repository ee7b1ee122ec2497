//! The live feed of HTTP request events. It is a second [`Feed`], started when the first client subscribes to requests.
//!
//! The request feed has its own ring buffer, offsets and thread, so a flood of requests cannot displace or delay the object events in the
//! main feed.
use std::sync::Arc;

use straightway_codec::OptimizerMode;

use super::handle::{Feed, FeedError};
use super::limits::FeedLimits;
use super::request::{RequestEvent, RequestFilter};
use super::watchers::RequestWatcher;

/// Maximum number of HTTP request events buffered for slow subscribers.
const HISTORY_EVENTS: usize = 8192;
/// Maximum total size in bytes of the HTTP request events buffered for slow subscribers.
const HISTORY_BYTES: usize = 4 << 20;
/// Maximum backlog, in events, of a subscriber that watches HTTP requests.
const MAX_LAG: u64 = 4096;

impl Feed {
    /// Returns the companion feed for HTTP request events, and starts it on first use. Returns `Ok(None)` if the node is stopping.
    pub(crate) fn request_feed(&self) -> Result<Option<Arc<Self>>, FeedError> {
        let _start_guard = self.start_lock.lock();
        if self.is_stopping() {
            return Ok(None);
        }
        if let Some(feed) = self.requests.get() {
            return Ok(Some(feed.clone()));
        }
        let limits = *self.limits();
        let limits = FeedLimits {
            history_bytes: HISTORY_BYTES,
            history_events: HISTORY_EVENTS,
            max_lag: limits.max_lag.min(MAX_LAG),
            ..limits
        };
        let feed = Self::start(self.node().to_owned(), limits, OptimizerMode::Off)?;
        Ok(Some(self.requests.get_or_init(|| Arc::new(feed)).clone()))
    }

    /// Registers a client that watches HTTP requests, so that requests matching `filter` are published. Returns `None` if too many clients
    /// are watching.
    pub(crate) fn add_watcher(&self, filter: &RequestFilter) -> Option<RequestWatcher> {
        self.watchers.add(filter)
    }

    /// Whether any client watches requests. Costs one relaxed load.
    pub(crate) fn has_watchers(&self) -> bool {
        self.watchers.count() > 0
    }

    /// Publishes a finished HTTP request if it matches the filter of any watching client. Never waits for a client.
    pub(crate) fn publish_request(&self, request: RequestEvent) {
        let Some(feed) = self.requests.get() else { return };
        let request = request.redact_and_truncate();
        if self.watchers.any_accepts(&request) {
            feed.shared.publish_request(request.clone());
        }
        let request = request.without_client();
        if self.watchers.any_accepts(&request) {
            feed.shared.publish_request(request);
        }
    }
}
