//! The results of one request to the origin.
use crate::body::fill::FillRegistration;
use crate::cache::plan::FetchPlan;
use crate::cache::response::CacheResult;
use crate::origin::response::OriginResponse;
use crate::reason::Reason;
use crate::shared::sharing::Grant;

/// The next step of a fetch after a response from the origin.
#[allow(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub(super) enum FetchStep {
    Done(ObtainedResponse),
    Retry(FetchPlan),
}

/// The response for the client.
#[allow(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub(super) enum ObtainedResponse {
    /// A response that other clients may get as well.
    Cached(Grant, CacheResult, Option<FirstBytesGuard>),
    /// A response for this client alone.
    Unshared(Box<OriginResponse>, Reason),
}

/// A guard that keeps the first bytes of a new response available until the client's reader is created.
#[expect(dead_code, reason = "held, and not read")]
pub(super) enum FirstBytesGuard {
    Whole(straightway_arrival::Reader),
    Sliced(FillRegistration),
}

impl FetchStep {
    pub(super) fn cached(
        grant: Grant,
        result: CacheResult,
        first_bytes: Option<FirstBytesGuard>,
    ) -> Self {
        Self::Done(ObtainedResponse::Cached(grant, result, first_bytes))
    }

    pub(super) fn unshared(response: OriginResponse, reason: Reason) -> Self {
        Self::Done(ObtainedResponse::Unshared(Box::new(response), reason))
    }
}
