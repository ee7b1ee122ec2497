//! Rate limiting with the generic cell rate algorithm (GCRA). A client's only state is the time at which its allowance is fully restored.
use std::time::Duration;

/// A rate limit of `count` requests or bytes per `period_ns`. `burst_ns` is the burst tolerance: a client may run that many nanoseconds
/// ahead of the steady rate.
#[derive(Debug, Clone, Copy)]
pub(super) struct RateLimit {
    count: u64,
    period_ns: u64,
    burst_ns: u64,
}

impl RateLimit {
    /// Creates a limit of `count` requests or bytes per `period`. Bursts may exceed the rate by `count * burst / period`. A `count` of 0 is
    /// treated as 1.
    pub(super) fn new(count: u64, period: Duration, burst: Duration) -> Self {
        let to_nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        Self { count: count.max(1), period_ns: to_nanos(period), burst_ns: to_nanos(burst) }
    }

    /// Returns the nanoseconds needed for `units` requests or bytes at the allowed rate: `units * period_ns / count`.
    pub(super) fn cost_ns(&self, units: u64) -> u64 {
        let ns = u128::from(units) * u128::from(self.period_ns) / u128::from(self.count);
        u64::try_from(ns).unwrap_or(u64::MAX)
    }

    /// Returns the number of requests or bytes allowed per second.
    pub(super) fn per_second(&self) -> u64 {
        let units = u128::from(self.count) * 1_000_000_000 / u128::from(self.period_ns.max(1));
        u64::try_from(units).unwrap_or(u64::MAX)
    }

    /// Checks whether a client is within the rate limit, and otherwise returns the time to wait as the error. `used_until_ns` is the time
    /// at which the client's allowance will be fully restored.
    pub(super) fn check(&self, used_until_ns: u64, now_ns: u64) -> Result<(), Duration> {
        match used_until_ns.saturating_sub(now_ns).checked_sub(self.burst_ns) {
            None | Some(0) => Ok(()),
            Some(wait_ns) => Err(Duration::from_nanos(wait_ns)),
        }
    }

    /// Charges `units` requests or bytes to a client. Returns the new `used_until_ns`, the time at which the client's allowance will be
    /// fully restored.
    pub(super) fn charge(&self, used_until_ns: u64, now_ns: u64, units: u64) -> u64 {
        used_until_ns.max(now_ns).saturating_add(self.cost_ns(units))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_client_gets_more_than_its_rate_and_burst(
            count in 1..1000u64,
            burst in 0..50u64,
            steps in proptest::collection::vec(0..50_000_000u64, 1..300),
        ) {
            let plain = RateLimit::new(count, Duration::from_secs(1), Duration::ZERO);
            let ahead = Duration::from_nanos(plain.cost_ns(burst));
            let share = RateLimit::new(count, Duration::from_secs(1), ahead);
            let mut now_ns = 0;
            let mut used = 0;
            let mut admitted = 0;
            for step in steps {
                now_ns += step;
                if let Err(wait) = share.check(used, now_ns) {
                    let wait_ns = u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX);
                    prop_assert!(share.check(used, now_ns + wait_ns).is_ok());
                } else {
                    used = share.charge(used, now_ns, 1);
                    admitted += 1;
                }
            }
            let allowed = now_ns * count / 1_000_000_000 + burst + 2;
            prop_assert!(admitted <= allowed, "{} of {}", admitted, allowed);
        }
    }
}
