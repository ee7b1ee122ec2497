//! Periodic timers that expire together, because waking a thread costs more than most periodic checks do.
//!
//! Periods are counted from the Unix epoch. Members with synchronised clocks therefore send at the same moments, and one wake-up receives
//! the datagrams of many peers. The wall clock is read only once. An inaccurate clock causes extra wake-ups, and can leave one end of an
//! idle connection without a round-trip measurement.
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use tokio::time::{Instant, sleep_until};

/// A monotonic instant and the corresponding Unix time, captured on first use.
static START: OnceLock<(Instant, Duration)> = OnceLock::new();

/// Converts `now` to Unix time, ignoring any wall clock jumps since the first call.
pub(crate) fn steady_time(now: Instant) -> Duration {
    let read_clocks = || (Instant::now(), SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
    let (start, start_unix_time) = START.get_or_init(read_clocks);
    start_unix_time.saturating_add(now.saturating_duration_since(*start))
}

/// Sleeps until the Unix time is the next multiple of `period`, so that periodic tasks wake up together.
pub(crate) async fn sleep_until_next_period(period: Duration) {
    let now = Instant::now();
    sleep_until(now + rest_of_period(steady_time(now), period)).await;
}

/// Returns when a periodic check should run next. If this process runs a cluster member, the time is aligned with the member's timers to
/// share wake-ups. Otherwise it is `now + period`, so that simulations do not depend on the wall clock.
pub fn next_check(period: Duration) -> Instant {
    let now = Instant::now();
    now + if START.get().is_some() { rest_of_period(steady_time(now), period) } else { period }
}

/// Returns the number of whole periods since the Unix epoch.
pub(crate) fn period_number(period: Duration) -> u128 {
    steady_time(Instant::now()).as_nanos().checked_div(period.as_nanos()).unwrap_or(0)
}

/// The time until the next multiple of `period`.
pub(crate) fn rest_of_period(elapsed: Duration, period: Duration) -> Duration {
    let nanos_into_period = elapsed.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    period.saturating_sub(Duration::from_nanos(u64::try_from(nanos_into_period).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn timers_that_begin_at_any_time_share_their_wake_ups() {
        let ms = Duration::from_millis;
        let ends = |now| [250, 500, 1000].map(|period| now + rest_of_period(now, ms(period)));
        let wake_ups: BTreeSet<_> = (0..1000).map(ms).flat_map(ends).collect();
        assert_eq!(wake_ups, BTreeSet::from([250, 500, 750, 1000].map(ms)));
    }
}
