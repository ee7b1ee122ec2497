//! A token bucket that limits the rate of sending.
use std::time::Duration;

/// A token bucket that limits the rate and burst size of packets or bytes.
///
/// `now` can be any monotonic clock. Rounding loses no units, for any rate and any interval between calls.
///
/// ```
/// use std::time::Duration;
/// use straightway_packet::batch::Pacer;
///
/// let mut pacer = Pacer::new(1000, 10);
/// let start = Duration::ZERO;
/// assert_eq!(pacer.take(start, 100), 10, "the burst");
/// assert_eq!(pacer.take(start, 1), 0);
/// assert_eq!(pacer.wait(start), Duration::from_millis(1), "until the next one");
/// assert_eq!(pacer.take(start + Duration::from_millis(5), 100), 5);
/// ```
#[derive(Debug, Clone, Copy)]
pub struct Pacer {
    /// The refill rate, in tokens (packets or bytes) per second.
    rate: u64,
    burst: u64,
    /// The available tokens, scaled by 10^9 so that each nanosecond adds a whole number.
    credit: u128,
    /// When the bucket was last refilled. `None` before the first call to `take`.
    at: Option<Duration>,
}

/// The amount of `Pacer::credit` that equals one token (a packet or byte). The scale of 10^9 makes the refill per nanosecond a whole
/// number.
const CREDIT_PER_UNIT: u128 = 1_000_000_000;

impl Pacer {
    /// Creates a full bucket that holds `burst` tokens and refills at `rate` tokens per second. A zero argument is treated as 1.
    pub fn new(rate: u64, burst: u64) -> Self {
        let burst = burst.max(1);
        Self { rate: rate.max(1), burst, credit: u128::from(burst) * CREDIT_PER_UNIT, at: None }
    }

    /// Takes up to `wanted` tokens (packets or bytes) from the bucket, and returns the number taken.
    pub fn take(&mut self, now: Duration, wanted: u64) -> u64 {
        let since = now.saturating_sub(self.at.unwrap_or(now));
        self.at = Some(self.at.map_or(now, |at| at.max(now)));
        let earned = since.as_nanos().saturating_mul(u128::from(self.rate));
        self.credit =
            self.credit.saturating_add(earned).min(u128::from(self.burst) * CREDIT_PER_UNIT);
        let taken = u64::try_from(self.credit / CREDIT_PER_UNIT).unwrap_or(u64::MAX).min(wanted);
        self.credit -= u128::from(taken) * CREDIT_PER_UNIT;
        taken
    }

    /// Returns the time until at least one token is available.
    pub fn wait(&self, now: Duration) -> Duration {
        let since = now.saturating_sub(self.at.unwrap_or(now));
        let earned = since.as_nanos().saturating_mul(u128::from(self.rate));
        let missing = CREDIT_PER_UNIT.saturating_sub(self.credit.saturating_add(earned));
        let nanoseconds = missing.div_ceil(u128::from(self.rate));
        Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn never_more_than_rate_and_burst_allow_and_never_less_than_asked_for_in_time(
            rate in 1..5_000_000_000u64, burst in 1..100u64,
            steps in proptest::collection::vec((0..10_000_000u64, 0..200u64), 1..60),
        ) {
            let mut pacer = Pacer::new(rate, burst);
            let mut now = Duration::ZERO;
            let mut sent = 0u128;
            for (pause, wanted) in steps {
                now += Duration::from_nanos(pause);
                let taken = pacer.take(now, wanted);
                prop_assert!(taken <= wanted.min(burst));
                sent += u128::from(taken);
                prop_assert!(sent <= u128::from(burst) + now.as_nanos() * u128::from(rate) / CREDIT_PER_UNIT);
                if taken < wanted {
                    let wait = pacer.wait(now);
                    prop_assert!(wait > Duration::ZERO);
                    now += wait;
                    prop_assert_eq!(pacer.take(now, 1), 1, "after the wait there is one");
                    sent += 1;
                }
            }
        }
    }

    #[test]
    fn a_rate_that_divides_nothing_evenly_does_not_drift() {
        let mut pacer = Pacer::new(3, 2);
        let sent: u64 = (0..=10_000u64).map(|ms| pacer.take(Duration::from_millis(ms), 1)).sum();
        assert_eq!(sent, 2 + 30);
        assert_eq!(pacer.take(Duration::ZERO, 1), 0, "a clock that goes back earns nothing");
        assert_eq!(Pacer::new(0, 0).take(Duration::MAX, 9), 1);
    }
}
