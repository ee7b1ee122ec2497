//! Timestamps for leases and for the mesh's probes between members.
use std::time::Duration;

/// A monotonic timestamp in nanoseconds since boot, including time spent suspended; see [`boot_clock`](super::boot_clock).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct BootTime(pub u64);

impl BootTime {
    /// Returns this time plus `duration`, saturating on overflow.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        let nanoseconds = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(nanoseconds))
    }

    /// Returns `self - earlier`, or zero if the result would be negative.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}
