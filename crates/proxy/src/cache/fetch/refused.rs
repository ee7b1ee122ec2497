//! Determines why a fetched response is not stored, and records the reason for the `explain` command.
use http::HeaderMap;
use straightway_caching::{Failure, NotStored, ResponseHead, Stored};

use super::{OriginFetch, OwnerRole};
use crate::origin::response::OriginResponse;
use crate::reason::Reason;
use crate::shared::collapse::in_flight::LeaderGuard;
use crate::upstream::OriginError;

/// What keeps a response out of the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreObstacle {
    /// A caching rule forbids storing the response.
    Rule(NotStored),
    /// The response does not replace the stored response. An example is a 304 for the client's own conditional request.
    Unrelated,
    /// The body exceeds the size limit, or the cache currently has no room for it.
    Length(Reason),
    /// The response to a range request can be stored neither as a slice nor as a whole body.
    Range,
    /// The member that owns the response stores it.
    Owner,
    /// The attempt to store the response has failed.
    Cache,
}

impl OriginFetch {
    /// Converts `obstacle`, which prevented caching `response`, into the `Reason` shown to users. Also records that reason for the
    /// `explain` command.
    pub(super) fn record_not_stored(
        &mut self,
        response: &OriginResponse,
        obstacle: StoreObstacle,
    ) -> Reason {
        let request = &*self.request;
        let head = &response.head;
        let reason = match obstacle {
            StoreObstacle::Rule(rule) => Reason::for_uncacheable(request, rule, &head.into()),
            StoreObstacle::Unrelated => Reason::for_status_or_method(request, head.status),
            StoreObstacle::Length(reason) => reason,
            StoreObstacle::Owner => Reason::OtherMember,
            StoreObstacle::Range if self.owner_role == OwnerRole::Relays => Reason::OtherMember,
            StoreObstacle::Range if self.cache.store.is_stalled() => Reason::CannotStore,
            StoreObstacle::Range => Reason::Range,
            StoreObstacle::Cache if self.guard.as_ref().is_none_or(LeaderGuard::is_purged) => {
                Reason::Superseded
            }
            StoreObstacle::Cache => Reason::CannotStore,
        };
        // Prefer the reason why the previous response was not stored, because that is why the range went to the origin unchanged.
        let earlier_reason = (reason == Reason::Range)
            .then(|| self.not_stored_reason.or_else(|| self.never_fresh_reason()));
        let reason = earlier_reason.flatten().unwrap_or(reason);
        self.not_stored_reason = Some(reason);
        self.bodies.refusals.record(
            request,
            reason,
            head.status,
            &head.headers,
            response.range_and_total_len().1,
        );
        reason
    }

    /// Returns the recorded reason if the previous response for this key went uncached because it was never fresh. Used to explain an
    /// uncached range response. The caching rules reject a range before they check its freshness, so they never report this reason for the
    /// range itself.
    fn never_fresh_reason(&self) -> Option<Reason> {
        let last_refusal = self
            .bodies
            .refusals
            .last(&self.request)
            .filter(|last_refusal| !last_refusal.is_outdated)?;
        matches!(last_refusal.reason, Reason::NoLifetime | Reason::NoCache | Reason::StaleOnArrival)
            .then_some(last_refusal.reason)
    }

    /// Records, for `explain`, the origin failure that caused a stale response to be served.
    pub(super) fn record_outage(&self, failure: Failure, error: Option<&OriginError>) {
        let refusals = &self.bodies.refusals;
        let request = &*self.request;
        if let Some(error) = error {
            refusals.record_failure(request, error);
        } else if let Failure::Status(status) = failure {
            refusals.record(request, Reason::OriginError, status, &HeaderMap::new(), None);
        }
    }

    /// Determines why a revalidated response may not be stored, and records the reason for `explain`. `head` holds the stored headers,
    /// updated from the 304.
    pub(super) fn record_not_updated(&self, head: &Stored) -> Reason {
        let response_head = ResponseHead { status: head.status(), headers: head.headers() };
        // If no caching rule forbids storing the response, the cause must be connection-based authentication.
        let rule = self.request.uncacheable_reason(head).unwrap_or(NotStored::Credentials);
        let reason = Reason::for_uncacheable(&self.request, rule, &response_head);
        self.bodies.refusals.record(
            &self.request,
            reason,
            response_head.status,
            response_head.headers,
            None,
        );
        reason
    }
}
