//! The wall clock, for times that members and clients exchange. Leases use [`crate::lease::boot_clock`].
use std::time::{SystemTime, UNIX_EPOCH};

/// Returns the current time, in milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}
