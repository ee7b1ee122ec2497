//! [`SliceError`]: why the slices of a body cannot be read or hashed.
use thiserror::Error;

use crate::upstream::OriginError;

/// Why the slices of a body cannot be read or hashed.
#[derive(Debug, Error)]
pub(crate) enum SliceError {
    #[error("a slice is not stored, and is not fetched for this reader")]
    Missing,
    #[error("a slice is missing, or the digest check did not cover it")]
    Unverified,
    #[error("the download of a slice has failed")]
    DownloadFailed,
    #[error("a slice was lost each time it was fetched")]
    Lost,
    #[error("a slice does not arrive in time")]
    TimedOut,
    #[error("the digest check does not keep up with the reader")]
    CheckTooSlow,
    #[error("the origin's ranges are unusable")]
    UnusableRanges,
    #[error("the disk does not answer")]
    Stalled,
    #[error("the origin promises no digest")]
    NoDigest,
    #[error("a slice cannot be hashed")]
    Hashing(#[from] std::io::Error),
    /// The origin failed to send a range of the body. The error is boxed to keep the `Result` small, because cache hits return the same
    /// type.
    #[error("the origin does not send a range")]
    Origin(#[from] Box<OriginError>),
}
