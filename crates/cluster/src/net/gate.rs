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
    refilled_at: Instant,
}

impl Bucket {
    fn refill(&mut self, rate: Rate, now: Instant) {
        let elapsed_secs = now.saturating_duration_since(self.refilled_at).as_secs_f64();
        self.tokens = (self.tokens + elapsed_secs * rate.per_second).min(rate.burst);
        self.refilled_at = now;
    }
}

/// Limits the rate of new connections, both globally and per IP address.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    global_rate: Rate,
    per_address_rate: Rate,
    global_bucket: Option<Bucket>,
    address_buckets: HashMap<IpAddr, Bucket>,
    /// When the table was last scanned to evict idle addresses.
    last_sweep: Option<Instant>,
}

impl RateLimiter {
    pub(crate) fn new(global_rate: Rate, per_address_rate: Rate) -> Self {
        Self {
            global_rate,
            per_address_rate,
            global_bucket: None,
            address_buckets: HashMap::new(),
            last_sweep: None,
        }
    }

    /// Whether more than half of the global burst allowance, or of the allowance for `address`, is used up.
    pub(crate) fn is_busy(&mut self, address: IpAddr, now: Instant) -> bool {
        let is_half_used = |bucket: Option<&mut Bucket>, rate: Rate| {
            bucket.is_some_and(|bucket| {
                bucket.refill(rate, now);
                bucket.tokens < rate.burst / 2.0
            })
        };
        is_half_used(self.global_bucket.as_mut(), self.global_rate)
            || is_half_used(
                self.address_buckets.get_mut(&address.to_canonical()),
                self.per_address_rate,
            )
    }

    /// Whether another connection from `address` is admitted at `now`.
    pub(crate) fn admit(&mut self, address: IpAddr, now: Instant) -> bool {
        let address = address.to_canonical();
        if self.address_buckets.len() >= MAX_ADDRESSES
            && !self.address_buckets.contains_key(&address)
        {
            if self.last_sweep.is_some_and(|last_sweep| {
                now.saturating_duration_since(last_sweep) < MIN_SWEEP_INTERVAL
            }) {
                return false;
            }
            self.last_sweep = Some(now);
            let per_address_rate = self.per_address_rate;
            // Evict the addresses whose token bucket has refilled. This loses nothing, because a new bucket also starts full.
            self.address_buckets.retain(|_, bucket| {
                bucket.refill(per_address_rate, now);
                bucket.tokens < per_address_rate.burst
            });
            if self.address_buckets.len() >= MAX_ADDRESSES {
                return false;
            }
        }
        let full_bucket = |rate: Rate| Bucket { tokens: rate.burst, refilled_at: now };
        let address_bucket = self
            .address_buckets
            .entry(address)
            .or_insert_with(|| full_bucket(self.per_address_rate));
        address_bucket.refill(self.per_address_rate, now);
        let global_bucket = self.global_bucket.get_or_insert_with(|| full_bucket(self.global_rate));
        global_bucket.refill(self.global_rate, now);
        if address_bucket.tokens < 1.0 || global_bucket.tokens < 1.0 {
            return false;
        }
        address_bucket.tokens -= 1.0;
        global_bucket.tokens -= 1.0;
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
        assert_eq!((admitted, gate.address_buckets.len()), (MAX_ADDRESSES, MAX_ADDRESSES));
        assert!(gate.admit(address(20_000), now + Duration::from_secs(1)));
        assert_eq!(gate.address_buckets.len(), 1);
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
