//! The `Cache-Status` response header (RFC 9211).
use http::{HeaderName, HeaderValue};

/// The header's name; `http` has no constant for it.
pub const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

/// The object was served from the cache.
pub const HIT: HeaderValue = HeaderValue::from_static("straightway; hit");

/// The `Cache-Status` value for a miss that was forwarded to another server. Not for responses that the node generates itself, which must
/// not have `fwd` (RFC 9211 §2).
pub const MISS: HeaderValue = HeaderValue::from_static("straightway; fwd=miss");

/// The object was served from the cache of another member of the cluster.
pub const MEMBER_HIT: HeaderValue = HeaderValue::from_static("straightway; hit; detail=member");
