//! Whether a stored response can answer a request (RFC 9111 §4).
use std::time::Duration;

use http::{Method, StatusCode};

use crate::{Forward, Policy, RequestDirectives, RequestHead, Stored, Timestamp};

/// How to answer a request.
///
/// Before a stored response is sent, [`Stored::answer`] applies the client's conditions and range to it.
#[derive(Debug, PartialEq, Eq)]
pub enum Lookup<'a, V = Stored> {
    /// Send this stored response.
    Serve(&'a V),
    /// Send this stored response now, and validate it in the background (RFC 5861 §3).
    ServeAndValidate(&'a V),
    /// Revalidate this stored response before sending it. Build the request with [`Stored::make_conditional`], and pass the origin's
    /// response to [`Policy::reconcile`].
    Validate(&'a V, Forward),
    /// Forward the request to the origin, because no stored response matches or the method cannot be served from a cache.
    Forward(Forward),
    /// Respond with 504, because the request has `only-if-cached` and no stored response is usable (RFC 9111 §5.2.1.7).
    Unavailable,
}

/// How an origin failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The origin could not be reached, or did not answer in time.
    Unreachable,
    /// The origin answered with this status.
    Status(StatusCode),
}

impl Policy {
    /// Decides how to answer a request, given all stored responses with its URI.
    ///
    /// Finding a fresh response does not allocate, unless the request repeats a header that the response lists in `Vary`.
    ///
    /// ```
    /// use straightway_caching::{Forward, Lookup, Policy, Stored, Timestamp};
    ///
    /// let request = http::Request::get("/a").body(())?;
    /// let variants: [Stored; 0] = [];
    /// let now = Timestamp::from_unix_ms(1000);
    /// let found = Policy::default().look_up(&(&request).into(), &variants, now);
    /// assert_eq!(found, Lookup::Forward(Forward::UriMiss));
    /// # Ok::<(), http::Error>(())
    /// ```
    pub fn look_up<'a, V: AsRef<Stored>>(
        &self,
        request: &RequestHead<'_>,
        variants: &'a [V],
        now: Timestamp,
    ) -> Lookup<'a, V> {
        // Only `GET` and `HEAD` can be served from the cache, so forward other methods without further checks (RFC 9111 §4).
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return Lookup::Forward(Forward::Method);
        }
        let directives = request.directives();
        let found = match self.select(request.sent(), variants) {
            Some(variant) => self.evaluate_variant(&directives, variant, now),
            None if variants.is_empty() => Lookup::Forward(Forward::UriMiss),
            None => Lookup::Forward(Forward::VaryMiss),
        };
        match found {
            Lookup::Validate(..) | Lookup::Forward(_) if directives.only_if_cached => {
                Lookup::Unavailable
            }
            found => found,
        }
    }

    fn evaluate_variant<'a, V: AsRef<Stored>>(
        &self,
        request: &RequestDirectives,
        variant: &'a V,
        now: Timestamp,
    ) -> Lookup<'a, V> {
        let stored = variant.as_ref();
        let freshness = stored.freshness();
        if freshness.must_validate() {
            return Lookup::Validate(variant, Forward::Stale);
        }
        let unwanted = request.no_cache || is_too_old(request, stored, now);
        if freshness.is_fresh(now) {
            let validate = unwanted && self.may_force_validation(request, stored, now);
            return if validate {
                Lookup::Validate(variant, Forward::Request)
            } else {
                Lookup::Serve(variant)
            };
        }
        // A client that sends `max-age` without `max-stale` does not accept a stale response (RFC 9111 §5.2.1.1).
        let unwanted = unwanted || request.max_age.is_some() && request.max_stale.is_none();
        if !unwanted && !freshness.never_stale() {
            let stale_for = freshness.stale_for(now);
            if request.max_stale.is_some_and(|limit| allows_staleness(limit, stale_for)) {
                return Lookup::Serve(variant);
            }
            if allows_staleness(freshness.stale_while_revalidate(), stale_for) {
                return Lookup::ServeAndValidate(variant);
            }
        }
        Lookup::Validate(variant, Forward::Stale)
    }

    /// Whether a client may force revalidation of a fresh response. The response must have a validator. If it is `immutable`, the request
    /// must have `no-cache`. Forced revalidations are also rate-limited, because each costs an origin request.
    fn may_force_validation(
        &self,
        request: &RequestDirectives,
        stored: &Stored,
        now: Timestamp,
    ) -> bool {
        let validated = stored.times().validated;
        let is_due =
            validated.is_none_or(|time| now.abs_diff(time) >= self.client_validation_interval);
        // An `immutable` response does not change while fresh, so revalidate it only if the client insists with `no-cache` (RFC 8246 §2.1).
        let is_pointless = stored.freshness().is_immutable() && !request.no_cache;
        stored.has_validator() && is_due && !is_pointless
    }

    /// Whether a stored response may be sent because the origin failed to validate it (RFC 9111 §4.2.4, RFC 5861 §4).
    ///
    /// If this returns `false`, send the origin's error response, or 504 if the origin did not respond.
    pub fn may_serve_on_error(
        &self,
        request: &RequestHead<'_>,
        stored: &Stored,
        failure: Failure,
        now: Timestamp,
    ) -> bool {
        let status = match failure {
            Failure::Unreachable => 504,
            Failure::Status(status) => status.as_u16(),
        };
        let freshness = stored.freshness();
        if !matches!(status, 429 | 500 | 502 | 503 | 504) || freshness.must_validate() {
            return false;
        }
        if freshness.is_fresh(now) {
            return true;
        }
        // A 500 is often caused by the request rather than an outage, so serve a stale response only with an explicit `stale-if-error`
        // directive.
        let default = if status == 500 { None } else { Some(self.stale_if_error) };
        let limit = freshness.stale_if_error().or(default);
        let limit = limit.max(request.directives().stale_if_error);
        !freshness.never_stale()
            && limit.is_some_and(|limit| allows_staleness(limit, freshness.stale_for(now)))
    }
}

/// Whether `stale_for` is within `limit`. A zero limit forbids stale responses altogether, even if `stale_for` is zero.
fn allows_staleness(limit: Duration, stale_for: Duration) -> bool {
    !limit.is_zero() && stale_for <= limit
}

/// Whether `stored` fails the request's `max-age` or `min-fresh` directive (RFC 9111 §5.2.1.1, §5.2.1.3).
fn is_too_old(request: &RequestDirectives, stored: &Stored, now: Timestamp) -> bool {
    if request.max_age.is_none() && request.min_fresh.is_none() {
        return false;
    }
    let freshness = stored.freshness();
    let age = freshness.age(now);
    let left: Duration = freshness.lifetime().saturating_sub(age);
    request.max_age.is_some_and(|max_age| age > max_age)
        || request.min_fresh.is_some_and(|least| left < least)
}

#[cfg(test)]
mod tests {
    use http::Uri;

    use super::*;
    use crate::Times;
    use crate::tests::{fields, stored};

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_unix_ms(seconds * 1000)
    }

    fn look_up(request: &str, response: &str, age: u64) -> &'static str {
        let variants = [stored(&format!("Vary: x\n{response}"))];
        let request = fields(request);
        let target = Uri::from_static("/");
        let request = RequestHead::new(&Method::GET, &target, &request);
        match Policy::default().look_up(&request, &variants, at(age)) {
            Lookup::Serve(_) => "serve",
            Lookup::ServeAndValidate(_) => "serve and validate",
            Lookup::Validate(_, Forward::Request) => "validate for the client",
            Lookup::Validate(_, reason) => {
                assert_eq!(reason, Forward::Stale);
                "validate"
            }
            Lookup::Forward(reason) => {
                assert_eq!(reason, Forward::VaryMiss);
                "forward"
            }
            Lookup::Unavailable => "unavailable",
        }
    }

    #[test]
    fn directives_of_the_response_decide() {
        for (directives, age, expected) in [
            ("max-age=10", 9, "serve"),
            ("max-age=10", 10, "validate"),
            ("max-age=10, no-cache", 0, "validate"),
            ("max-age=10, no-cache=\"a\"", 9, "serve"),
            ("max-age=10, stale-while-revalidate=5", 15, "serve and validate"),
            ("max-age=10, stale-while-revalidate=5", 16, "validate"),
            ("max-age=10, stale-while-revalidate=5, must-revalidate", 11, "validate"),
            ("max-age=10, stale-while-revalidate=5, proxy-revalidate", 11, "validate"),
            ("s-maxage=10, stale-while-revalidate=5", 11, "validate"),
            ("max-age=10, stale-while-revalidate=5, no-cache", 11, "validate"),
            ("max-age=10, immutable", 10, "validate"),
        ] {
            let found = look_up("", &format!("Cache-Control: {directives}\nETag: \"a\""), age);
            assert_eq!(found, expected, "{directives} after {age} s");
        }
    }

    #[test]
    fn directives_of_the_request_are_advice() {
        const TAGGED: &str = "Cache-Control: max-age=10\nETag: \"a\"";
        const PLAIN: &str = "Cache-Control: max-age=10";
        const ETERNAL: &str = "Cache-Control: max-age=10, immutable\nETag: \"a\"";
        const STRICT: &str = "Cache-Control: max-age=10, must-revalidate\nETag: \"a\"";
        const LENIENT: &str = "Cache-Control: max-age=10, stale-while-revalidate=9\nETag: \"a\"";
        for (request, response, age, expected) in [
            ("no-cache", TAGGED, 5, "validate for the client"),
            ("no-cache", TAGGED, 0, "serve"),
            ("no-cache", PLAIN, 5, "serve"),
            ("no-cache", ETERNAL, 5, "validate for the client"),
            ("max-age=0", TAGGED, 5, "validate for the client"),
            ("max-age=0", ETERNAL, 5, "serve"),
            ("max-age=5", TAGGED, 5, "serve"),
            ("max-age=4", TAGGED, 5, "validate for the client"),
            ("min-fresh=5", TAGGED, 5, "serve"),
            ("min-fresh=6", TAGGED, 5, "validate for the client"),
            ("max-stale", TAGGED, 1_000_000, "serve"),
            ("max-stale=5", TAGGED, 15, "serve"),
            ("max-stale=5", TAGGED, 16, "validate"),
            ("max-stale=5", STRICT, 11, "validate"),
            ("max-stale=5, max-age=10", TAGGED, 12, "validate"),
            ("max-stale=5, max-age=20", TAGGED, 12, "serve"),
            ("max-age=20", LENIENT, 12, "validate"),
            ("no-cache", LENIENT, 12, "validate"),
            ("no-store", TAGGED, 5, "serve"),
            ("only-if-cached", TAGGED, 5, "serve"),
            ("only-if-cached", TAGGED, 10, "unavailable"),
            ("only-if-cached, max-stale", TAGGED, 10, "serve"),
            ("only-if-cached", LENIENT, 12, "serve and validate"),
        ] {
            let found = look_up(&format!("Cache-Control: {request}"), response, age);
            assert_eq!(found, expected, "{request}: {response} after {age} s");
        }
        assert_eq!(look_up("X: 1", PLAIN, 5), "forward");
        assert_eq!(look_up("X: 1\nCache-Control: only-if-cached", PLAIN, 5), "unavailable");
    }

    #[test]
    fn clients_get_a_validation_after_the_clock_went_back() {
        let headers = fields("Cache-Control: max-age=100\nETag: \"a\"");
        let policy = Policy::default();
        let times = Times::new(at(60), at(60));
        let variants = [Stored::restore(&policy, StatusCode::OK, headers, &fields(""), times)];
        let headers = fields("Cache-Control: no-cache");
        let target = Uri::from_static("/");
        let request = RequestHead::new(&Method::GET, &target, &headers);
        let found = policy.look_up(&request, &variants, at(30));
        assert_eq!(found, Lookup::Validate(&variants[0], Forward::Request));
    }

    #[test]
    fn other_methods_are_forwarded() {
        let variants = [stored("Cache-Control: max-age=10")];
        let headers = fields("");
        let target = Uri::from_static("/");
        for method in [Method::POST, Method::OPTIONS, Method::DELETE] {
            let request = RequestHead::new(&method, &target, &headers);
            let found = Policy::default().look_up(&request, &variants, at(1));
            assert_eq!(found, Lookup::Forward(Forward::Method));
        }
        let request = RequestHead::new(&Method::HEAD, &target, &headers);
        let found = Policy::default().look_up(&request, &variants, at(1));
        assert_eq!(found, Lookup::Serve(&variants[0]));
    }

    #[test]
    fn an_invalidated_response_is_never_sent_without_validation() {
        let policy = Policy::default();
        let stored = stored("Cache-Control: max-age=10").invalidated();
        let headers = fields("Cache-Control: max-stale");
        let target = Uri::from_static("/");
        let request = RequestHead::new(&Method::GET, &target, &headers);
        let variants = [stored];
        let found = policy.look_up(&request, &variants, at(1));
        assert_eq!(found, Lookup::Validate(&variants[0], Forward::Stale));
        assert!(!policy.may_serve_on_error(&request, &variants[0], Failure::Unreachable, at(1)));
    }

    #[test]
    fn a_stale_response_stands_in_for_an_origin_that_fails() {
        let may = |request: &str, directives: &str, status: Option<u16>, age| {
            let stored = stored(&format!("Cache-Control: max-age=10{directives}"));
            let headers = fields(request);
            let target = Uri::from_static("/");
            let request = RequestHead::new(&Method::GET, &target, &headers);
            let status = status.map(|status| StatusCode::from_u16(status).expect("a status"));
            let failure = status.map_or(Failure::Unreachable, Failure::Status);
            Policy::default().may_serve_on_error(&request, &stored, failure, at(age))
        };
        for (directives, status, age, expected) in [
            ("", None, 3610, true),
            ("", None, 3611, false),
            ("", Some(502), 3610, true),
            ("", Some(503), 3610, true),
            ("", Some(504), 3610, true),
            ("", Some(500), 11, false),
            ("", Some(500), 9, true),
            ("", Some(501), 9, false),
            ("", Some(404), 9, false),
            (", stale-if-error=5", Some(500), 15, true),
            (", stale-if-error=5", Some(500), 16, false),
            (", stale-if-error=5", None, 16, false),
            (", stale-if-error=0", None, 11, false),
            (", stale-if-error=5, must-revalidate", None, 11, false),
            (", s-maxage=10", None, 11, false),
            (", s-maxage=10", None, 9, true),
            (", no-cache", None, 9, false),
        ] {
            assert_eq!(may("", directives, status, age), expected, "{directives} {status:?} {age}");
        }
        let wish = "Cache-Control: stale-if-error=20";
        assert!(may(wish, ", stale-if-error=5", Some(500), 30));
        assert!(!may(wish, ", must-revalidate", Some(500), 30));
    }
}
