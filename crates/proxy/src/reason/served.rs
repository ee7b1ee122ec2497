//! How a request behind a route was answered.
use serde::{Deserialize, Serialize};

/// How a request behind a route was answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum Served {
    /// From the cache, fresh.
    Hit,
    /// From the cache, stale.
    Stale,
    /// From the cache, after the origin said that nothing has changed.
    Revalidated,
    /// By the origin.
    Miss,
    /// By the origin, together with other requests for the same response.
    Joined,
    /// By the origin, without the cache: because of the method, or because the response must not be stored.
    Bypass,
    /// Not at all: no origin answered.
    Failed,
}

impl Served {
    /// All outcomes, in the order of their numbers.
    pub const ALL: [Self; 7] = [
        Self::Hit,
        Self::Stale,
        Self::Revalidated,
        Self::Miss,
        Self::Joined,
        Self::Bypass,
        Self::Failed,
    ];

    /// Whether the body comes from the cache.
    pub fn is_from_cache(self) -> bool {
        matches!(self, Self::Hit | Self::Stale | Self::Revalidated)
    }

    /// Whether the client had to wait for the origin before the response began.
    pub fn waits_for_origin(self) -> bool {
        !matches!(self, Self::Hit | Self::Stale)
    }

    /// The name in metrics and in the access log.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hit => "hit",
            Self::Stale => "stale",
            Self::Revalidated => "revalidated",
            Self::Miss => "miss",
            Self::Joined => "joined",
            Self::Bypass => "bypass",
            Self::Failed => "failed",
        }
    }
}
