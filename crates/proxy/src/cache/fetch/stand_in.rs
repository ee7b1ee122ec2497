//! Stand-ins for the origin's response: the fetch's own stale response, that of another member, or the response of a backup origin.
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::StatusCode;
use straightway_caching::Failure;

use super::step::FetchStep;
use super::{OriginFetch, to_proxy_error};
use crate::cache::plan::FetchPlan;
use crate::cache::response::{CacheResult, ProxyResponse};
use crate::error::ProxyError;
use crate::origin::hidden_failures::HIDDEN_FAILURE_HEADER;
use crate::origin::source::{ResponseSource, SecondHand};
use crate::origin::verdict::ResponseVerdict;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::shared::collapse::in_flight::FetchState;
use crate::store::responses::now;
use crate::upstream::{FromBackup, OriginError};

impl OriginFetch {
    /// Handles a request that got no response: serves the stale response, repeats the request unchanged, or fails.
    pub(super) fn handle_origin_error(
        &mut self,
        error: OriginError,
    ) -> Result<FetchStep, ProxyError> {
        let error = Arc::new(error);
        if let Some(step) = self.serve_stale(Some(&error)) {
            tracing::debug!(key = self.request.key(), %error, "a stale response is served");
            return Ok(step);
        }
        if matches!(*error, OriginError::Broken(_))
            && let Some(hint) = self.plan.hint_for_error(&self.request, StatusCode::BAD_GATEWAY)
        {
            self.pending_hint = Some(hint);
            return Ok(FetchStep::Retry(FetchPlan::AS_SENT));
        }
        self.bodies.refusals.record_failure(&self.request, &error);
        self.publish(FetchState::Failed(Failure::Unreachable, Some(error.clone())));
        Err(to_proxy_error(error, self.stale.is_some()))
    }

    /// Serves the stale response if the origin has failed and serving stale content is allowed. Returns `None` otherwise.
    pub(super) fn serve_stale(&mut self, error: Option<&Arc<OriginError>>) -> Option<FetchStep> {
        let ResponseVerdict::Outage(failure) = self.verdict else { return None };
        let stale = self.stale.as_ref()?;
        let request = &self.request;
        let grant = self.cache.grant_in_outage(request, stale, failure)?;
        self.record_outage(failure, error.map(Arc::as_ref));
        self.publish(FetchState::Failed(failure, error.cloned()));
        let result = CacheResult::origin_error(grant.head(), now());
        self.source = ResponseSource::Origin;
        Some(FetchStep::cached(grant, result, None))
    }

    /// Notes the source of the latest response. Only a mirror has use for it.
    pub(super) fn set_source(&mut self, source: ResponseSource) {
        if !self.request.is_mirror_step() {
            return;
        }
        self.source = source;
        if let Some(guard) = &self.guard {
            let is_stand_in = matches!(source, ResponseSource::MemberStandIn { .. });
            guard.flight.is_stand_in.store(is_stand_in, Ordering::Release);
        }
    }

    /// Tells a mirror the source. Another member's stand-in counts as one here too, so that all members pick the same substitutes.
    pub(super) fn with_source(&self, mut response: ProxyResponse) -> ProxyResponse {
        let request = &self.request;
        match self.source {
            ResponseSource::Origin => {}
            ResponseSource::Backup => drop(response.head.extensions_mut().insert(FromBackup)),
            ResponseSource::SecondHand => drop(response.head.extensions_mut().insert(SecondHand)),
            ResponseSource::MemberStandIn { is_gone } => {
                response.override_result(ProxyCacheOutcome::Stale, Reason::OriginError);
                // If there is a failure, the other member has named it.
                if !response.head.headers().contains_key(HIDDEN_FAILURE_HEADER) {
                    self.cache.origins.hidden_failures.note_withdrawal(request);
                }
                if is_gone {
                    self.cache.note_disappearance(request);
                }
            }
        }
        response
    }
}
