//! A lock-free check that a member's lease to serve objects has not expired, made before each cache hit.
//!
//! A granted lease takes effect once the member has applied the log index that the grant requires. It then stays in effect, so only the
//! latest expiry time has to be published. That time is stored with `Release` after the applied changes are visible, and loaded with
//! `Acquire` before a lookup. A reader that sees a lease's expiry time therefore also sees every change that the lease requires.
use std::fmt;
use std::time::Duration;

use super::sync::{AtomicU64, Ordering};
use super::time::BootTime;

/// Lets readers check, without locking, whether this node holds a valid lease to serve objects. Updated by a
/// [`LeaseHolder`](super::LeaseHolder).
#[derive(Debug)]
pub struct LeaseGate {
    /// The lease's expiry time in nanoseconds since boot, or 0 if no lease has taken effect or the lease was revoked.
    until: AtomicU64,
}

/// Proof that this node's lease to serve objects was valid when [`LeaseGate::may_serve`] checked it.
///
/// Obtain the proof *before* looking up the key. The lookup then sees every purge acknowledged before the request arrived, however long the
/// node pauses between the two steps. In the reverse order, the node could read a purged entry without a lease, and then pass the check
/// with a renewed lease.
#[derive(Debug, PartialEq, Eq)]
#[must_use]
pub struct LeaseHeld(());

/// Why a node may not serve its objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoLease {
    /// The node has not held a lease since it started, or has given up its lease.
    Never,
    /// The lease has expired, because the node cannot reach a leader or has not applied the log entries that a renewal requires.
    Expired {
        /// Time since the lease expired.
        ago: Duration,
    },
}

impl fmt::Display for NoLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Never => {
                f.write_str("this node has no lease from a leader and cannot know what is purged")
            }
            Self::Expired { ago } => {
                write!(f, "this node's lease ran out {ago:?} ago and it cannot know what is purged")
            }
        }
    }
}

impl std::error::Error for NoLease {}

impl LeaseGate {
    pub(super) fn new() -> Self {
        Self { until: AtomicU64::new(0) }
    }

    /// Checks, with one atomic load, that this node's lease to serve objects is valid at `now`. The caller must read `now` from the clock
    /// after the request has arrived.
    ///
    /// # Errors
    /// [`NoLease`] if there is no valid lease. To serve anyway, get the current commit index from the leader and wait until it is applied.
    #[inline]
    pub fn may_serve(&self, now: BootTime) -> Result<LeaseHeld, NoLease> {
        let expires_at = BootTime(self.until.load(Ordering::Acquire));
        if now < expires_at {
            return Ok(LeaseHeld(()));
        }
        Err(if expires_at.0 == 0 {
            NoLease::Never
        } else {
            NoLease::Expired { ago: now.since(expires_at) }
        })
    }

    /// Returns the lease's expiry time, which may be in the past. Returns `None` if no lease has taken effect yet or the lease was revoked.
    pub fn until(&self) -> Option<BootTime> {
        Some(BootTime(self.until.load(Ordering::Acquire))).filter(|expires_at| expires_at.0 > 0)
    }

    /// Extends the lease to `expires_at`.
    pub(super) fn extend(&self, expires_at: BootTime) {
        self.until.fetch_max(expires_at.0, Ordering::AcqRel);
    }

    pub(super) fn close(&self) {
        self.until.store(0, Ordering::Release);
    }
}

#[cfg(all(test, loom))]
mod models {
    use super::*;
    use loom::sync::Arc;

    /// A reader that sees a new lease also sees the effects of the log entry that the lease requires.
    #[test]
    fn a_grant_is_visible_only_after_its_required_entry() {
        loom::model(|| {
            let gate = Arc::new(LeaseGate::new());
            let purged = Arc::new(AtomicU64::new(0));
            let reader = {
                let gate = gate.clone();
                let purged = purged.clone();
                loom::thread::spawn(move || {
                    // At time 5, the first lease has expired, so only the second lease can pass this check.
                    if gate.may_serve(BootTime(5)).is_ok() {
                        assert_eq!(purged.load(Ordering::Relaxed), 1);
                    }
                })
            };
            gate.extend(BootTime(4));
            purged.store(1, Ordering::Relaxed);
            gate.extend(BootTime(8));
            reader.join().expect("the reader is content");
            gate.close();
            assert_eq!(gate.may_serve(BootTime(0)), Err(NoLease::Never));
        });
    }
}
