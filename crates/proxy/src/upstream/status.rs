//! Classifies the status codes and rate limit headers of origin responses.
use http::header::{RETRY_AFTER, WARNING};
use http::{HeaderMap, HeaderName, StatusCode};

/// The meaning of a status for a cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StatusClass {
    /// Any status below 400: a success, a redirect or a 304.
    Found,
    Missing,
    /// Access is denied (401, 403 or 451). A bucket may also report a missing file this way.
    Denied,
    /// The origin is failing or throttling requests (408, 429 or 5xx).
    Outage,
    /// A 4xx status that rejects the request itself, for example its method, range or headers.
    BadRequest,
}

impl StatusClass {
    pub(crate) fn from_status(status: StatusCode) -> Self {
        match status.as_u16() {
            ..=399 => Self::Found,
            404 | 410 => Self::Missing,
            401 | 403 | 451 => Self::Denied,
            408 | 429 | 500.. => Self::Outage,
            _ => Self::BadRequest,
        }
    }
}

/// A response extension that means that a backup origin answered because another origin failed. A 404 with this extension does not prove
/// that the file is gone, because the failed origin might have it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FromBackup;

/// Whether `name` is a rate limit header.
pub(crate) fn is_rate_limit(name: &HeaderName) -> bool {
    name.as_str().contains("ratelimit")
}

/// Returns the `Retry-After`, `Warning` and rate limit headers from `headers`.
pub(crate) fn advisory_headers(headers: &HeaderMap) -> HeaderMap {
    let is_advisory = |name| is_rate_limit(name) || name == RETRY_AFTER || name == WARNING;
    let advice = headers.iter().filter(|(name, _)| is_advisory(name));
    advice.map(|(name, value)| (name.clone(), value.clone())).collect()
}
