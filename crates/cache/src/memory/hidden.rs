//! [`HiddenLimit`] keeps the RAM cache below a cgroup memory limit that the process cannot read, such as a limit set outside its container.
//!
//! The probe is a *ballast*: memory that the kernel reclaims before it kills a process in a full cgroup. If a refilled ballast does not fit
//! either, the cgroup is full. The kernel also reclaims the ballast before active page cache, so those pages count as used.
//!
//! The ballast stays allocated, because sockets and other processes keep changing the free memory. Like a TCP congestion window, the RAM
//! cache shrinks by a fraction whenever the cgroup is full, and grows back slowly.
use std::io;
use std::time::{Duration, Instant};

use crate::sys::ballast::Ballast;

const BALLAST_BYTES: usize = 64 << 20;
/// Interval between checks of the ballast (reclaimable probe memory). Also the time that the RAM cache gets to shrink before the ballast is
/// refilled.
pub(super) const BALLAST_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum useful size of frames (the RAM cache), in bytes. A smaller size is not worth the cost of probing for the memory limit.
const MIN_USEFUL_BYTES: u64 = 16 << 20;
/// Sets how fast the RAM cache's limit recovers after a full cgroup has forced it down. At this rate, growing from zero to the previous
/// peak takes this many seconds.
const REGROWTH_SECONDS: u64 = 256;
const MIN_GROWTH_BYTES_PER_SECOND: u64 = 2 << 20;

/// Detects a cgroup memory limit that the process cannot read. It holds a *ballast*: probe memory that the kernel reclaims when the cgroup
/// is full.
#[derive(Debug, Default)]
pub(super) struct HiddenLimit {
    ballast: Option<Ballast>,
    cutback: Option<LimitReduction>,
}

/// The reduction of the RAM cache's limit that was made when the cgroup was last found full.
#[derive(Debug, Clone, Copy)]
struct LimitReduction {
    reduced_at: Instant,
    /// The RAM cache's limit right after the reduction, in bytes.
    reduced_limit: u64,
    /// The largest size of the RAM cache at which the cgroup was found full, in bytes.
    peak_bytes: u64,
}

impl LimitReduction {
    /// Computes the reduced limit as `resident_bytes - missing_bytes - resident_bytes / 4`. `resident_bytes` is the RAM cache's size, and
    /// `missing_bytes` is the part of the ballast (reclaimable probe memory) that did not fit.
    fn new(
        previous: Option<Self>,
        resident_bytes: u64,
        missing_bytes: u64,
        reduced_at: Instant,
    ) -> Self {
        let peak_bytes =
            previous.map_or(resident_bytes, |previous| previous.peak_bytes.max(resident_bytes));
        Self {
            reduced_at,
            reduced_limit: resident_bytes.saturating_sub(missing_bytes + resident_bytes / 4),
            peak_bytes,
        }
    }

    fn ceiling(self, now: Instant) -> u64 {
        let bytes_per_second =
            (self.peak_bytes / REGROWTH_SECONDS).max(MIN_GROWTH_BYTES_PER_SECOND);
        let regrown_bytes = bytes_per_second
            .saturating_mul(now.saturating_duration_since(self.reduced_at).as_secs());
        Some(self.reduced_limit.saturating_add(regrown_bytes))
            .filter(|bytes| *bytes >= MIN_USEFUL_BYTES)
            .unwrap_or(0)
    }
}

impl HiddenLimit {
    /// The current memory limit for frames (the RAM cache), in bytes. `u64::MAX` if the cgroup was never found full.
    pub(super) fn ceiling(&self) -> u64 {
        self.cutback.map_or(u64::MAX, |cutback| cutback.ceiling(Instant::now()))
    }

    /// Whether the cgroup was ever found full.
    pub(super) fn was_reached(&self) -> bool {
        self.cutback.is_some()
    }

    /// Whether the RAM cache must stop allocating. True for one [`BALLAST_CHECK_INTERVAL`] after the cgroup was found full, and while the
    /// RAM cache's limit is zero.
    pub(super) fn is_full(&self) -> bool {
        self.cutback.is_some_and(|cutback| cutback.reduced_at.elapsed() < BALLAST_CHECK_INTERVAL)
            || self.ceiling() == 0
    }

    /// Whether the ballast (reclaimable probe memory) is fully resident, which shows that the cgroup has that much to spare. Makes a system
    /// call.
    pub(super) fn has_ballast(&mut self) -> bool {
        self.ballast.as_mut().is_some_and(|ballast| ballast.resident().ok() == Some(BALLAST_BYTES))
    }

    /// Refills the ballast (reclaimable probe memory), and returns the number of bytes that did not fit into the cgroup. Does nothing and
    /// returns 0 if the ballast is intact, or if the cgroup is already known to be full.
    pub(super) fn restore_ballast(&mut self) -> u64 {
        if self.is_full() || self.has_ballast() {
            return 0;
        }
        // Refill before concluding that the cgroup is full, because page cache churn also displaces an old ballast. Treat an error as
        // nothing fitting, because growing blindly could get the process killed.
        let mut refill_shortfall = || (BALLAST_BYTES - self.refill_ballast().unwrap_or(0)) as u64;
        // Confirm a shortfall with a second refill. Proactive reclaim sometimes takes new pages even when no limit is reached.
        if refill_shortfall() == 0 { 0 } else { refill_shortfall() }
    }

    /// Lowers the RAM cache's limit after the cgroup was found full. `resident_bytes` is the RAM cache's size in bytes. `missing_bytes` is
    /// the number of bytes of ballast (reclaimable probe memory) that did not fit into the cgroup.
    pub(super) fn reduce_limit(&mut self, resident_bytes: u64, missing_bytes: u64) {
        let cutback =
            LimitReduction::new(self.cutback, resident_bytes, missing_bytes, Instant::now());
        if self.cutback.replace(cutback).is_none() {
            tracing::warn!(
                "the cgroup is full, and its limit cannot be read in /sys/fs/cgroup; frames take at most {} MiB for now",
                cutback.reduced_limit >> 20
            );
        }
    }

    /// Frees the ballast (reclaimable probe memory), which is not needed while the RAM cache is empty.
    pub(super) fn free_ballast(&mut self) {
        self.ballast = None;
    }

    /// Refills the ballast (reclaimable probe memory), and returns how many of its bytes stayed resident.
    fn refill_ballast(&mut self) -> io::Result<usize> {
        let ballast = match &mut self.ballast {
            Some(ballast) => ballast,
            none => none.insert(Ballast::new(BALLAST_BYTES)?),
        };
        ballast.renew()?;
        ballast.resident()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_lose_a_quarter_and_what_is_missing_and_grow_back() {
        let now = Instant::now();
        let mib_after = |cutback: LimitReduction| {
            [0, 1, 10].map(|seconds| cutback.ceiling(now + Duration::from_secs(seconds)) >> 20)
        };
        let first = LimitReduction::new(None, 2048 << 20, 36 << 20, now);
        assert_eq!(mib_after(first), [1500, 1508, 1580]);
        assert_eq!(
            mib_after(LimitReduction::new(Some(first), 40 << 20, 64 << 20, now)),
            [0, 0, 80]
        );
        assert_eq!(mib_after(LimitReduction::new(None, 0, 2 << 20, now)), [0, 0, 20]);
    }
}
