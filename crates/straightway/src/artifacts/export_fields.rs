//! The fields in the head of the answer to `/api/export`.

/// The number of artifacts in the bundle.
pub(crate) const EXPORTED: &str = "straightway-artifacts";
/// The number of those that a partial export has left out.
pub(crate) const LEFT_OUT: &str = "straightway-left-out";
/// One line for each of the first of them, with its percent-encoded name.
pub(crate) const LEFT_OUT_NAME: &str = "straightway-left-out-name";
/// The number of members without whose answers a partial export was made.
pub(crate) const MISSING_MEMBERS: &str = "straightway-missing-members";
/// One line for each of the first warnings, with its percent-encoded text.
pub(crate) const WARNING: &str = "straightway-warning";
