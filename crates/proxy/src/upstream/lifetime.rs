//! Rewrites a response's cache directives to account for redirects and the settings `immutable` and `unkeyed_query`.
//!
//! The headers are rewritten on arrival, so that this node, other members and clients can all apply the normal caching rules.
use std::time::Duration;

use http::header::{AGE, CACHE_CONTROL, EXPIRES, SET_COOKIE, VARY};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use straightway_caching::{
    DirectiveScope, Freshness, Policy, RequestHead, ResponseDirectives, ResponseHead, Storable,
    Stored, Times, Timestamp,
};

/// The lifetime of an immutable response: ten years.
pub(crate) const IMMUTABLE_LIFETIME: Duration = Duration::from_hours(10 * 365 * 24);

/// The default cache lifetime of a redirect that specifies none. Using the target's lifetime instead could freeze a URL like `/latest` for
/// a year.
const DEFAULT_REDIRECT_LIFETIME: Duration = Duration::from_mins(1);

/// The redirects of an origin that have led to a response.
#[derive(Debug, Clone, Copy)]
pub(super) struct RedirectChain<'a> {
    pub(super) headers: &'a [HeaderMap],
    /// True if the final response came from a server other than the origin.
    pub(super) is_cross_server: bool,
    /// Whether the client's credentials were sent to the origin.
    pub(super) had_credentials: bool,
}

impl RedirectChain<'_> {
    /// Adjusts the final response's headers for caching under the original URL, so that it is cached no longer and shared no more widely
    /// than the redirects allow.
    pub(super) fn restrict_caching(
        self,
        policy: &Policy,
        status: StatusCode,
        headers: &mut HeaderMap,
        now: Timestamp,
    ) {
        if self.is_cross_server {
            headers.remove(SET_COOKIE);
        }
        let mut max_lifetime = Duration::MAX;
        let mut is_private = false;
        let mut must_revalidate = false;
        for redirect in self.headers {
            for name in [SET_COOKIE, VARY] {
                for value in redirect.get_all(&name) {
                    headers.append(&name, value.clone());
                }
            }
            let directives = ResponseDirectives::of(redirect, &policy.targeted);
            is_private |= directives.private == DirectiveScope::Everything
                || self.had_credentials && !directives.public && directives.s_maxage.is_none();
            must_revalidate |= directives.must_revalidate || directives.proxy_revalidate;
            max_lifetime =
                max_lifetime.min(lifetime_of_redirect(policy, redirect, &directives, now));
        }
        // Check whether the response or the route sets a lifetime. A heuristic lifetime must not be written into the headers, because all
        // users would then share the response.
        let final_directives = ResponseDirectives::of(headers, &policy.targeted);
        let has_explicit_ttl = states_lifetime(headers, &final_directives)
            || policy.default_lifetime.is_some() && is_success(status);
        if is_private || self.had_credentials && !self.is_cross_server && !has_explicit_ttl {
            return make_private(policy, headers);
        }
        // Always cap the lifetime of a 304. It may omit the headers that give the stored response a longer lifetime.
        let is_not_modified = status == StatusCode::NOT_MODIFIED;
        // Leave a 304 without cache directives unchanged. The stored directives then stay in effect, and they are already capped.
        if is_not_modified
            && !max_lifetime.is_zero()
            && !final_directives.targeted
            && [CACHE_CONTROL, EXPIRES].iter().all(|name| !headers.contains_key(name))
        {
            return;
        }
        let status = if is_success(status) { StatusCode::OK } else { status };
        let stated = freshness(policy, status, headers, now);
        let remaining = (is_not_modified || stated.lifetime() > max_lifetime)
            .then(|| time_left(&stated, now).min(max_lifetime));
        // Add `public` on behalf of the redirect's target server. That server never saw the client's credentials, so it had no reason to
        // send the directive.
        let is_public = self.had_credentials && self.is_cross_server && status == StatusCode::OK;
        if remaining.is_none() && !is_public && !must_revalidate {
            return;
        }
        if remaining.is_some() {
            headers.remove(AGE);
            headers.remove(EXPIRES);
        }
        edit_directives(policy, headers, |directives| {
            directives.public |= is_public && directives.private != DirectiveScope::Everything;
            // Do not add `must-revalidate` if the final server saw the credentials. That directive also permits sharing despite
            // `Authorization`, and only the redirects have permitted that, with `public`.
            directives.must_revalidate |=
                must_revalidate && (self.is_cross_server || !self.had_credentials);
            if let Some(remaining) = remaining {
                directives.max_age =
                    Some(directives.max_age.map_or(remaining, |stated| stated.min(remaining)));
                directives.s_maxage = directives.s_maxage.map(|stated| stated.min(remaining));
                directives.immutable = false;
                directives.stale_while_revalidate = None;
            }
        });
    }
}

/// Returns how long a redirect may be assumed to lead to the same content. On a redirect, `no-cache` and `no-store` are meant to keep the
/// signed URL in `Location` out of caches. The node caches only the content behind that URL. Such a redirect therefore still gets the
/// route's default lifetime, if there is one.
fn lifetime_of_redirect(
    policy: &Policy,
    headers: &HeaderMap,
    directives: &ResponseDirectives,
    now: Timestamp,
) -> Duration {
    if directives.no_store || directives.no_cache == DirectiveScope::Everything {
        return policy.default_lifetime.unwrap_or_default();
    }
    if !states_lifetime(headers, directives) {
        return policy.default_lifetime.unwrap_or(DEFAULT_REDIRECT_LIFETIME);
    }
    time_left(&freshness(policy, StatusCode::FOUND, headers, now), now)
}

fn states_lifetime(headers: &HeaderMap, directives: &ResponseDirectives) -> bool {
    directives.s_maxage.or(directives.max_age).is_some()
        || !directives.targeted && headers.contains_key(EXPIRES)
}

/// Makes a successful response cacheable indefinitely, unless it is private to one client. `request` must be a `GET`, even if the response
/// is to a `HEAD`.
pub(crate) fn make_immutable(
    policy: &Policy,
    request: &RequestHead<'_>,
    status: StatusCode,
    headers: &mut HeaderMap,
    now: Timestamp,
) {
    let has_credentials = request.has_credentials();
    if !is_success(status)
        || has_credentials && !is_shareable(policy, request, status, headers, now)
    {
        return;
    }
    if ResponseDirectives::of(headers, &policy.targeted).private == DirectiveScope::Everything {
        return;
    }
    headers.remove(AGE);
    headers.remove(EXPIRES);
    edit_directives(policy, headers, |directives| {
        if directives.no_cache == DirectiveScope::Everything {
            directives.no_cache = DirectiveScope::Nothing;
        }
        directives.s_maxage = directives.s_maxage.map(|_| IMMUTABLE_LIFETIME);
        directives.max_age = Some(IMMUTABLE_LIFETIME);
        directives.immutable = true;
        directives.no_store = false;
    });
}

/// Whether the response could be served from the cache to other clients without revalidation.
fn is_shareable(
    policy: &Policy,
    request: &RequestHead<'_>,
    status: StatusCode,
    headers: &HeaderMap,
    now: Timestamp,
) -> bool {
    let stored = policy.store(request, &ResponseHead { status: StatusCode::OK, headers }, now, now);
    // A 304 never counts as shareable, because it may omit the directives with which the stored response forbids sharing.
    status != StatusCode::NOT_MODIFIED
        && matches!(stored, Ok(Storable::Whole(stored)) if !stored.is_never_fresh())
}

/// Marks an unsuccessful response as private. The error may be caused by one client's URL signature. The cache key omits that signature, so
/// a cached error would reach other clients too.
pub(crate) fn make_error_private(policy: &Policy, status: StatusCode, headers: &mut HeaderMap) {
    if !is_success(status) {
        make_private(policy, headers);
    }
}

fn make_private(policy: &Policy, headers: &mut HeaderMap) {
    edit_directives(policy, headers, |directives| {
        directives.private = DirectiveScope::Everything;
        directives.public = false;
        directives.s_maxage = None;
    });
}

fn is_success(status: StatusCode) -> bool {
    matches!(status.as_u16(), 200 | 203 | 204 | 206 | 304)
}

fn freshness(
    policy: &Policy,
    status: StatusCode,
    headers: &HeaderMap,
    now: Timestamp,
) -> Freshness {
    let times = Times::new(now, now);
    *Stored::restore(policy, status, headers.clone(), &HeaderMap::new(), times).freshness()
}

fn time_left(freshness: &Freshness, now: Timestamp) -> Duration {
    freshness.lifetime().saturating_sub(freshness.age(now))
}

/// Applies `change` to the directives in `Cache-Control`, and in each targeted header that overrides it, such as `CDN-Cache-Control`.
fn edit_directives(
    policy: &Policy,
    headers: &mut HeaderMap,
    change: impl Fn(&mut ResponseDirectives),
) {
    let targeted = policy.targeted.iter().filter_map(|name| {
        let directives = ResponseDirectives::of(headers, std::slice::from_ref(name));
        directives.targeted.then(|| (name.clone(), directives))
    });
    let cache_headers: Vec<_> =
        targeted.chain([(CACHE_CONTROL, ResponseDirectives::of(headers, &[]))]).collect();
    for (name, mut directives) in cache_headers {
        change(&mut directives);
        let mut lines = headers.get_all(&name).iter().filter_map(|line| line.to_str().ok());
        let no_transform = lines.any(|line| line.to_ascii_lowercase().contains("no-transform"));
        let value = HeaderValue::try_from(format_directives(&directives, no_transform));
        headers.insert(name, value.unwrap_or(HeaderValue::from_static("private")));
    }
}

fn format_directives(directives: &ResponseDirectives, no_transform: bool) -> String {
    let scopes = [("private", &directives.private), ("no-cache", &directives.no_cache)];
    let scopes = scopes.into_iter().filter_map(|(name, scope)| match scope {
        DirectiveScope::Nothing => None,
        DirectiveScope::Everything => Some(name.to_owned()),
        DirectiveScope::Fields(names) => {
            let names: Vec<_> = names.iter().map(HeaderName::as_str).collect();
            Some(format!("{name}=\"{}\"", names.join(", ")))
        }
    });
    let durations = [
        ("max-age", directives.max_age),
        ("s-maxage", directives.s_maxage),
        ("stale-while-revalidate", directives.stale_while_revalidate),
        ("stale-if-error", directives.stale_if_error),
    ];
    let durations = durations
        .into_iter()
        .filter_map(|(name, duration)| Some(format!("{name}={}", duration?.as_secs())));
    let flags = [
        ("public", directives.public),
        ("no-store", directives.no_store),
        ("must-understand", directives.must_understand),
        ("must-revalidate", directives.must_revalidate),
        ("proxy-revalidate", directives.proxy_revalidate),
        ("immutable", directives.immutable),
        ("no-transform", no_transform),
    ];
    let flags = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name.to_owned());
    scopes.chain(durations).chain(flags).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_unix_ms(1_000_000);

    /// Reads `name: value|name: value`. A value alone is that of `Cache-Control`.
    fn fields(text: &str) -> HeaderMap {
        let lines = text.split('|').filter(|line| !line.is_empty());
        let pairs = lines.map(|line| line.split_once(": ").unwrap_or(("cache-control", line)));
        pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn redirects_limit_the_caching_of_their_result() {
        let long = "max-age=900, public";
        for (redirect, had_credentials, ttl, last, expected) in [
            ("max-age=60", false, None, long, "max-age=60, public"),
            ("max-age=60|age: 20", false, None, long, "max-age=40, public"),
            ("max-age=60", false, None, "max-age=900|age: 890", "max-age=10"),
            ("max-age=60", false, None, "max-age=5", "max-age=5"),
            ("max-age=60", false, None, "s-maxage=900, immutable", "max-age=60, s-maxage=60"),
            ("no-store", false, None, long, "max-age=0, public"),
            ("", false, None, long, "max-age=60, public"),
            ("no-cache", false, Some(30), long, "max-age=30, public"),
            ("private, max-age=60", false, Some(30), long, "private, max-age=900"),
            ("max-age=60", true, None, long, "private, max-age=900"),
            ("s-maxage=60", true, None, "max-age=900", "max-age=60, public"),
            ("public, max-age=60", true, None, "private", "private"),
            ("max-age=60", false, None, "no-store, max-age=900", "max-age=60, no-store"),
            (
                "private",
                false,
                None,
                "cdn-cache-control: public",
                "private|cdn-cache-control: private",
            ),
            (
                "vary: a|set-cookie: o=1",
                false,
                None,
                "vary: b|set-cookie: c=1",
                "vary: b|vary: a|set-cookie: o=1",
            ),
        ] {
            let mut policy = Policy::default();
            policy.default_lifetime = ttl.map(Duration::from_secs);
            let mut result = fields(last);
            let redirects = RedirectChain {
                headers: &[fields(redirect)],
                is_cross_server: true,
                had_credentials,
            };
            redirects.restrict_caching(&policy, StatusCode::OK, &mut result, NOW);
            assert_eq!(result, fields(expected), "{redirect} -> {last}");
        }
    }

    #[test]
    fn only_successes_for_all_become_immutable() {
        let immutable = "max-age=315360000, immutable";
        for (asked, status, directives, expected) in [
            ("", 200, "no-store, no-cache|age: 5", immutable),
            ("", 206, "", immutable),
            ("", 200, "private", "private"),
            ("", 404, "", ""),
            ("", 302, "max-age=1", "max-age=1"),
            ("cookie: a=1", 200, "etag: \"1\"", "etag: \"1\""),
            ("cookie: a=1", 200, "max-age=5", immutable),
            ("authorization: a", 200, "max-age=5", "max-age=5"),
            (
                "authorization: a",
                200,
                "public, no-cache|etag: \"1\"",
                "public, no-cache|etag: \"1\"",
            ),
        ] {
            let uri = "/a".parse().unwrap();
            let asked = fields(asked);
            let mut result = fields(directives);
            let request = RequestHead::new(&http::Method::GET, &uri, &asked);
            let status = StatusCode::from_u16(status).unwrap();
            make_immutable(&Policy::default(), &request, status, &mut result, NOW);
            assert_eq!(result, fields(expected), "{asked:?} {status} {directives}");
        }
    }
}
