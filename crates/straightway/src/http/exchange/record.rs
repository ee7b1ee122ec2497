//! A request's access log record, which is started after the request headers and published after the last response byte.
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::StatusCode;
use http::request::Parts;
use straightway_proxy::{Reason, RouteId};

use super::Exchange;
use super::event::event_of;
use crate::access_log::RequestRecord;
use crate::served::{RouteOutcome, Served};

impl Exchange {
    /// Records the outcome of a proxied request, such as hit or miss. Call it once per request, when the response head is known.
    pub(crate) fn record_outcome(&self, route: RouteId, how: Served, reason: Option<Reason>) {
        let waited = how.waits_for_origin().then(|| self.elapsed());
        let outcome = RouteOutcome { route, how, reason };
        self.route.set(outcome, waited);
        self.counters().count_served(outcome);
    }

    /// Starts the request's access log record. Returns `None` if the access log is off and no client is watching the live request feed.
    pub(crate) fn begin_record(&self, request: &Parts) -> Option<Box<RequestRecord>> {
        if !self.node.access.is_on() && !self.node.feed.has_watchers() {
            return None;
        }
        let token = self.node.tokens.presented_name(&request.headers);
        Some(Box::new(RequestRecord { token, ..RequestRecord::new(request, self.is_stream) }))
    }

    /// Stores the request's access log record until the response has been sent.
    pub(crate) fn store_record(&self, mut record: Box<RequestRecord>, status: StatusCode) {
        record.status = status;
        if let Some(note) = &self.s3 {
            record.token = note.lock().token_name.take();
        }
        // Set the client's address only now. When the record was created, the forwarding headers of a trusted proxy had not been evaluated
        // yet.
        record.peer = self.client.address();
        *self.record.lock() = Some(record);
        self.has_record.store(true, Ordering::Relaxed);
    }

    /// Fills in and publishes the current request's access log record, if there is one. `complete` says whether the whole response was
    /// sent.
    pub(super) fn finish_record(&self, complete: bool) {
        if !self.has_record.load(Ordering::Relaxed) {
            return;
        }
        self.has_record.store(false, Ordering::Relaxed);
        let Some(mut record) = self.record.lock().take() else { return };
        record.bytes = self.sent.load(Ordering::Relaxed);
        record.took = self.elapsed();
        record.complete = complete;
        if let Some(RouteOutcome { route, how, reason }) = self.route.outcome() {
            record.route = self.node.proxy().map(|proxy| proxy.routes.load().name_of(route));
            record.served = Some(how);
            record.reason = reason;
            record.origin = self.route.origin_time();
        }
        self.publish_record(*record);
    }

    /// Publishes a finished request's record to the live request feed and the access log.
    fn publish_record(&self, record: RequestRecord) {
        if self.node.feed.has_watchers() {
            self.node.feed.publish_request(event_of(&record));
        }
        if self.node.access.is_on() {
            self.node.access.log(record);
        }
    }

    /// Returns the time since the current request's headers were received.
    fn elapsed(&self) -> Duration {
        let started_ns = self.started_ns.load(Ordering::Relaxed);
        Duration::from_nanos(self.node.now_ns().saturating_sub(started_ns))
    }
}
