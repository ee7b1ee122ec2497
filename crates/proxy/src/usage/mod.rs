//! What takes the space of a cache: bytes and objects by route and by the next segment of their paths.
//!
//! ```text
//! keys with sizes --> UsageCounter --> UsageSurvey --+--> UsageReport
//!                         surveys of other members --+
//! ```
//! A mirror's blob has a digest as its key, and counts for the first of the names that lead to it. In a cluster, name and blob lie
//! on different members, so they only meet in [`UsageReport::of`].
mod counting;
mod largest;
mod report;
mod survey;
#[cfg(test)]
mod tests;

pub use counting::UsageCounter;
pub use report::{RouteUsage, UsageReport};
pub use survey::{MAX_ROWS, UsageAmount, UsageKind, UsageLabel, UsageRow, UsageSurvey};
