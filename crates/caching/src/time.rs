//! Times on the wall clock.
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A time on the wall clock, in milliseconds since the Unix epoch.
///
/// Stored responses keep wall-clock times because these keep their meaning over a restart. This crate never reads a clock:
/// the caller passes the current time.
///
/// ```
/// use std::time::{Duration, SystemTime};
/// use straightway_caching::Timestamp;
///
/// let now = Timestamp::from(SystemTime::now());
/// let later = Timestamp::from_unix_ms(now.unix_ms() + 1500);
/// assert_eq!(later.since(now), Duration::from_millis(1500));
/// assert_eq!(now.since(later), Duration::ZERO);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(u64);

impl Timestamp {
    /// Creates a timestamp from milliseconds since the Unix epoch.
    pub const fn from_unix_ms(ms: u64) -> Self {
        Self(ms)
    }

    /// Milliseconds since the Unix epoch.
    pub const fn unix_ms(self) -> u64 {
        self.0
    }

    /// Returns `self - earlier`, or zero if the result would be negative, as after the clock was set back.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// The absolute difference between two timestamps.
    pub(crate) const fn abs_diff(self, other: Self) -> Duration {
        Duration::from_millis(self.0.abs_diff(other.0))
    }
}

/// Times before the Unix epoch become the epoch.
impl From<SystemTime> for Timestamp {
    fn from(time: SystemTime) -> Self {
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }
}

/// When a stored response was requested, received and last validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Times {
    /// When the cache sent the request that fetched or last validated the response. The response's age counts from this time.
    pub requested: Timestamp,
    /// When the head of the full response arrived. A validation does not change this time.
    pub received: Timestamp,
    /// When the origin last confirmed the response. `None`: it was invalidated, and must be validated before its next use.
    pub validated: Option<Timestamp>,
}

impl Times {
    /// The times of a response that has just arrived.
    pub fn new(requested: Timestamp, received: Timestamp) -> Self {
        Self { requested, received, validated: Some(received) }
    }
}
