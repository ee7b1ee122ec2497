//! The member's side of serve leases, which let it serve objects for a limited time without asking the leader.
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::gate::{LeaseGate, LeaseHeld, NoLease};
use super::{Ask, BootTime, Grant};

/// The capacity of each of two queues: unanswered lease requests, and granted leases that wait for a log entry to be applied.
const MAX_PENDING_LEASES: usize = 8;
/// Maximum lease duration. A longer lease from the leader is shortened to this limit, which is always safe.
const MAX_LEASE_DURATION: Duration = Duration::from_mins(1);

/// Requests and tracks the lease that allows a member to serve objects. Every member has a `LeaseHolder`, including the leader, which
/// grants its own lease.
///
/// ```
/// use std::time::Duration;
/// use straightway_cluster::lease::{BootTime, Grant, LENGTH, LeaseHolder};
///
/// let mut holder = LeaseHolder::new(1);
/// let asked = BootTime(1_000_000_000);
/// let ask = holder.ask(asked);
/// let now = asked.after(Duration::from_millis(3));
/// let grant = Grant { seq: ask.seq, length_ms: 2000, min_applied: 7, term: 1 };
/// assert!(holder.granted(&grant, now));
/// assert!(holder.may_serve(now).is_err(), "7 is not applied");
/// holder.applied(7);
/// let _held = holder.may_serve(now)?;
/// assert_eq!(holder.until(), Some(asked.after(LENGTH)));
/// # Ok::<(), straightway_cluster::lease::NoLease>(())
/// ```
#[derive(Debug)]
pub struct LeaseHolder {
    gate: Arc<LeaseGate>,
    next_seq: u64,
    /// The sequence number and send time of each recent lease request.
    pending_requests: VecDeque<(u64, BootTime)>,
    /// Granted leases that cannot be used until a log index is applied, as `(index, expiry time)`.
    pending_grants: VecDeque<(u64, BootTime)>,
    applied_index: u64,
    term: u64,
}

impl LeaseHolder {
    /// Creates a holder with no lease. `boot` seeds the sequence numbers of lease requests, and can be the node's boot counter or a random
    /// number. Its low 32 bits must differ on each start, so that sequence numbers are never reused.
    pub fn new(boot: u64) -> Self {
        Self {
            gate: Arc::new(LeaseGate::new()),
            next_seq: boot << 32,
            pending_requests: VecDeque::with_capacity(MAX_PENDING_LEASES),
            pending_grants: VecDeque::with_capacity(MAX_PENDING_LEASES),
            applied_index: 0,
            term: 0,
        }
    }

    /// Returns the shared handle through which readers check that the lease is valid.
    pub fn gate(&self) -> Arc<LeaseGate> {
        self.gate.clone()
    }

    /// Creates a lease request for the leader. The lease is measured from `now`, which must not be later than the time of sending.
    pub fn ask(&mut self, now: BootTime) -> Ask {
        let seq = self.next_seq;
        self.next_seq = self.next_seq.wrapping_add(1);
        if self.pending_requests.len() >= MAX_PENDING_LEASES {
            self.pending_requests.pop_front();
        }
        self.pending_requests.push_back((seq, now));
        Ask { seq, applied: self.applied_index }
    }

    /// Accepts a lease from the leader. Returns `false` and ignores `grant` if it matches no request, has expired, or comes from an
    /// outdated term.
    pub fn granted(&mut self, grant: &Grant, now: BootTime) -> bool {
        if grant.term < self.term {
            return false;
        }
        let Some(index) = self.pending_requests.iter().position(|(seq, _)| *seq == grant.seq)
        else {
            return false;
        };
        let Some((_, requested_at)) = self.pending_requests.remove(index) else { return false };
        self.term = grant.term;
        let expires_at = requested_at.after(grant.length().min(MAX_LEASE_DURATION));
        if expires_at <= now {
            return false;
        }
        if self.applied_index >= grant.min_applied {
            self.gate.extend(expires_at);
        } else {
            if self.pending_grants.len() >= MAX_PENDING_LEASES {
                self.pending_grants.pop_front();
            }
            self.pending_grants.push_back((grant.min_applied, expires_at));
        }
        true
    }

    /// Records that the log is applied up to `index`, and activates the leases that were waiting for it. Call this only once lookups can
    /// see the applied changes.
    pub fn applied(&mut self, index: u64) {
        self.applied_index = self.applied_index.max(index);
        let applied_index = self.applied_index;
        let gate = &self.gate;
        self.pending_grants.retain(|(min_applied, expires_at)| {
            let is_usable = applied_index >= *min_applied;
            if is_usable {
                gate.extend(*expires_at);
            }
            !is_usable
        });
    }

    /// Checks that this node holds a valid lease to serve objects at `now`. Read `now` after the request has arrived.
    ///
    /// # Errors
    /// [`NoLease`].
    pub fn may_serve(&self, now: BootTime) -> Result<LeaseHeld, NoLease> {
        self.gate.may_serve(now)
    }

    /// Gives up the current lease, and discards pending lease requests and grants. The node may request a new lease later.
    pub fn revoke(&mut self) {
        self.gate.close();
        self.pending_requests.clear();
        self.pending_grants.clear();
    }

    /// Returns the lease's expiry time, which may be in the past. Returns `None` if no lease has taken effect yet or the lease was revoked.
    pub fn until(&self) -> Option<BootTime> {
        self.gate.until()
    }
}

#[cfg(test)]
mod tests {
    use super::super::LENGTH;
    use super::*;

    fn grant(seq: u64, min_applied: u64, term: u64) -> Grant {
        Grant { seq, length_ms: 2000, min_applied, term }
    }

    fn at(ms: u64) -> BootTime {
        BootTime(ms * 1_000_000)
    }

    #[test]
    fn a_lease_counts_from_its_ask_and_ends_to_the_nanosecond() {
        let mut holder = LeaseHolder::new(7);
        assert_eq!(holder.may_serve(at(0)), Err(NoLease::Never));
        let ask = holder.ask(at(100));
        assert_eq!(ask, Ask { seq: 7 << 32, applied: 0 });
        assert!(holder.granted(&grant(ask.seq, 0, 1), at(900)));
        assert!(!holder.granted(&grant(ask.seq, 0, 1), at(900)), "once only");
        let last = BootTime(at(2100).0 - 1);
        assert!(holder.may_serve(last).is_ok());
        assert_eq!(holder.until(), Some(at(100).after(LENGTH)));
        let ago = Duration::from_nanos(5);
        assert_eq!(holder.may_serve(BootTime(last.0 + 6)), Err(NoLease::Expired { ago }));
    }

    #[test]
    fn a_grant_that_waits_for_its_index_does_not_end_the_one_before() {
        let mut holder = LeaseHolder::new(1);
        holder.applied(5);
        let first = holder.ask(at(0));
        let second = holder.ask(at(500));
        assert!(holder.granted(&grant(second.seq, 9, 1), at(510)));
        assert!(holder.may_serve(at(510)).is_err());
        assert!(holder.granted(&grant(first.seq, 5, 1), at(520)));
        assert_eq!(holder.until(), Some(at(2000)));
        holder.applied(8);
        assert_eq!(holder.until(), Some(at(2000)));
        holder.applied(9);
        assert_eq!(holder.until(), Some(at(2500)));
    }

    #[test]
    fn stale_foreign_and_expired_grants_are_ignored() {
        let mut holder = LeaseHolder::new(1);
        let asks: Vec<_> = (0..20).map(|n| holder.ask(at(n))).collect();
        assert!(!holder.granted(&grant(asks[0].seq, 0, 1), at(30)), "forgotten");
        assert!(!holder.granted(&grant(asks[19].seq + 1, 0, 1), at(30)), "never asked");
        assert!(!holder.granted(&grant(asks[19].seq, 0, 1), at(2019)), "over");
        assert!(holder.granted(&grant(asks[18].seq, 0, 4), at(30)));
        assert!(!holder.granted(&grant(asks[17].seq, 0, 3), at(30)), "of an older term");
        let long = Grant { length_ms: u32::MAX, ..grant(asks[16].seq, 0, 4) };
        assert!(holder.granted(&long, at(30)));
        assert_eq!(holder.until(), Some(at(16).after(MAX_LEASE_DURATION)));
    }

    #[test]
    fn giving_up_forgets_pending_requests() {
        let mut holder = LeaseHolder::new(1);
        let asks = [holder.ask(at(0)), holder.ask(at(1)), holder.ask(at(2))];
        assert!(holder.granted(&grant(asks[0].seq, 0, 1), at(3)));
        assert!(holder.granted(&grant(asks[1].seq, 6, 1), at(3)));
        holder.revoke();
        holder.applied(6);
        assert!(!holder.granted(&grant(asks[2].seq, 0, 1), at(3)));
        assert_eq!(holder.may_serve(at(3)), Err(NoLease::Never));
        assert_eq!(holder.until(), None);
    }
}
