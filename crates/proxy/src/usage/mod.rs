//! Reports a cache's disk usage in bytes and objects, grouped by route and by the path segment that follows a given prefix.
//!
//! ```text
//! keys with sizes --> UsageCounter --> CacheUsage ---+--> UsageReport
//!                           usage of other members --+
//! ```
//! A mirror's blob is keyed by its digest, so it is attributed to the first report row with a URL that refers to it. In a cluster, the
//! URL's entry and the blob may be on different members, so they are only matched up in [`UsageReport::of`].
mod counting;
mod largest;
mod report;
mod survey;
#[cfg(test)]
mod tests;

pub use counting::UsageCounter;
pub use report::{RouteUsage, UsageReport};
pub use survey::{CacheUsage, MAX_ROWS, UsageAmount, UsageKind, UsageLabel, UsageRow};
