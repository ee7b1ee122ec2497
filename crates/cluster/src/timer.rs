//! Periodic timers that expire together, because waking a thread costs more than most periodic checks do.
use std::sync::LazyLock;
use std::time::{Duration, Instant};

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Sleeps until the next multiple of `period`, counted from one moment for the whole process.
pub(crate) async fn next_period(period: Duration) {
    tokio::time::sleep(rest_of_period(EPOCH.elapsed(), period)).await;
}

fn rest_of_period(elapsed: Duration, period: Duration) -> Duration {
    let passed = elapsed.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    period.saturating_sub(Duration::from_nanos(u64::try_from(passed).unwrap_or(0)))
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
