//! Limits the handshakes that are under way, for all addresses together and for each address.
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

#[derive(Debug, Default)]
struct Counts {
    total: usize,
    per_address: HashMap<IpAddr, usize>,
}

/// Counts the handshakes in progress, and limits them globally and per IP address.
#[derive(Debug)]
pub(crate) struct HandshakeLimiter {
    max_total: usize,
    max_per_address: usize,
    counts: Mutex<Counts>,
}

/// The permit for one handshake. Dropping it makes room for another.
#[derive(Debug)]
pub(crate) struct HandshakePermit {
    half_open: Arc<HandshakeLimiter>,
    address: IpAddr,
}

impl HandshakeLimiter {
    pub(crate) fn new(max_total: usize, max_per_address: usize) -> Arc<Self> {
        Arc::new(Self { max_total, max_per_address, counts: Mutex::default() })
    }

    /// Whether the pending handshakes exceed half of the global limit, or half of the limit for `address`.
    pub(crate) fn is_busy(&self, address: IpAddr) -> bool {
        let counts = self.counts.lock();
        let address_count = counts.per_address.get(&address.to_canonical());
        counts.total > self.max_total / 2
            || address_count.is_some_and(|address_count| *address_count > self.max_per_address / 2)
    }

    /// Reserves a handshake slot for `address`. Returns `None` if a limit is reached.
    pub(crate) fn try_acquire(self: &Arc<Self>, address: IpAddr) -> Option<HandshakePermit> {
        let address = address.to_canonical();
        let mut counts = self.counts.lock();
        if counts.total >= self.max_total {
            return None;
        }
        let address_count = counts.per_address.entry(address).or_default();
        if *address_count >= self.max_per_address {
            return None;
        }
        *address_count += 1;
        counts.total += 1;
        Some(HandshakePermit { half_open: Arc::clone(self), address })
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        let mut counts = self.half_open.counts.lock();
        counts.total = counts.total.saturating_sub(1);
        if let Some(address_count) = counts.per_address.get_mut(&self.address) {
            *address_count = address_count.saturating_sub(1);
            if *address_count == 0 {
                counts.per_address.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_uses_half_of_its_share_is_busy_and_no_other() {
        let address = |last| IpAddr::from([10, 0, 0, last]);
        let half_open = HandshakeLimiter::new(100, 4);
        let held: Vec<_> = (0..3).map_while(|_| half_open.try_acquire(address(1))).collect();
        assert_eq!(held.len(), 3);
        assert!(half_open.is_busy(address(1)) && !half_open.is_busy(address(2)));
    }

    #[test]
    fn one_address_cannot_take_all_slots_and_finished_handshakes_free_theirs() {
        let address = |last| IpAddr::from([10, 0, 0, last]);
        let half_open = HandshakeLimiter::new(3, 2);
        let first = half_open.try_acquire(address(1)).expect("room");
        assert!(!half_open.is_busy(address(1)));
        let second = half_open.try_acquire(address(1)).expect("room");
        assert!(half_open.is_busy(address(1)) && half_open.is_busy(address(2)));
        assert!(half_open.try_acquire(address(1)).is_none(), "two each");
        let third = half_open.try_acquire(address(2)).expect("room for others");
        assert!(half_open.try_acquire(address(3)).is_none(), "three in all");
        drop((first, second));
        assert!(half_open.try_acquire(address(3)).is_some());
        drop(third);
        assert!(half_open.counts.lock().per_address.is_empty(), "nothing is kept of what is over");
    }
}
