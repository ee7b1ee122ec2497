//! How old a response is, and how long it may be used (RFC 9111 §4.2).
use std::time::Duration;

use http::header::{AGE, EXPIRES, HeaderMap, LAST_MODIFIED};
use http::{HeaderName, HeaderValue, StatusCode};

use crate::directives::{DirectiveScope, MAX_DELTA_SECONDS, ResponseDirectives};
use crate::refusal::refusal_by_directives;
use crate::structured::members;
use crate::{Policy, Times, Timestamp, date};

/// Maximum heuristic freshness lifetime of an error response, such as a 404.
const MAX_HEURISTIC_ERROR_TTL: Duration = Duration::from_mins(1);

/// The age and freshness lifetime of a stored response. They are derived from the headers once, so that a cache hit need not parse them.
///
/// ```
/// use std::time::Duration;
/// use http::{HeaderMap, HeaderValue, StatusCode, header::CACHE_CONTROL};
/// use straightway_caching::{Policy, Stored, Times, Timestamp};
///
/// let sent = Timestamp::from_unix_ms(1000);
/// let arrived = Timestamp::from_unix_ms(1200);
/// let mut headers = HeaderMap::new();
/// headers.insert(CACHE_CONTROL, HeaderValue::from_static("max-age=60"));
/// let times = Times::new(sent, arrived);
/// let stored = Stored::restore(&Policy::default(), StatusCode::OK, headers, &HeaderMap::new(), times);
///
/// let freshness = stored.freshness();
/// let now = Timestamp::from_unix_ms(11_500);
/// assert_eq!(freshness.age(now), Duration::from_millis(10_500));
/// assert!(freshness.is_fresh(now));
/// assert_eq!(freshness.ttl_seconds(now), 49);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Freshness {
    /// When the cache sent the request that fetched or last validated the response.
    pub(crate) requested: Timestamp,
    /// The response's `Age` header in seconds, or 0 if the header is absent or invalid.
    pub(crate) initial_age: u32,
    /// The freshness lifetime in seconds.
    pub(crate) lifetime: u32,
    /// For how many seconds the response may be served stale while it is revalidated in the background.
    pub(crate) stale_while_revalidate: u32,
    /// The response's `stale-if-error` in seconds. `None` if it has none.
    pub(crate) stale_if_error: Option<u32>,
    pub(crate) must_validate: bool,
    pub(crate) never_stale: bool,
    pub(crate) immutable: bool,
}

impl Freshness {
    /// Returns the response's age at `now`: its `Age` header plus the time since it was requested (RFC 9111 §4.2.3).
    ///
    /// `Date` is ignored, because responses from an origin with a slow clock would all look old. If the local clock was set back to before
    /// the request, the absolute time difference is used.
    pub fn age(&self, now: Timestamp) -> Duration {
        // Measure from the time of the request, so that the age includes the response delay. Use `abs_diff` in case the clock was set back,
        // because clamping to zero would keep the response fresh until the clock caught up.
        Duration::from_secs(self.initial_age.into()) + now.abs_diff(self.requested)
    }

    /// The freshness lifetime: the age at which the response becomes stale (RFC 9111 §4.2.1).
    pub fn lifetime(&self) -> Duration {
        Duration::from_secs(self.lifetime.into())
    }

    /// Whether the response is not stale yet (RFC 9111 §4.2).
    pub fn is_fresh(&self, now: Timestamp) -> bool {
        self.lifetime() > self.age(now)
    }

    /// Time for which the response has been stale. Zero as long as it is fresh.
    pub fn stale_for(&self, now: Timestamp) -> Duration {
        self.age(now).saturating_sub(self.lifetime())
    }

    /// Seconds until the response is stale, rounded down. Negative if it is stale already (RFC 9211 §2.4).
    pub fn ttl_seconds(&self, now: Timestamp) -> i64 {
        let left = self.lifetime().saturating_sub(self.age(now)).as_secs();
        let over = self.stale_for(now).as_millis().div_ceil(1000);
        i64::try_from(left).unwrap_or(i64::MAX) - i64::try_from(over).unwrap_or(i64::MAX)
    }

    /// Whether the response must be revalidated before each use, even while fresh. This is the case if it has `no-cache` (RFC 9111
    /// §5.2.2.4), was invalidated (RFC 9111 §4.4), or got a directive such as `no-store` in a [header update](crate::Stored::updated).
    pub fn must_validate(&self) -> bool {
        self.must_validate
    }

    /// Whether a directive forbids every use once the response is stale (RFC 9111 §4.2.4).
    pub(crate) fn never_stale(&self) -> bool {
        self.never_stale
    }

    /// Whether the response has the `immutable` directive, which promises that it does not change while fresh (RFC 8246 §2).
    pub(crate) fn is_immutable(&self) -> bool {
        self.immutable
    }

    pub(crate) fn stale_while_revalidate(&self) -> Duration {
        Duration::from_secs(self.stale_while_revalidate.into())
    }

    pub(crate) fn stale_if_error(&self) -> Option<Duration> {
        self.stale_if_error.map(|seconds| Duration::from_secs(seconds.into()))
    }

    /// Computes the freshness from the head of a response. `date` is the `Date` of the response, or
    /// the time of its arrival.
    pub(crate) fn derive(
        policy: &Policy,
        status: StatusCode,
        headers: &HeaderMap,
        directives: &ResponseDirectives,
        times: Times,
        date: Timestamp,
    ) -> Self {
        let lifetime = explicit_lifetime(headers, directives, date)
            .unwrap_or_else(|| implicit_lifetime(policy, status, headers, directives, date));
        let max_lifetime =
            if status.is_server_error() { policy.error_lifetime_max } else { MAX_DELTA_SECONDS };
        let no_cache = directives.no_cache == DirectiveScope::Everything;
        Self {
            requested: times.requested,
            initial_age: saturating_secs(age_value(headers)),
            lifetime: saturating_secs(lifetime.min(max_lifetime)),
            stale_while_revalidate: saturating_secs(
                directives.stale_while_revalidate.unwrap_or(policy.stale_while_revalidate),
            ),
            stale_if_error: directives.stale_if_error.map(saturating_secs),
            // A header update, such as a 304, can add `no-store` or `private` to a response that is already stored. The response must then
            // be revalidated before each use.
            must_validate: no_cache
                || times.validated.is_none()
                || refusal_by_directives(status, directives).is_some(),
            never_stale: directives.must_revalidate
                || directives.proxy_revalidate
                || directives.s_maxage.is_some(),
            immutable: directives.immutable,
        }
    }
}

/// Where the lifetime of a response comes from.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LifetimeSource {
    /// A targeted header such as `CDN-Cache-Control`; see [`Policy::targeted`].
    Targeted,
    /// The directive `s-maxage`.
    SMaxAge,
    /// The directive `max-age`.
    MaxAge,
    /// The field `Expires`.
    Expires,
    /// The lifetime is a configured default: [`Policy::default_lifetime`] or [`Policy::not_found_lifetime`].
    Policy,
    /// The lifetime is estimated from `Last-Modified`, and is zero if that header is absent.
    Heuristic,
}

impl Policy {
    /// Determines what sets the freshness lifetime of a response with this status and these headers.
    #[doc(hidden)]
    pub fn lifetime_source(&self, status: StatusCode, headers: &HeaderMap) -> LifetimeSource {
        let directives = ResponseDirectives::of(headers, &self.targeted);
        match explicit_lifetime(headers, &directives, Timestamp::from_unix_ms(0)) {
            Some(_) if directives.targeted => LifetimeSource::Targeted,
            Some(_) if directives.s_maxage.is_some() => LifetimeSource::SMaxAge,
            Some(_) if directives.max_age.is_some() => LifetimeSource::MaxAge,
            Some(_) => LifetimeSource::Expires,
            None if configured_lifetime(self, status).is_some() => LifetimeSource::Policy,
            None => LifetimeSource::Heuristic,
        }
    }
}

fn saturating_secs(time: Duration) -> u32 {
    u32::try_from(time.as_secs()).unwrap_or(u32::MAX)
}

/// Statuses that may be stored without explicit caching information (RFC 9110 §15.1).
pub(crate) fn is_heuristically_cacheable(status: StatusCode) -> bool {
    matches!(status.as_u16(), 200 | 203 | 204 | 206 | 300 | 301 | 308 | 404 | 405 | 410 | 414 | 501)
}

/// Parses the first value of the `Age` header. Returns zero if the value is absent or not a number (RFC 9111 §5.1).
fn age_value(headers: &HeaderMap) -> Duration {
    let mut lines = headers.get_all(AGE).iter().flat_map(|line| members(line.as_bytes()));
    let digits = lines.find(|member| !member.is_empty()).unwrap_or_default();
    let seconds = digits.iter().try_fold(0_u64, |sum, digit| {
        let digit = digit.is_ascii_digit().then(|| u64::from(digit - b'0'))?;
        Some(sum.saturating_mul(10).saturating_add(digit))
    });
    Duration::from_secs(seconds.unwrap_or_default()).min(MAX_DELTA_SECONDS)
}

/// Returns the freshness lifetime given by `s-maxage`, `max-age` or `Expires`, if any (RFC 9111 §4.2.1).
fn explicit_lifetime(
    headers: &HeaderMap,
    directives: &ResponseDirectives,
    date: Timestamp,
) -> Option<Duration> {
    directives.s_maxage.or(directives.max_age).or_else(|| {
        let mut lines = headers.get_all(EXPIRES).iter();
        let first = lines.next().filter(|_| !directives.targeted)?;
        // Treat the response as already expired if `Expires` is not a valid date or has conflicting values (RFC 9111 §5.3).
        let expires =
            date::parse(first.as_bytes(), date).filter(|_| lines.all(|line| line == first));
        Some(expires.map_or(Duration::ZERO, |expires| expires.since(date)))
    })
}

/// Computes the configured or heuristic lifetime for a response without an explicit lifetime (RFC 9111 §4.2.2).
fn implicit_lifetime(
    policy: &Policy,
    status: StatusCode,
    headers: &HeaderMap,
    directives: &ResponseDirectives,
    date: Timestamp,
) -> Duration {
    if !is_heuristically_cacheable(status) && !directives.public {
        return Duration::ZERO;
    }
    configured_lifetime(policy, status).unwrap_or_else(|| {
        let modified = date_of(headers, &LAST_MODIFIED, date).unwrap_or(date);
        let unchanged = date.since(modified).as_secs();
        let share = unchanged.saturating_mul(policy.heuristic_percent.into()) / 100;
        // Cap the lifetime of error responses. Their `Last-Modified` describes the error page, and says nothing about when the resource
        // will become available.
        let max_lifetime =
            if status.as_u16() < 400 { MAX_DELTA_SECONDS } else { MAX_HEURISTIC_ERROR_TTL };
        Duration::from_secs(share).min(policy.heuristic_max).min(max_lifetime)
    })
}

/// Returns the configured default lifetime for `status`, if any. It applies to responses without an explicit lifetime.
pub(crate) fn configured_lifetime(policy: &Policy, status: StatusCode) -> Option<Duration> {
    match status {
        StatusCode::NOT_FOUND | StatusCode::GONE => policy.not_found_lifetime,
        _ if status.as_u16() < 400 => policy.default_lifetime,
        _ => None,
    }
}

/// Parses the header `name` as an HTTP date. Returns `None` if the header is absent, repeated or malformed.
pub(crate) fn date_of(headers: &HeaderMap, name: &HeaderName, now: Timestamp) -> Option<Timestamp> {
    let mut lines = headers.get_all(name).iter().map(HeaderValue::as_bytes);
    let line = lines.next()?;
    if lines.next().is_some() { None } else { date::parse(line, now) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::{fields, seeded, stored, stored_as};

    const DATE: &str = "Date: Sun, 06 Nov 1994 08:00:00 GMT";

    fn lifetime_as(policy: &Policy, status: u16, response: &str) -> u64 {
        let times = stored("").times();
        let status = StatusCode::from_u16(status).expect("a status");
        let headers = fields(&format!("{DATE}\n{response}"));
        let stored = crate::Stored::restore(policy, status, headers, &HeaderMap::new(), times);
        stored.freshness().lifetime().as_secs()
    }

    #[test]
    fn the_first_source_of_a_lifetime_counts() {
        const LATER: &str = "Expires: Sun, 06 Nov 1994 08:01:00 GMT";
        const MODIFIED: &str = "Last-Modified: Sun, 06 Nov 1994 07:00:00 GMT";
        for (response, expected) in [
            ("Cache-Control: max-age=5, s-maxage=7", 7),
            ("Cache-Control: max-age=5, s-maxage=x", 0),
            (&format!("Cache-Control: max-age=5\n{LATER}"), 5),
            (&format!("Cache-Control: max-age=x\n{LATER}"), 0),
            (&format!("{LATER}\n{MODIFIED}"), 60),
            (&format!("{LATER}\n{LATER}"), 60),
            (&format!("{LATER}\nExpires: Sun, 06 Nov 1994 08:02:00 GMT"), 0),
            ("Expires: Sunday, 06-Nov-94 08:01:00 GMT", 60),
            ("Expires: Sun, 06 Nov 1994 07:59:00 GMT", 0),
            (&format!("Expires: 0\n{MODIFIED}"), 0),
            (&format!("Expires: -1\n{MODIFIED}"), 0),
            (MODIFIED, 360),
            ("Last-Modified: Sun, 06 Nov 1983 07:00:00 GMT", 86_400),
            ("Last-Modified: Sun, 06 Nov 1994 09:00:00 GMT", 0),
            ("", 0),
            // A targeted field replaces `Expires` too.
            (&format!("CDN-Cache-Control: max-age=9\n{LATER}"), 9),
            (&format!("CDN-Cache-Control: public\n{LATER}\n{MODIFIED}"), 360),
        ] {
            assert_eq!(lifetime_as(&Policy::default(), 200, response), expected, "{response}");
        }
    }

    #[test]
    fn the_status_limits_guesses() {
        const MODIFIED: &str = "Last-Modified: Sun, 06 Nov 1994 07:00:00 GMT";
        let chosen = Policy {
            default_lifetime: Some(Duration::from_secs(7)),
            not_found_lifetime: Some(Duration::from_secs(8)),
            ..Policy::default()
        };
        for (status, response, default, with_choice) in [
            (200, MODIFIED, 360, 7),
            (200, "", 0, 7),
            (301, "", 0, 7),
            (302, MODIFIED, 0, 0),
            (302, &format!("Cache-Control: public\n{MODIFIED}"), 360, 7),
            (404, MODIFIED, 60, 8),
            (410, "", 0, 8),
            (414, MODIFIED, 60, 60),
            (501, MODIFIED, 10, 10),
            (503, "Cache-Control: max-age=60", 10, 10),
            (200, "Cache-Control: max-age=60", 60, 60),
        ] {
            assert_eq!(lifetime_as(&Policy::default(), status, response), default, "{status}");
            assert_eq!(lifetime_as(&chosen, status, response), with_choice, "{status}");
        }
    }

    #[test]
    fn the_age_includes_other_caches_and_the_response_delay() {
        for (response, expected) in [
            ("", 0),
            ("Age: 30", 30),
            ("Age: 30, 0", 30),
            ("Age: 30\nAge: 0", 30),
            ("Age: , 30", 30),
            ("Age: 0030", 30),
            ("Age: 30.0", 0),
            ("Age: 30;x=1", 0),
            ("Age: -30", 0),
            ("Age: x, 30", 0),
            ("Age: 2147483649", 1 << 31),
            ("Age: 99999999999999999999999", 1 << 31),
        ] {
            let found = stored(response).freshness().age(Timestamp::from_unix_ms(2500));
            assert_eq!(found, Duration::from_millis(expected * 1000 + 2500), "{response}");
        }
        let policy = Policy::default();
        let times = Times::new(Timestamp::from_unix_ms(1000), Timestamp::from_unix_ms(4000));
        let stored = crate::Stored::restore(
            &policy,
            StatusCode::OK,
            fields("Cache-Control: max-age=10"),
            &HeaderMap::new(),
            times,
        );
        let age = |ms| stored.freshness().age(Timestamp::from_unix_ms(ms));
        assert_eq!(age(4000), Duration::from_secs(3), "the time of the request counts");
        assert_eq!(age(0), Duration::from_secs(1), "the clock went back");
        assert_eq!(stored.headers_at(Timestamp::from_unix_ms(10_999))[AGE], "9");
    }

    #[test]
    fn a_clock_that_went_back_keeps_nothing_fresh() {
        let hour = Timestamp::from_unix_ms(3_600_000);
        let headers = fields("Cache-Control: max-age=10");
        let times = Times::new(hour, hour);
        let stored = crate::Stored::restore(
            &Policy::default(),
            StatusCode::OK,
            headers,
            &HeaderMap::new(),
            times,
        );
        for (ms, expected) in [(3_600_000, true), (3_599_000, true), (3_590_000, false), (0, false)]
        {
            assert_eq!(stored.freshness().is_fresh(Timestamp::from_unix_ms(ms)), expected, "{ms}");
        }
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn any_age_is_read(text in "[0-9, \"x-]{0,24}", now in any::<u64>()) {
            let now = Timestamp::from_unix_ms(now);
            let stored = stored(&format!("Age: {text}"));
            prop_assert!(stored.freshness().age(now) >= now.since(Timestamp::from_unix_ms(0)));
            let age = stored.headers_at(now)[AGE].to_str().expect("digits").parse::<u64>();
            prop_assert!(age.expect("a number") <= 1 << 31);
        }
    }

    #[test]
    fn a_response_is_stale_at_the_end_of_its_lifetime() {
        let stored = stored("Cache-Control: max-age=10");
        for (ms, fresh, stale_for, ttl) in [
            (0, true, 0, 10),
            (1, true, 0, 9),
            (9999, true, 0, 0),
            (10_000, false, 0, 0),
            (10_001, false, 1, -1),
            (12_000, false, 2000, -2),
        ] {
            let freshness = stored.freshness();
            let now = Timestamp::from_unix_ms(ms);
            assert_eq!(freshness.is_fresh(now), fresh, "{ms}");
            assert_eq!(freshness.stale_for(now), Duration::from_millis(stale_for), "{ms}");
            assert_eq!(freshness.ttl_seconds(now), ttl, "{ms}");
        }
        let forever = Timestamp::from_unix_ms(u64::MAX);
        assert!(stored.freshness().ttl_seconds(forever) < 0);
    }

    #[test]
    fn a_stored_response_that_may_not_be_stored_is_validated() {
        for (status, directives, expected) in [
            (200, "max-age=5", false),
            (200, "max-age=5, no-cache", true),
            (200, "max-age=5, no-cache=a", false),
            (200, "max-age=5, no-store", true),
            (200, "max-age=5, no-store, must-understand", false),
            (599, "max-age=5, must-understand", true),
            (200, "max-age=5, private", true),
        ] {
            let stored = stored_as(status, &format!("Cache-Control: {directives}"));
            assert_eq!(stored.freshness().must_validate(), expected, "{directives}");
        }
    }

    #[test]
    fn freshness_is_small() {
        assert!(size_of::<Freshness>() <= 40);
    }
}
