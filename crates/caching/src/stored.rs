//! The head of a stored response.
use http::header::{DATE, ETAG, HeaderMap, LAST_MODIFIED};
use http::{HeaderValue, StatusCode};

use crate::directives::ResponseDirectives;
use crate::freshness::date_of;
use crate::selecting::is_https;
use crate::selecting::{SelectingHeaders, extract_selecting_headers};
use crate::{Freshness, Policy, RequestHead, Times, Timestamp};

/// The head of a stored response: its status, headers and caching metadata. The caller stores the body separately.
///
/// Created by [`Policy::store`], which parses the cache directives. [`to_bytes`](Self::to_bytes) saves the parsed values, so
/// [`from_bytes`](Self::from_bytes) need not parse the directives again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) selecting: SelectingHeaders,
    pub(crate) times: Times,
    /// The value of the response's `Date` header, or the time when the response arrived if it has no usable `Date`.
    pub(crate) date: Timestamp,
    /// The `Last-Modified` of the response, if it is a date.
    pub(crate) modified: Option<Timestamp>,
    /// Whether `Last-Modified` is a strong validator, so that no other version can have the same
    /// date (RFC 9110 §8.8.2.2).
    pub(crate) has_strong_date: bool,
    pub(crate) freshness: Freshness,
    /// Whether the request that fetched or last validated the response had credentials.
    pub(crate) had_credentials: bool,
    /// Whether the request to the origin had `X-Forwarded-Proto: https`. `None` if the header was absent.
    pub(crate) is_https: Option<bool>,
}

impl Stored {
    /// Rebuilds a stored head from its status and headers, computing the lifetime with `policy`. In contrast,
    /// [`from_bytes`](Self::from_bytes) keeps the originally computed lifetime.
    ///
    /// `request` holds the original request's headers, prepared as [`RequestHead`] describes. Only the headers listed in `Vary` are kept.
    ///
    /// ```
    /// use straightway_caching::{Policy, Stored};
    ///
    /// // Applies changed settings to a response that was stored before.
    /// fn derive_again(policy: &Policy, old: &Stored) -> Stored {
    ///     Stored::restore(policy, old.status(), old.headers().clone(), &old.selecting(), old.times())
    /// }
    /// ```
    pub fn restore(
        policy: &Policy,
        status: StatusCode,
        headers: HeaderMap,
        request: &HeaderMap,
        times: Times,
    ) -> Self {
        let selecting = extract_selecting_headers(request, &headers);
        let directives = ResponseDirectives::of(&headers, &policy.targeted);
        Self::from_parts(policy, status, headers, selecting, times, &directives)
    }

    pub(crate) fn from_parts(
        policy: &Policy,
        status: StatusCode,
        headers: HeaderMap,
        selecting: SelectingHeaders,
        times: Times,
        directives: &ResponseDirectives,
    ) -> Self {
        let date = date_of(&headers, &DATE, times.received).unwrap_or(times.received);
        let freshness = Freshness::derive(policy, status, &headers, directives, times, date);
        let modified = date_of(&headers, &LAST_MODIFIED, date);
        // Judge the strength of `Last-Modified` by the time when the body was fetched. Revalidation advances `Date` without fetching a new
        // body, so cap it at the time of arrival.
        let made = date.min(times.received);
        let has_strong_date = modified.is_some_and(|modified| made.since(modified).as_secs() >= 1);
        Self {
            status,
            headers,
            selecting,
            times,
            date,
            modified,
            has_strong_date,
            freshness,
            had_credentials: false,
            is_https: None,
        }
    }

    /// Records whether the request that fetched or validated this response had credentials and used HTTPS.
    pub(crate) fn with_request_flags(self, request: &RequestHead<'_>) -> Self {
        Self {
            had_credentials: request.has_credentials(),
            is_https: is_https(request.sent()),
            ..self
        }
    }

    /// The status code. A partial (206) response is stored with status 200 (RFC 9111 §3.3).
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// The stored response headers. Their `Age` is not kept current, so use [`headers_at`](Self::headers_at) for the headers to send.
    pub fn headers(&self) -> &HeaderMap {
        &self.headers
    }

    /// The original request's values for the headers listed in `Vary`. Use them as the base of a background revalidation request.
    pub fn selecting(&self) -> HeaderMap {
        let fields = self.selecting.iter().flatten();
        fields.filter_map(|(name, value)| Some((name.clone(), value.clone()?))).collect()
    }

    /// Whether `Vary` names any field, or `*`.
    #[doc(hidden)]
    pub fn varies(&self) -> bool {
        self.selecting.as_ref().is_none_or(|fields| !fields.is_empty())
    }

    /// When the response was requested, received and confirmed.
    pub fn times(&self) -> Times {
        self.times
    }

    /// Returns the response's age and freshness lifetime.
    pub fn freshness(&self) -> &Freshness {
        &self.freshness
    }

    /// Returns an invalidated copy, which must be validated before its next use (RFC 9111 §4.4).
    #[must_use]
    pub fn invalidated(&self) -> Self {
        let times = Times { validated: None, ..self.times };
        let freshness = Freshness { must_validate: true, ..self.freshness };
        Self { times, freshness, ..self.clone() }
    }

    /// Returns a copy of this response that becomes stale at `time`, or earlier if its lifetime ends first. The copy has
    /// `stale-while-revalidate` disabled, but can still be served if the origin fails.
    ///
    /// This raises the age instead of zeroing the lifetime, because stricter sharing rules apply to responses that were never fresh. The
    /// higher `Age` also tells downstream caches that the response is stale.
    #[doc(hidden)]
    #[must_use]
    pub fn stale_since(&self, time: Timestamp) -> Self {
        let mut freshness = Freshness { stale_while_revalidate: 0, ..self.freshness };
        if freshness.is_fresh(time) {
            // Backdate the request by one second to reach the full lifetime. Setting `initial_age` to the full lifetime instead would mark
            // the response as never fresh.
            freshness.initial_age = freshness.lifetime - 1;
            freshness.requested = Timestamp::from_unix_ms(time.unix_ms().saturating_sub(1000));
        }
        Self { freshness, ..self.clone() }
    }

    pub(crate) fn etag(&self) -> Option<&HeaderValue> {
        self.headers.get(ETAG)
    }

    /// `Last-Modified`, if it is a strong validator.
    pub(crate) fn strong_date(&self) -> Option<Timestamp> {
        self.modified.filter(|_| self.has_strong_date)
    }

    pub(crate) fn has_validator(&self) -> bool {
        self.headers.contains_key(ETAG) || self.headers.contains_key(LAST_MODIFIED)
    }
}

/// Lets the caching functions accept slices of `Stored`, `Arc<Stored>` or a caller's wrapper type.
impl AsRef<Stored> for Stored {
    fn as_ref(&self) -> &Stored {
        self
    }
}
