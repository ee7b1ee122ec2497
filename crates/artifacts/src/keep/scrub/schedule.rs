//! Decides when an object must be verified again, and how fast the scrubber reads. Times are seconds since the Unix epoch.
use std::time::Duration;

/// How long after a successful check an object is due to be verified again.
const CHECK_INTERVAL: Duration = Duration::from_hours(14 * 24);
/// Time limit for one round of background disk verification. A round starts no further file after this time, so that the next round can
/// pick up new files without waiting for a long backlog.
pub(in crate::keep) const MAX_ROUND_TIME: Duration = Duration::from_hours(1);
/// The scrub rate in bytes per second while clients are active. The scrubber reads faster if it could not otherwise verify all kept data in
/// time. Doubling this rate raises the p99 latency of cache hits by 10%.
const BUSY_BYTES_PER_SEC: u64 = 4 << 20;
/// While clients are active, the scrubber uses at most `1 / BUSY_TIME_DIVISOR` of the combined time of all disks.
const BUSY_TIME_DIVISOR: u32 = 10;
/// For rate limiting, each read counts as at least this many bytes, because smaller reads cost the disk just as much.
const MIN_STEP_BYTES: u64 = 64 << 10;

/// Whether an object last verified at `checked_at` must be verified again now. A time in the future comes from a wrong clock, and also
/// makes the object due.
pub(super) fn is_due(checked_at: Option<u32>, now: u32) -> bool {
    let age_secs = checked_at.and_then(|checked_at| now.checked_sub(checked_at));
    age_secs.is_none_or(|age_secs| u64::from(age_secs) >= CHECK_INTERVAL.as_secs())
}

/// The inputs for rate limiting the scrubber, which verifies kept files on disk in the background.
#[derive(Debug, Clone, Copy)]
pub(super) struct ScrubPace {
    pub(super) kept_bytes: u64,
    pub(super) disk_count: u32,
}

impl ScrubPace {
    /// Returns how long to sleep after a read of `bytes` that lasted `elapsed`. `has_clients` says whether clients are active, which adds a
    /// rate limit. A busy disk makes reads slower, and so lengthens the pauses too.
    pub(super) fn delay_after_read(
        self,
        elapsed: Duration,
        bytes: u64,
        has_clients: bool,
    ) -> Duration {
        if !has_clients {
            return elapsed;
        }
        // Read fast enough to verify everything in half the check interval. The margin allows for downtime and for a slow disk.
        let bytes_per_sec =
            BUSY_BYTES_PER_SEC.max(self.kept_bytes / (CHECK_INTERVAL.as_secs() / 2));
        let min_interval =
            Duration::from_micros(bytes.max(MIN_STEP_BYTES) * 1_000_000 / bytes_per_sec);
        (elapsed * BUSY_TIME_DIVISOR / self.disk_count.max(1))
            .max(min_interval)
            .saturating_sub(elapsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_due_without_a_check_in_the_last_two_weeks() {
        const DAY: u32 = 24 * 3600;
        let now = 100 * DAY;
        let checks = [None, Some(now - 14 * DAY), Some(now - 13 * DAY), Some(now), Some(now + DAY)];
        assert_eq!(checks.map(|checked| is_due(checked, now)), [true, true, false, false, true]);
    }

    #[test]
    fn clients_and_a_slow_disk_make_the_rest_longer_and_much_kept_content_shorter() {
        let ms = Duration::from_millis;
        let few = ScrubPace { kept_bytes: 1 << 30, disk_count: 1 };
        let many = ScrubPace { kept_bytes: 7 * 24 * 3600 * (50 << 20), disk_count: 1 };
        for (pace, took, has_clients, rest) in [
            (few, ms(1), false, ms(1)),
            (few, ms(1), true, ms(249)),
            (few, ms(50), true, ms(450)),
            (many, ms(1), true, ms(19)),
            (many, ms(10), true, ms(90)),
            (ScrubPace { disk_count: 4, ..many }, ms(10), true, ms(15)),
        ] {
            assert_eq!(
                pace.delay_after_read(took, 1 << 20, has_clients),
                rest,
                "{pace:?} after {took:?}"
            );
        }
    }
}
