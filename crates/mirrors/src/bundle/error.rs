//! [`BundleError`]: why a bundle is refused.
use thiserror::Error;

use super::blob::digest_text;

/// Maximum number of characters from a bundle that an error message quotes.
const MAX_QUOTED_CHARS: usize = 200;

/// Why a bundle is refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BundleError {
    /// A tar header is invalid.
    #[error("the bundle is damaged or no tar archive: {0}")]
    Archive(&'static str),
    /// The bundle ends too early.
    #[error("the bundle is cut off; copy it again")]
    Truncated,
    /// An archive entry is not allowed. Contains the entry's path and the reason.
    #[error("the entry {0:?} of the bundle {1}")]
    Entry(String, &'static str),
    /// The bundle lacks an entry that it refers to.
    #[error("the bundle lacks {0}; it is cut off or no OCI image layout")]
    Missing(String),
    /// An entry is not as long as its descriptor says.
    #[error("the blob {} does not have the size that the bundle states for it", digest_text(.0))]
    WrongSize(String),
    /// Content does not match its digest.
    #[error("{0} does not have the digest that the bundle states for it; copy the bundle again")]
    WrongDigest(String),
    /// A metadata document, such as a manifest, is invalid. Contains the document's name and the reason.
    #[error("{0} of the bundle is malformed: {1}")]
    Malformed(String, String),
    /// A name is invalid or could resolve to unrelated content. Contains what was expected, such as "a tag", and the rejected name.
    #[error("the bundle has {1:?} as {0}, which is not valid")]
    Name(&'static str, String),
    /// An image has no name.
    #[error(
        "the image {0} has no full name in the bundle; write it with one, as in oci-archive:FILE:IMAGE:TAG"
    )]
    Unnamed(String),
    /// The archive is in Docker's legacy format, which lacks registry manifests and therefore image digests.
    #[error(
        "the archive is in Docker's older format, not in the OCI image layout; write it with `podman save --format oci-archive` or Docker 25 or later, or convert it with `skopeo copy docker-archive:FILE oci-archive:NEW_FILE:IMAGE:TAG`"
    )]
    DockerArchive,
    /// The bundle uses a media type or layout version that this release does not know.
    #[error("the bundle has {0:?}, which this version does not know; upgrade the program")]
    Unknown(String),
    /// The bundle as a whole exceeds a size or count limit. Contains the limit and its unit.
    #[error("the bundle has more than {0} {1}; put fewer artifacts or files into one bundle")]
    Limit(u64, &'static str),
    /// A single artifact exceeds a limit, such as the maximum number of tags.
    #[error("{0} has {1}, which no bundle may have; leave it out of the export")]
    Oversized(String, &'static str),
}

impl BundleError {
    pub(super) fn malformed(document: &str, reason: impl std::fmt::Display) -> Self {
        Self::Malformed(truncate_for_message(document), truncate_for_message(&reason.to_string()))
    }

    pub(super) fn invalid_name(expected: &'static str, text: &str) -> Self {
        Self::Name(expected, truncate_for_message(text))
    }

    /// Creates the error for a disallowed archive entry at the given path.
    pub fn entry(path: &str, reason: &'static str) -> Self {
        Self::Entry(truncate_for_message(path), reason)
    }
}

pub(super) fn truncate_for_message(text: &str) -> String {
    text.chars().take(MAX_QUOTED_CHARS).collect()
}
