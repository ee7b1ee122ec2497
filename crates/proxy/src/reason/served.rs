//! The cache outcome of a proxied request, such as a hit or a miss.
use serde::{Deserialize, Serialize};

/// The cache outcome of a proxied request, such as a hit or a miss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum ProxyCacheOutcome {
    /// A fresh response was served from the cache.
    Hit,
    /// A stale response was served from the cache.
    Stale,
    /// A cached response was served after the origin confirmed that it is unchanged.
    Revalidated,
    /// The response was fetched from the origin.
    Miss,
    /// The request shared an origin fetch with other requests for the same response.
    Joined,
    /// The request bypassed the cache, because its method or the response is not cacheable.
    Bypass,
    /// The request failed because no origin responded.
    Failed,
}

impl ProxyCacheOutcome {
    /// All outcomes, in discriminant order.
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
