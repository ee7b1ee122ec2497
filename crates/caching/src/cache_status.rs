//! The `Cache-Status` response field (RFC 9211).
use bytes::Bytes;
use http::{HeaderName, HeaderValue, StatusCode};

/// The `Cache-Status` header name, for which the `http` crate has no constant.
pub const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

/// Why a request goes to the origin (RFC 9211 §2.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Forward {
    /// The operator has turned caching off for this request.
    Bypass,
    /// The request method requires forwarding.
    Method,
    /// Nothing is stored for the URI.
    UriMiss,
    /// Responses are stored for the URI, but none matches the request on the `Vary` headers.
    VaryMiss,
    /// No stored response can be used, and the cache does not know whether the URI or `Vary` is the
    /// reason.
    Miss,
    /// A fresh response is stored, but the request does not allow its use.
    Request,
    /// The stored response is stale or must be validated.
    Stale,
    /// A partial response is stored, but it lacks some of the requested bytes.
    Partial,
}

impl Forward {
    /// Returns this reason as the value of the `fwd` parameter of `Cache-Status`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Bypass => "bypass",
            Self::Method => "method",
            Self::UriMiss => "uri-miss",
            Self::VaryMiss => "vary-miss",
            Self::Miss => "miss",
            Self::Request => "request",
            Self::Stale => "stale",
            Self::Partial => "partial",
        }
    }
}

/// How this cache handled a request.
///
/// Append the value to the response's `Cache-Status` header, so that the entries of other caches are preserved. Do not add it to a response
/// that the cache generated itself, such as a 504 (RFC 9211 §2).
///
/// ```
/// use http::StatusCode;
/// use straightway_caching::{CacheStatus, Forward};
///
/// assert_eq!(CacheStatus::hit(376).to_value("straightway"), "straightway; hit; ttl=376");
/// let validated = CacheStatus::forwarded(Forward::Stale).status(StatusCode::NOT_MODIFIED);
/// assert_eq!(validated.to_value("straightway"), "straightway; fwd=stale; fwd-status=304");
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheStatus {
    kind: Kind,
    detail: Option<&'static str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Hit { ttl: i64 },
    Forwarded { why: Forward, status: Option<StatusCode>, stored: bool, collapsed: Option<bool> },
}

impl CacheStatus {
    /// Creates the status for a cache hit. `ttl` is the response's remaining freshness lifetime in seconds.
    ///
    /// [`Freshness::ttl_seconds`](crate::Freshness::ttl_seconds) returns the `ttl`.
    pub fn hit(ttl: i64) -> Self {
        Self { kind: Kind::Hit { ttl }, detail: None }
    }

    /// Creates the status for a request that was forwarded to the origin for the reason `why`.
    pub fn forwarded(why: Forward) -> Self {
        let kind = Kind::Forwarded { why, status: None, stored: false, collapsed: None };
        Self { kind, detail: None }
    }

    /// Sets `fwd-status`, the origin's status code. Without it, recipients assume the status sent to the client. Ignored for a hit.
    #[must_use]
    pub fn status(mut self, answered: StatusCode) -> Self {
        if let Kind::Forwarded { status, .. } = &mut self.kind {
            *status = Some(answered);
        }
        self
    }

    /// Sets the `stored` parameter, which says that the response was cached. Ignored for a hit.
    #[must_use]
    pub fn stored(mut self) -> Self {
        if let Kind::Forwarded { stored, .. } = &mut self.kind {
            *stored = true;
        }
        self
    }

    /// Sets the `collapsed` parameter: this request waited for another request for the same URI. `usable` is whether that response could be
    /// reused. Ignored for a hit.
    #[must_use]
    pub fn collapsed(mut self, usable: bool) -> Self {
        if let Kind::Forwarded { collapsed, .. } = &mut self.kind {
            *collapsed = Some(usable);
        }
        self
    }

    /// Adds the implementation-specific `detail` parameter.
    #[must_use]
    pub fn detail(self, detail: &'static str) -> Self {
        Self { detail: Some(detail), ..self }
    }

    /// Serialises the `Cache-Status` header value, with `cache` as this cache's name. Characters that are not printable ASCII are omitted
    /// from the name and the detail.
    ///
    /// For a hit, the value changes only when `ttl` does, once a second. Callers can reuse it for all hits on the object until then.
    pub fn to_value(&self, cache: &str) -> HeaderValue {
        let mut text = Vec::with_capacity(96);
        push_token_or_string(&mut text, cache);
        match self.kind {
            Kind::Hit { ttl } => {
                text.extend_from_slice(b"; hit; ttl=");
                push_number(&mut text, ttl);
            }
            Kind::Forwarded { why, status, stored, collapsed } => {
                text.extend_from_slice(b"; fwd=");
                text.extend_from_slice(why.as_str().as_bytes());
                if let Some(status) = status {
                    text.extend_from_slice(b"; fwd-status=");
                    push_number(&mut text, status.as_u16().into());
                }
                text.extend_from_slice(if stored { b"; stored" } else { b"" });
                text.extend_from_slice(match collapsed {
                    Some(true) => b"; collapsed",
                    Some(false) => b"; collapsed=?0",
                    None => b"",
                });
            }
        }
        if let Some(detail) = self.detail {
            text.extend_from_slice(b"; detail=");
            push_token_or_string(&mut text, detail);
        }
        HeaderValue::from_maybe_shared(Bytes::from(text))
            .unwrap_or(HeaderValue::from_static("cache"))
    }
}

/// The largest integer allowed in an HTTP structured field (RFC 9651 §3.3.1).
const MAX_INTEGER: i64 = 999_999_999_999_999;

/// Appends `number` in decimal, clamped to the range of a structured field integer.
fn push_number(to: &mut Vec<u8>, number: i64) {
    let number = number.clamp(-MAX_INTEGER, MAX_INTEGER);
    if number < 0 {
        to.push(b'-');
    }
    let mut left = number.unsigned_abs();
    let mut power = 1;
    while left / power > 9 {
        power *= 10;
    }
    while power > 0 {
        to.push(b"0123456789"[usize::try_from(left / power).unwrap_or_default() % 10]);
        left %= power;
        power /= 10;
    }
}

/// Appends `text` as a structured field token if it is a valid token, and otherwise as a quoted string (RFC 9651 §3.3).
fn push_token_or_string(to: &mut Vec<u8>, text: &str) {
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~:/".contains(&byte);
    let begins = text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '*');
    if begins && text.bytes().all(is_token) {
        return to.extend_from_slice(text.as_bytes());
    }
    to.push(b'"');
    for byte in text.bytes().filter(|byte| matches!(byte, b' '..=b'~')) {
        if matches!(byte, b'"' | b'\\') {
            to.push(b'\\');
        }
        to.push(byte);
    }
    to.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_follow_the_table() {
        let forwarded = CacheStatus::forwarded;
        for (status, expected) in [
            (CacheStatus::hit(376), "a; hit; ttl=376"),
            (CacheStatus::hit(-12).detail("origin-error"), "a; hit; ttl=-12; detail=origin-error"),
            (CacheStatus::hit(i64::MIN), "a; hit; ttl=-999999999999999"),
            (CacheStatus::hit(1).stored().collapsed(true).status(StatusCode::OK), "a; hit; ttl=1"),
            (forwarded(Forward::UriMiss).stored(), "a; fwd=uri-miss; stored"),
            (forwarded(Forward::VaryMiss), "a; fwd=vary-miss"),
            (
                forwarded(Forward::Stale).status(StatusCode::OK).stored(),
                "a; fwd=stale; fwd-status=200; stored",
            ),
            (
                forwarded(Forward::Partial).status(StatusCode::PARTIAL_CONTENT),
                "a; fwd=partial; fwd-status=206",
            ),
            (forwarded(Forward::Request).collapsed(true), "a; fwd=request; collapsed"),
            (forwarded(Forward::Method).collapsed(false), "a; fwd=method; collapsed=?0"),
            (forwarded(Forward::Bypass), "a; fwd=bypass"),
            (forwarded(Forward::Miss), "a; fwd=miss"),
        ] {
            assert_eq!(status.to_value("a"), expected);
        }
    }

    #[test]
    fn names_that_are_no_tokens_are_quoted() {
        for (name, expected) in [
            ("cache-3.example.org", "cache-3.example.org; hit; ttl=0"),
            ("3.example.org", "\"3.example.org\"; hit; ttl=0"),
            ("My \"own\"\n\u{e9}", "\"My \\\"own\\\"\"; hit; ttl=0"),
            ("", "\"\"; hit; ttl=0"),
        ] {
            assert_eq!(CacheStatus::hit(0).to_value(name), expected);
        }
    }
}
