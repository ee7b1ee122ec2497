//! [`Validity`]: the time in which a signature holds.
use crate::error::{ErrorCode, S3Error};

/// Maximum clock skew between the client and the node, as in S3.
const MAX_SKEW_SECONDS: i64 = 15 * 60;

/// The period in which a signature is valid. Times are seconds since the Unix epoch.
#[derive(Clone, Copy)]
pub(super) enum Validity {
    Header { signed: i64 },
    Url { signed: i64, expires: i64 },
}

impl Validity {
    pub(super) fn check(self, now_seconds: i64) -> Result<(), S3Error> {
        let (code, message) = match self {
            Self::Header { signed }
                if now_seconds.saturating_sub(signed).saturating_abs() > MAX_SKEW_SECONDS =>
            {
                (
                    ErrorCode::RequestTimeTooSkewed,
                    "the clocks of the client and the node differ by over 15 minutes; set them",
                )
            }
            Self::Url { signed, .. } if signed.saturating_sub(now_seconds) > MAX_SKEW_SECONDS => {
                (ErrorCode::AccessDenied, "the signed URL is not valid yet; check the clocks")
            }
            Self::Url { expires, .. } if now_seconds > expires => {
                (ErrorCode::AccessDenied, "the signed URL has expired; sign a new one")
            }
            _ => return Ok(()),
        };
        Err(S3Error::new(code, message))
    }
}
