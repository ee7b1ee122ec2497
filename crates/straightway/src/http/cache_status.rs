//! The `Cache-Status` response header (RFC 9211).
use http::{HeaderName, HeaderValue};

/// The name of the `Cache-Status` header, which the `http` crate does not define.
pub const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

/// The `Cache-Status` value for an object served from this node's cache.
pub const HIT: HeaderValue = HeaderValue::from_static("straightway; hit");

/// The `Cache-Status` value for a miss that was forwarded to another server. Not for responses that the node generates itself, which must
/// not have `fwd` (RFC 9211 §2).
pub const MISS: HeaderValue = HeaderValue::from_static("straightway; fwd=miss");

/// The `Cache-Status` value for an object served from another cluster member's cache.
pub const MEMBER_HIT: HeaderValue = HeaderValue::from_static("straightway; hit; detail=member");
