//! The results of one request to the origin.
use crate::plan::Plan;
use crate::proxy::OriginResponse;
use crate::reason::Reason;
use crate::response::CacheResult;
use crate::sharing::Grant;

/// What follows from a response of the origin.
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub(super) enum Step {
    Done(Obtained),
    Repeat(Plan),
}

/// The response for the client.
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub(super) enum Obtained {
    /// One that other clients may get as well. The reader keeps the first bytes of an arriving one.
    Cached(Grant, CacheResult, Option<straightway_arrival::Reader>),
    /// One for this client alone.
    Own(Box<OriginResponse>, Reason),
}

impl Step {
    pub(super) fn cached(
        grant: Grant,
        result: CacheResult,
        first_bytes: Option<straightway_arrival::Reader>,
    ) -> Self {
        Self::Done(Obtained::Cached(grant, result, first_bytes))
    }

    pub(super) fn own(response: OriginResponse, reason: Reason) -> Self {
        Self::Done(Obtained::Own(Box::new(response), reason))
    }
}
