//! A request's access log record, which is started after the request headers and published after the last response byte.
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::StatusCode;
use http::request::Parts;
use straightway_proxy::{Reason, RouteId};

use super::Exchange;
use super::event::event_of;
use crate::access_log::RequestRecord;
use crate::served::{ProxyCacheOutcome, RouteOutcome};

impl Exchange {
    /// Records the outcome of a proxied request, such as hit or miss. Call it once per request, when the response head is known.
    pub(crate) fn record_outcome(
        &self,
        route: RouteId,
        result: ProxyCacheOutcome,
        reason: Option<Reason>,
    ) {
        let origin_time = result.waits_for_origin().then(|| self.elapsed());
        let outcome = RouteOutcome { route, served: result, reason };
        self.route_outcome.set(outcome, origin_time);
        self.counters().count_served(outcome);
    }

    /// Starts the request's access log record. Returns `None` if the access log is off and no client is watching the live request feed.
    pub(crate) fn begin_record(&self, request: &Parts) -> Option<Box<RequestRecord>> {
        if !self.node.access_logger.is_enabled() && !self.node.feed.has_watchers() {
            return None;
        }
        let token = self.node.tokens.presented_name(&request.headers);
        Some(Box::new(RequestRecord {
            token_name: token,
            ..RequestRecord::new(request, self.is_stream)
        }))
    }

    /// Stores the request's access log record until the response has been sent.
    pub(crate) fn store_record(&self, mut record: Box<RequestRecord>, status: StatusCode) {
        record.status = status;
        if let Some(s3_state) = &self.s3 {
            record.token_name = s3_state.lock().token_name.take();
        }
        // Set the client's address only now. When the record was created, the forwarding headers of a trusted proxy had not been evaluated
        // yet.
        record.peer = self.client.address();
        *self.record.lock() = Some(record);
        self.has_record.store(true, Ordering::Relaxed);
    }

    /// Fills in and publishes the current request's access log record, if there is one. `is_complete` says whether the whole response was
    /// sent.
    pub(super) fn finish_record(&self, is_complete: bool) {
        if !self.has_record.load(Ordering::Relaxed) {
            return;
        }
        self.has_record.store(false, Ordering::Relaxed);
        let Some(mut record) = self.record.lock().take() else { return };
        record.bytes = self.sent_bytes.load(Ordering::Relaxed);
        record.duration = self.elapsed();
        record.is_complete = is_complete;
        if let Some(RouteOutcome { route, served: result, reason }) = self.route_outcome.outcome() {
            record.route = self.node.proxy().map(|proxy| proxy.routes.load().name_of(route));
            record.cache_result = Some(result);
            record.reason = reason;
            record.origin_wait = self.route_outcome.origin_time();
        }
        self.publish_record(*record);
    }

    /// Publishes a finished request's record to the live request feed and the access log.
    fn publish_record(&self, record: RequestRecord) {
        if self.node.feed.has_watchers() {
            self.node.feed.publish_request(event_of(&record));
        }
        if self.node.access_logger.is_enabled() {
            self.node.access_logger.log(record);
        }
    }

    /// Returns the time since the current request's headers were received.
    fn elapsed(&self) -> Duration {
        let started_ns = self.started_ns.load(Ordering::Relaxed);
        Duration::from_nanos(self.node.now_ns().saturating_sub(started_ns))
    }
}
