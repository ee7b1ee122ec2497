//! Limits the rate of new connections, globally and per IP address. The caller supplies the current time.
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// A token-bucket rate limit for new connections.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rate {
    /// Connections per second.
    pub per_second: f64,
    /// Maximum number of connections in a burst (the token bucket's capacity).
    pub burst: f64,
}

/// Maximum number of IP addresses that the rate limiter tracks. When the table is full, idle addresses are evicted. If there are none,
/// connections from new addresses are rejected.
const MAX_ADDRESSES: usize = 4096;

/// Minimum interval between scans that evict idle addresses, because a scan costs more than rejecting a connection.
const MIN_SWEEP_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy)]
struct Bucket {
    tokens: f64,
    at: Instant,
}

impl Bucket {
    fn refill(&mut self, rate: Rate, now: Instant) {
        let passed = now.saturating_duration_since(self.at).as_secs_f64();
        self.tokens = (self.tokens + passed * rate.per_second).min(rate.burst);
        self.at = now;
    }
}

/// Limits the rate of new connections, both globally and per IP address.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    all: Rate,
    per_address: Rate,
    total: Option<Bucket>,
    addresses: HashMap<IpAddr, Bucket>,
    /// When the table was last scanned to evict idle addresses.
    swept: Option<Instant>,
}

impl RateLimiter {
    pub(crate) fn new(all: Rate, per_address: Rate) -> Self {
        Self { all, per_address, total: None, addresses: HashMap::new(), swept: None }
    }

    /// Whether more than half of the global burst allowance, or of the allowance for `address`, is used up.
    pub(crate) fn is_busy(&mut self, address: IpAddr, now: Instant) -> bool {
        let used = |bucket: Option<&mut Bucket>, rate: Rate| {
            bucket.is_some_and(|bucket| {
                bucket.refill(rate, now);
                bucket.tokens < rate.burst / 2.0
            })
        };
        used(self.total.as_mut(), self.all)
            || used(self.addresses.get_mut(&address.to_canonical()), self.per_address)
    }

    /// Whether another connection from `address` is admitted at `now`.
    pub(crate) fn admit(&mut self, address: IpAddr, now: Instant) -> bool {
        let address = address.to_canonical();
        if self.addresses.len() >= MAX_ADDRESSES && !self.addresses.contains_key(&address) {
            if self.swept.is_some_and(|at| now.saturating_duration_since(at) < MIN_SWEEP_INTERVAL) {
                return false;
            }
            self.swept = Some(now);
            let per_address = self.per_address;
            // Evict the addresses whose token bucket has refilled. This loses nothing, because a new bucket also starts full.
            self.addresses.retain(|_, bucket| {
                bucket.refill(per_address, now);
                bucket.tokens < per_address.burst
            });
            if self.addresses.len() >= MAX_ADDRESSES {
                return false;
            }
        }
        let full = |rate: Rate| Bucket { tokens: rate.burst, at: now };
        let address_bucket =
            self.addresses.entry(address).or_insert_with(|| full(self.per_address));
        address_bucket.refill(self.per_address, now);
        let total = self.total.get_or_insert_with(|| full(self.all));
        total.refill(self.all, now);
        if address_bucket.tokens < 1.0 || total.tokens < 1.0 {
            return false;
        }
        address_bucket.tokens -= 1.0;
        total.tokens -= 1.0;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Rate = Rate { per_second: 1.0, burst: 2.0 };
    const MANY: Rate = Rate { per_second: 1e9, burst: 1e9 };

    fn address(number: u32) -> IpAddr {
        std::net::Ipv4Addr::from(number).into()
    }

    #[test]
    fn one_address_does_not_use_up_the_share_of_another() {
        let mut gate = RateLimiter::new(MANY, ONE);
        let now = Instant::now();
        let admitted = (0..10).filter(|_| gate.admit(address(1), now)).count();
        assert_eq!(admitted, 2);
        assert!(gate.is_busy(address(1), now) && !gate.is_busy(address(2), now));
        assert!(gate.admit(address(2), now));
        assert!(gate.admit(address(1), now + Duration::from_secs(1)));
        assert!(!gate.admit(address(1), now + Duration::from_secs(1)));
    }

    #[test]
    fn all_together_are_bounded_whatever_their_addresses() {
        let mut gate = RateLimiter::new(ONE, MANY);
        let now = Instant::now();
        let admitted = (0..100).filter(|number| gate.admit(address(*number), now)).count();
        assert_eq!(admitted, 2);
        let other = address(1000);
        assert!(gate.is_busy(other, now) && !gate.is_busy(other, now + Duration::from_secs(1)));
    }

    #[test]
    fn memory_is_bounded_and_idle_addresses_are_forgotten_first() {
        let mut gate = RateLimiter::new(MANY, ONE);
        let now = Instant::now();
        let admitted = (0..10_000).filter(|number| gate.admit(address(*number), now)).count();
        assert_eq!((admitted, gate.addresses.len()), (MAX_ADDRESSES, MAX_ADDRESSES));
        assert!(gate.admit(address(20_000), now + Duration::from_secs(1)));
        assert_eq!(gate.addresses.len(), 1);
    }

    #[test]
    fn the_same_address_in_both_notations_is_one() {
        let mut gate = RateLimiter::new(MANY, ONE);
        let now = Instant::now();
        let mapped: IpAddr = std::net::Ipv4Addr::from(7).to_ipv6_mapped().into();
        assert!(gate.admit(address(7), now) && gate.admit(mapped, now));
        assert!(!gate.admit(address(7), now));
    }
}
