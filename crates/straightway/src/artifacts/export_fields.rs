//! The headers of `/api/export`.

/// The media type of a bundle that is sent in pieces of any order. Each begins with its offset and its length, as big-endian `u64`.
pub(crate) const PIECES_TYPE: &str = "application/vnd.straightway.bundle-pieces";
/// The header with the length of a bundle that is sent in pieces.
pub(crate) const BUNDLE_LENGTH_HEADER: &str = "straightway-bundle-length";
/// The header with the number of artifacts in the bundle.
pub(crate) const EXPORTED_COUNT_HEADER: &str = "straightway-artifacts";
/// The header with the number of artifacts that a partial export has left out.
pub(crate) const LEFT_OUT_COUNT_HEADER: &str = "straightway-left-out";
/// The header with the percent-encoded name of an artifact that a partial export left out. The response has one per artifact, up to a
/// limit.
pub(crate) const LEFT_OUT_NAME_HEADER: &str = "straightway-left-out-name";
/// The header with the number of members that did not answer during a partial export.
pub(crate) const MISSING_MEMBERS_HEADER: &str = "straightway-missing-members";
/// The header with the percent-encoded text of a warning. The response has one per warning, up to a limit.
pub(crate) const WARNING_HEADER: &str = "straightway-warning";
