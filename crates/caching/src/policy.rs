//! The choices that the standards leave to the operator of a cache.
use std::time::Duration;

use http::HeaderName;

/// `CDN-Cache-Control` (RFC 9213 §3); `http` has no constant for it.
pub(crate) const CDN_CACHE_CONTROL: HeaderName = HeaderName::from_static("cdn-cache-control");

/// The operator's settings for a shared cache. Its methods apply the HTTP caching rules with these settings.
///
/// | method | question |
/// |---|---|
/// | [`look_up`](Self::look_up) | Can a stored response answer this request? |
/// | [`reconcile`](Self::reconcile) | What does the origin's response do to the stored ones? |
/// | [`store`](Self::store) | May this response be stored? |
/// | [`may_share`](Self::may_share) | May a response answer a request that did not cause it? |
/// | [`may_serve_on_error`](Self::may_serve_on_error) | May a stored response stand in for an origin that fails? |
///
/// ```
/// use std::time::Duration;
/// use straightway_caching::Policy;
///
/// let mut policy = Policy::default();
/// policy.default_lifetime = Some(Duration::from_secs(600));
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Policy {
    /// Fields that replace `Cache-Control` and `Expires` for this cache, the most important one first (RFC 9213 §2.2).
    /// Default: `CDN-Cache-Control`.
    pub targeted: Vec<HeaderName>,
    /// The heuristic lifetime for responses without an explicit lifetime, as a percentage of the time since `Last-Modified` (RFC 9111
    /// §4.2.2). Default: 10.
    pub heuristic_percent: u32,
    /// Maximum freshness lifetime that is estimated from `Last-Modified`. Default: one day.
    pub heuristic_max: Duration,
    /// The lifetime for successful responses and redirects without an explicit lifetime. Default: `None`, which uses the heuristic.
    pub default_lifetime: Option<Duration>,
    /// The lifetime for 404 and 410 responses without an explicit lifetime. Default: `None`, which uses the heuristic (at most one minute
    /// for errors).
    pub not_found_lifetime: Option<Duration>,
    /// Maximum lifetime of a 5xx response, regardless of its headers. Default: 10 seconds.
    pub error_lifetime_max: Duration,
    /// How long a stale response may be served during background revalidation, unless the response sets its own limit (RFC 5861 §3).
    /// Changing this setting affects only responses that are stored or updated later. Default: zero.
    pub stale_while_revalidate: Duration,
    /// How long a stale response may be used if the origin cannot be reached or answers 429, 502,
    /// 503 or 504, unless the response sets its own limit (RFC 9111 §4.2.4). A change applies to
    /// all stored responses at once. Default: one hour.
    pub stale_if_error: Duration,
    /// Minimum time since a fresh response's last validation before a client may force another. This stops clients from sending every
    /// request to the origin. Default: one second. [`Duration::MAX`] disables client-forced validation.
    pub client_validation_interval: Duration,
    /// Whether the cache keeps `Set-Cookie`. Default: false, so that one client's cookie
    /// is not given to others.
    pub keep_set_cookie: bool,
    /// Whether a response with `Vary: Accept-Language` also matches any request whose preferred language is the response's
    /// `Content-Language`. This saves origin requests, but deviates from RFC 9111 §4.1, which requires matching `Accept-Language` headers.
    /// Default: false.
    pub match_language: bool,
    /// Whether a response with `Vary: Accept-Encoding` also matches a request whose `Accept-Encoding` differs but selects the same content
    /// coding ([`Stored::shared_coding`](crate::Stored::shared_coding)). Default: false.
    pub match_encoding: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            targeted: vec![CDN_CACHE_CONTROL],
            heuristic_percent: 10,
            heuristic_max: Duration::from_hours(24),
            default_lifetime: None,
            not_found_lifetime: None,
            error_lifetime_max: Duration::from_secs(10),
            stale_while_revalidate: Duration::ZERO,
            stale_if_error: Duration::from_hours(1),
            client_validation_interval: Duration::from_secs(1),
            keep_set_cookie: false,
            match_language: false,
            match_encoding: false,
        }
    }
}
