//! The requests that a mirror would make of the cache for a client, without making them.
use std::sync::Arc;

use http::HeaderMap;
use straightway_mirrors::Preset;

use super::visit::{Visit, answer_without_origin, locate};
use crate::mirror::service::MirrorService;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::request::mirrored::{BodyName, MirrorStep};
use crate::route::Routed;
use crate::upstream::OriginError;

/// What a mirror would do with a `GET`.
pub(crate) enum Course<'a> {
    /// It would not ask the cache.
    Uncached(Reason),
    /// It would not ask the host that the path names.
    Refused(OriginError),
    /// Another member asks for this one step.
    Single(Arc<ProxyRequest>),
    Cached(Steps<'a>),
}

/// The steps for one client.
pub(crate) struct Steps<'a>(Visit<'a>);

impl<'a> Course<'a> {
    pub(crate) fn of(
        mirrors: &'a Arc<MirrorService>,
        request: &'a ProxyRequest,
        preset: &dyn Preset,
    ) -> Self {
        if answer_without_origin(request).is_some() {
            return Self::Uncached(Reason::OwnAnswer);
        }
        match locate(request) {
            Routed::Passed => Self::Uncached(Reason::PassedOn),
            Routed::Refused(host) if preset.unknown_host(&host).is_some() => {
                Self::Uncached(Reason::OwnAnswer)
            }
            Routed::Refused(host) => Self::Refused(OriginError::NotLinked(host)),
            Routed::Cached(located) => match Visit::new(mirrors, request, preset, *located, true) {
                (visit, Some(step)) => Self::Single(visit.request(step, None)),
                (visit, None) => Self::Cached(Steps(visit)),
            },
        }
    }
}

impl Steps<'_> {
    /// The request without credentials whose fresh response would spare [`Self::first`].
    pub(crate) fn anonymous(&self) -> Option<Arc<ProxyRequest>> {
        let anonymous = self.0.first_steps().1.filter(|_| self.0.prefers_anonymous())?;
        let fields = self.0.selection(&anonymous.step);
        Some(self.0.request_with(anonymous, fields))
    }

    pub(crate) fn first(&self) -> Arc<ProxyRequest> {
        self.0.request(self.0.first_steps().0, None)
    }

    /// The request for the body, after a name with these fields.
    pub(crate) fn after_name(&self, fields: &HeaderMap) -> Arc<ProxyRequest> {
        self.0.request(BodyName::of(fields).map_or(MirrorStep::Whole, MirrorStep::Body), None)
    }
}
