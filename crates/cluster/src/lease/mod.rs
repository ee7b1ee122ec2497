//! Serve leases, which let a member serve objects for a limited time without asking the other members.
//!
//! ```text
//! member                                leader
//! ask {seq, applied} at t  ──────────>  a majority confirms that it still leads, since the ask came
//!                          <──────────  grant {seq, length, min_applied = what is committed now}; records now + 1.1 length
//! serves until t + length, once min_applied is applied
//!
//! purge at p: committed ──> acknowledged when each member has reported p as applied, or its recorded lease is over
//! ```
//! Why no member serves an object after its purge was acknowledged:
//! - A grant *sent after* the purge was committed requires the member to apply the purge first. So only earlier grants matter. The leader's
//!   record of such a grant outlasts the member's lease, because the member began to count earlier, when it asked, and the margin exceeds
//!   the clock drift. This holds as long as no leader's clock runs 1.1 times as fast as a member's.
//! - *Another leader* may have sent the grant. A majority confirmed that leader after the request arrived, so the request is older than the
//!   new leader's election, and the grant is over when the new leader has waited for 1.1 lengths. It need not wait if all members have
//!   reported the purge as applied, and none was removed so recently that it may still hold a grant. Each node notes the time when it
//!   processes a removal, and a leader grants only when it has processed all removals up to the confirmed index.
//! - *A new leader* grants nothing before an entry of its own term is committed, because until then it may not know all entries that its
//!   predecessors committed. Raft answers no read before that either.
//! - *A restarted member* has no lease, and never reuses a request number, so grants from before the restart are ignored. It may have
//!   applied less than it once reported; it gets no lease before it has caught up.
//!
//! The `models` package model-checks this protocol for every order of events, and shows what fails if any one rule is removed.
mod clock;
mod gate;
mod holder;
mod message;
pub(crate) mod sync;
mod table;
#[cfg(test)]
mod tests;
mod time;

use std::time::Duration;

pub use clock::boot_clock;
pub use gate::{LeaseGate, LeaseHeld, NoLease};
pub use holder::LeaseHolder;
pub use message::{Ask, Grant};
pub use table::{LeaseTable, Wait};
pub use time::BootTime;

/// How long a lease lasts, counted from the request.
pub const LENGTH: Duration = Duration::from_secs(2);
/// The interval between lease requests, whether or not they are answered. It is short enough for a lease to survive two lost messages in a
/// row.
pub const ASK_EVERY: Duration = Duration::from_millis(500);

/// Returns the duration that the leader records for a lease of `length`. It is 10% longer, to allow for clock drift.
pub const fn recorded(length: Duration) -> Duration {
    let Some(times_eleven) = length.checked_mul(11) else { return Duration::MAX };
    match times_eleven.checked_div(10) {
        Some(with_margin) => with_margin,
        None => Duration::MAX,
    }
}
