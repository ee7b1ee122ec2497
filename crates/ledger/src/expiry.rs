//! [`ExpiryTracker`]: decides when holds and leases end, so that a briefly wrong clock ends nothing.
use std::collections::BTreeMap;
use std::time::Duration;

use crate::change::Expiry;
use crate::ledger::Ledger;
use crate::state::{Hold, HoldEnd};

/// A lease ends after this time without a renewal.
pub const LEASE_TTL: Duration = Duration::from_mins(5);
/// Sets the grace period before an expired hold (a protection from eviction) is released: `min(hold duration / GRACE_DIVISOR, MAX_GRACE)`.
/// The grace period stops a briefly wrong clock from releasing holds.
const GRACE_DIVISOR: u64 = 100;
/// Maximum grace period before an expired hold is released.
const MAX_GRACE: Duration = Duration::from_hours(24);
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// Detects expired holds and leases. A hold protects files from eviction until a deadline, and a lease for as long as it is renewed.
///
/// The time since the deadline or the last renewal is measured with a monotonic clock, so a restart resets it. In a cluster, only the
/// member responsible for expiry runs the tracker.
#[derive(Debug, Default)]
pub struct ExpiryTracker {
    /// The monotonic time at which each overdue hold or lease renewal was first seen.
    first_seen: BTreeMap<Expiry, Duration>,
}

impl ExpiryTracker {
    /// Returns the holds and leases that should now be ended with [`Command::Expire`](crate::Command::Expire). `time_ms` is the wall-clock
    /// time since the Unix epoch, and `running_time` comes from a monotonic clock.
    pub fn due(&mut self, ledger: &Ledger, time_ms: u64, running_time: Duration) -> Vec<Expiry> {
        let mut old_first_seen = std::mem::take(&mut self.first_seen);
        let mut due_expiries = Vec::new();
        for expiry in ledger.expiry_candidates(time_ms) {
            let first_seen = old_first_seen.remove(&expiry).unwrap_or(running_time);
            if running_time.saturating_sub(first_seen) >= grace_period(&expiry) {
                due_expiries.push(expiry.clone());
            }
            self.first_seen.insert(expiry, first_seen);
        }
        due_expiries
    }

    /// The pause after [`Self::due`] that keeps its share of a core small, although many holds can be in their grace period for hours.
    pub fn pause(&self) -> Duration {
        Duration::from_millis(self.first_seen.len() as u64 / 2).min(MAX_PAUSE)
    }
}

fn grace_period(expiry: &Expiry) -> Duration {
    match expiry {
        Expiry::Hold(_, Hold { end: HoldEnd::At { length_ms, .. }, .. }) => {
            Duration::from_millis(length_ms / GRACE_DIVISOR).min(MAX_GRACE)
        }
        Expiry::Hold(_, Hold { end: HoldEnd::Never, .. }) => Duration::MAX,
        Expiry::Lease(..) => LEASE_TTL,
    }
}
