//! Header fields that are not stored or not sent on (RFC 9110 §7.6.1, RFC 9111 §3.1).
use http::header::{
    AGE, AUTHORIZATION, CACHE_CONTROL, CONNECTION, CONTENT_ENCODING, CONTENT_LANGUAGE,
    CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, DATE, ETAG, HOST, HeaderMap, HeaderName,
    HeaderValue, LAST_MODIFIED, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, SET_COOKIE, TE,
    TRANSFER_ENCODING, UPGRADE, VARY,
};

use crate::directives::{MAX_DELTA_SECONDS, ResponseDirectives};
use crate::structured::members;
use crate::{Policy, Stored, Timestamp, date};

/// Headers that are always hop-by-hop, even if `Connection` does not list them (RFC 9110 §7.6.1).
static HOP_BY_HOP: [HeaderName; 6] = [
    CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    TE,
    TRANSFER_ENCODING,
    UPGRADE,
];

/// Headers that are preserved even if `Connection` lists them, because removing them would change the message's meaning.
static END_TO_END: [HeaderName; 5] = [HOST, CONTENT_LENGTH, CACHE_CONTROL, AUTHORIZATION, VARY];

/// The proxy authentication headers, which are never stored (RFC 9111 §3.1).
static PROXY_AUTH_HEADERS: [HeaderName; 3] =
    [PROXY_AUTHENTICATE, HeaderName::from_static("proxy-authentication-info"), PROXY_AUTHORIZATION];

/// The fields that describe a body, which a 304 does not have (RFC 9110 §15.4.5).
static BODY_HEADERS: [HeaderName; 5] =
    [CONTENT_LENGTH, CONTENT_TYPE, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_RANGE];

/// Removes the hop-by-hop headers: `Connection`, the headers that it lists, `Transfer-Encoding` and others.
///
/// Call this before forwarding a request or response. Stored responses have already had these headers removed.
///
/// ```
/// use http::{HeaderMap, HeaderValue};
/// use straightway_caching::remove_hop_by_hop;
///
/// let mut headers = HeaderMap::new();
/// headers.insert("connection", HeaderValue::from_static("close, X-Trace"));
/// headers.insert("x-trace", HeaderValue::from_static("1"));
/// headers.insert("accept", HeaderValue::from_static("*/*"));
/// remove_hop_by_hop(&mut headers);
/// assert_eq!(headers.len(), 1);
/// ```
pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    // Most requests have no hop-by-hop headers. One pass over the header names is cheaper than a lookup for each hop-by-hop header.
    if !headers.keys().any(|name| HOP_BY_HOP.contains(name)) {
        return;
    }
    let options = headers.get_all(CONNECTION).iter().flat_map(|line| members(line.as_bytes()));
    let named = options.filter_map(|option| HeaderName::from_bytes(option).ok());
    let named: Vec<_> = named.filter(|name| !END_TO_END.contains(name)).collect();
    for name in named.iter().chain(&HOP_BY_HOP) {
        headers.remove(name);
    }
}

/// Removes the fields of a response that must not be stored.
pub(crate) fn remove_unstorable(
    headers: &mut HeaderMap,
    policy: &Policy,
    directives: &ResponseDirectives,
) {
    remove_hop_by_hop(headers);
    // Remove the headers that `private` or `no-cache` lists. The RFC allows storing the `no-cache` ones, but they could not be served
    // without revalidation (RFC 9111 §5.2.2.4).
    let named = directives.no_cache.fields().iter().chain(directives.private.fields());
    // Never remove `Vary`, because the stored response would then match every request.
    for name in PROXY_AUTH_HEADERS.iter().chain(named.filter(|name| **name != VARY)) {
        headers.remove(name);
    }
    if !policy.keep_set_cookie {
        headers.remove(SET_COOKIE);
    }
}

/// Sets the `Date` header to `received` if the origin sent no `Date` (RFC 9110 §6.6.1).
pub(crate) fn add_date(headers: &mut HeaderMap, received: Timestamp) {
    if !headers.contains_key(DATE)
        && let Ok(value) = HeaderValue::try_from(date::format(received))
    {
        headers.insert(DATE, value);
    }
}

impl Stored {
    /// Returns the headers to send with this response: the stored headers, with `Age` computed for `now` (RFC 9111 §4).
    pub fn headers_at(&self, now: Timestamp) -> HeaderMap {
        let mut headers = self.headers().clone();
        headers.insert(AGE, self.freshness().age(now).min(MAX_DELTA_SECONDS).as_secs().into());
        headers
    }

    /// Returns the headers for a 304 based on this response, omitting those that describe the body (RFC 9110 §15.4.5).
    pub fn not_modified_headers_at(&self, now: Timestamp) -> HeaderMap {
        let mut headers = self.headers_at(now);
        for name in &BODY_HEADERS {
            headers.remove(name);
        }
        if headers.contains_key(ETAG) {
            headers.remove(LAST_MODIFIED);
        }
        headers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fields;

    #[test]
    fn fields_of_the_connection_are_removed() {
        let mut headers = fields(
            "Connection: close, X-Named\nConnection: x-other , Cache-Control,Host, bad name\nX-Named: 1\n\
            X-Other: 2\nX-Other: 3\nCache-Control: max-age=1\nHost: a\nKeep-Alive: timeout=5\n\
            Proxy-Connection: x\nTE: trailers\nTransfer-Encoding: chunked\nUpgrade: h2c\nTrailer: a\nSet-Cookie2: b",
        );
        remove_hop_by_hop(&mut headers);
        let left = fields("Cache-Control: max-age=1\nHost: a\nTrailer: a\nSet-Cookie2: b");
        assert_eq!(headers, left);
    }

    #[test]
    fn private_fields_and_cookies_are_not_stored() {
        let lines = "Set-Cookie: a=1\nX-A: 1\nX-B: 2\nX-C: 3\nProxy-Authenticate: Basic\nProxy-Authentication-Info: x";
        let kept = |policy: &Policy, cache_control: &str| {
            let mut headers = fields(&format!("Cache-Control: {cache_control}\n{lines}"));
            let directives = ResponseDirectives::of(&headers, &[]);
            remove_unstorable(&mut headers, policy, &directives);
            headers.remove(CACHE_CONTROL);
            let mut names: Vec<_> = headers.keys().map(|name| name.as_str().to_owned()).collect();
            names.sort_unstable();
            names.join(" ")
        };
        let shared = Policy::default();
        let keeping = Policy { keep_set_cookie: true, ..Policy::default() };
        for (policy, cache_control, expected) in [
            (&shared, "max-age=1", "x-a x-b x-c"),
            (&shared, "max-age=1, public", "x-a x-b x-c"),
            (&shared, "private=\"x-a, x-b\", no-cache=x-c", ""),
            (&shared, "public, private=\"set-cookie\"", "x-a x-b x-c"),
            (&keeping, "max-age=1", "set-cookie x-a x-b x-c"),
        ] {
            assert_eq!(kept(policy, cache_control), expected, "{cache_control}");
        }
    }
}
