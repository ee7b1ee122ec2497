//! Adjusts the headers of requests to an origin, and of the origin's responses.
use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use http::header::{AUTHORIZATION, CACHE_CONTROL, EXPIRES, FORWARDED, PRAGMA, UPGRADE, VIA};
use http::uri::Scheme;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};

use straightway_caching::{RequestDirectives, ResponseDirectives};

use super::error::OriginError;
use crate::route::{FieldChanges, HostHeader, HostPattern, RouteSettings};

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(crate) const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The header name prefixes used by object stores.
const OBJECT_STORE_PREFIXES: [&str; 4] = ["x-amz-", "x-goog-", "x-ms-", "x-oss-"];
/// Headers that override a request's method or URL. They are stripped, because a client could use them to poison the cache.
const OVERRIDE_HEADERS: [&str; 5] = [
    "x-http-method-override",
    "x-http-method",
    "x-method-override",
    "x-original-url",
    "x-rewrite-url",
];

/// The client details that are sent to the origin in the `Forwarded` and `X-Forwarded-*` headers.
#[derive(Debug, Clone)]
pub(crate) struct ForwardedFor {
    /// The client's address.
    pub peer: Option<IpAddr>,
    /// The scheme of the client's request, http or https.
    pub scheme: Scheme,
    /// The host and port that the client requested, or `None` if they are not forwarded to the origin.
    pub host: Option<HeaderValue>,
}

/// Generates this node's `Via` entry. It includes a random ID, so that the node can detect forwarding loops.
pub(super) fn generate_via() -> HeaderValue {
    let node_id = getrandom::u64().unwrap_or_else(|_| u64::from(std::process::id()));
    HeaderValue::try_from(format!("1.1 straightway-{node_id:016x}"))
        .unwrap_or_else(|_| HeaderValue::from_static("1.1 straightway"))
}

/// Removes client headers that the origin must not trust: forwarding information, and method or URL overrides. Names containing `_` are
/// removed too, because some servers treat `_` as `-`. If `is_signed`, object store headers such as `x-amz-meta-git_sha` stay, because the
/// signature covers them.
pub(crate) fn remove_untrusted(headers: &mut HeaderMap, is_signed: bool) {
    // Also remove `Expect`, because hyper sends the body without waiting for `100 Continue`, and `Proxy-Authorization`, which is meant for
    // this node.
    let is_untrusted = |name: &&HeaderName| {
        let name = name.as_str();
        name.starts_with("x-forwarded")
            || matches!(name, "forwarded" | "expect" | "proxy-authorization")
            || name.bytes().any(|byte| byte == b'_')
                && !(is_signed
                    && OBJECT_STORE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
            || OVERRIDE_HEADERS.contains(&name)
    };
    let untrusted_names: Vec<HeaderName> = headers.keys().filter(is_untrusted).cloned().collect();
    for name in untrusted_names {
        headers.remove(name);
    }
}

/// Whether a response generated for `host` can safely be cached: the host is part of the cache key, or the route serves only this host.
/// Otherwise a client could poison cached links by sending an arbitrary host.
pub(crate) fn is_host_in_key(host: &HeaderValue, settings: &RouteSettings) -> bool {
    settings.host_header == HostHeader::Client
        || matches!(&settings.host, Some(HostPattern::Exact(route_host)) if host.as_bytes().eq_ignore_ascii_case(route_host.as_bytes()))
}

/// Whether `Via` names this node.
pub(super) fn has_via(headers: &HeaderMap, own_via: &HeaderValue) -> bool {
    let own_name = own_via.as_bytes().rsplit(|byte| *byte == b' ').next().unwrap_or_default();
    let mut via_tokens = headers
        .get_all(VIA)
        .iter()
        .flat_map(|line| line.as_bytes().split(|byte| b", \t".contains(byte)));
    via_tokens.any(|token| token == own_name)
}

/// Appends this node to `Via`. Fails with [`OriginError::Loop`] if the node is already listed.
pub(super) fn add_via(headers: &mut HeaderMap, own_via: &HeaderValue) -> Result<(), OriginError> {
    if has_via(headers, own_via) {
        return Err(OriginError::Loop);
    }
    headers.append(VIA, own_via.clone());
    Ok(())
}

/// Applies the route's `request_headers`. If the request is read-only and has no `Authorization`, also adds the route's credentials. That
/// step is skipped for mirrors, which add credentials themselves.
pub(super) fn apply_request_headers(
    method: &Method,
    headers: &mut HeaderMap,
    settings: &RouteSettings,
) {
    settings.request_headers.apply(headers);
    if let Some(credentials) = &settings.credentials
        && settings.mirror.is_none()
        && is_read_only(method, headers)
    {
        headers.entry(AUTHORIZATION).or_insert_with(|| credentials.clone());
    }
}

/// Whether a request is a `GET` or `HEAD` without an `Upgrade` header.
pub(crate) fn is_read_only(method: &Method, headers: &HeaderMap) -> bool {
    matches!(*method, Method::GET | Method::HEAD) && !headers.contains_key(UPGRADE)
}

/// Removes the client's `Pragma` and `Cache-Control` directives, except `only-if-cached`, so that the client cannot bypass the cache.
pub(crate) fn remove_directives(headers: &mut HeaderMap) {
    headers.remove(PRAGMA);
    if RequestDirectives::of(headers).only_if_cached {
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("only-if-cached"));
    } else {
        headers.remove(CACHE_CONTROL);
    }
}

/// Applies the route's `response_headers`. Headers that set a cache lifetime are skipped for error responses, which may be temporary.
pub(crate) fn apply_response_headers(
    status: StatusCode,
    headers: &mut HeaderMap,
    changes: &FieldChanges,
) {
    if status.as_u16() < 400 || changes.set.is_empty() {
        return changes.apply(headers);
    }
    let sets_lifetime = |(name, value): &(HeaderName, HeaderValue)| {
        let directives =
            ResponseDirectives::of(&HeaderMap::from_iter([(CACHE_CONTROL, value.clone())]), &[]);
        let has_lifetime =
            directives.s_maxage.or(directives.max_age).is_some_and(|lifetime| !lifetime.is_zero());
        name == EXPIRES || name.as_str().ends_with("cache-control") && has_lifetime
    };
    let set = changes.set.iter().filter(|change| !sets_lifetime(change)).cloned().collect();
    FieldChanges { remove: changes.remove.clone(), set }.apply(headers);
}

/// Adds the `Forwarded` and `X-Forwarded-*` headers. Call this after [`remove_untrusted`].
pub(crate) fn add_forwarded(headers: &mut HeaderMap, client: &ForwardedFor) {
    // Build `Forwarded` first and slice the `X-Forwarded-*` values out of it, so that all these headers share one allocation.
    let mut buffer = String::with_capacity(128);
    let mut push = |prefix: &str, value: &str, suffix: &str| {
        let start = buffer.len() + prefix.len();
        buffer.extend([prefix, value, suffix]);
        start..start + value.len()
    };
    let peer = client.peer.map(|peer| match peer.to_canonical() {
        IpAddr::V4(peer) => push("for=", format_ipv4(peer, &mut [0; 16]), ";"),
        IpAddr::V6(peer) => push("for=\"[", &peer.to_string(), "]\";"),
    });
    // Forward the host only if it has no special characters. A quote, for example, would end the quoted value early.
    let is_host = |host: &&str| {
        host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte))
    };
    let host = client.host.as_ref().and_then(|host| host.to_str().ok()).filter(is_host);
    let host = host.map(|host| push("host=\"", host, "\";"));
    let scheme = push("proto=", client.scheme.as_str(), "");
    let buffer = Bytes::from(buffer);
    for (name, range) in [
        (X_FORWARDED_FOR, peer),
        (X_FORWARDED_HOST, host),
        (X_FORWARDED_PROTO, Some(scheme)),
        (FORWARDED, Some(0..buffer.len())),
    ] {
        if let Some(Ok(value)) =
            range.map(|range| HeaderValue::from_maybe_shared(buffer.slice(range)))
        {
            headers.insert(name, value);
        }
    }
}

/// Formats an address as `to_string` does, in a fraction of the time and without an allocation.
fn format_ipv4(address: Ipv4Addr, text: &mut [u8; 16]) -> &str {
    let mut len = 0;
    for octet in address.octets() {
        for power in [100, 10, 1].into_iter().filter(|power| octet.max(1) >= *power) {
            text[len] = b'0' + octet / power % 10;
            len += 1;
        }
        text[len] = b'.';
        len += 1;
    }
    str::from_utf8(&text[..len - 1]).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_written_as_by_the_standard_library() {
        for octet in 0..=255 {
            let address = Ipv4Addr::new(octet, 0, 255 - octet, octet);
            assert_eq!(format_ipv4(address, &mut [0; 16]), address.to_string());
        }
        assert_eq!(format_ipv4(Ipv4Addr::BROADCAST, &mut [0; 16]), "255.255.255.255");
    }

    fn fields(lines: &str) -> HeaderMap {
        let parse = |line: &str| {
            let (name, value) = line.split_once(": ").expect("a colon");
            (
                name.parse::<HeaderName>().expect("a name"),
                value.parse::<HeaderValue>().expect("a value"),
            )
        };
        let mut headers = HeaderMap::new();
        for (name, value) in lines.lines().map(parse) {
            headers.append(name, value);
        }
        headers
    }

    fn forwarded(
        lines: &str,
        from: Option<&ForwardedFor>,
        changes: &FieldChanges,
    ) -> Option<HeaderMap> {
        let mut headers = fields(lines);
        let via = HeaderValue::from_static("1.1 straightway-5");
        remove_untrusted(&mut headers, false);
        if let Some(from) = from {
            add_forwarded(&mut headers, from);
        }
        add_via(&mut headers, &via).ok()?;
        changes.apply(&mut headers);
        Some(headers)
    }

    #[test]
    fn only_this_node_sets_the_forwarding_headers() {
        for (peer, host, expected) in [
            (
                Some("192.0.2.1"),
                Some("a.example:8080"),
                "x-forwarded-for: 192.0.2.1\nx-forwarded-host: a.example:8080\nx-forwarded-proto: https\n\
                 forwarded: for=192.0.2.1;host=\"a.example:8080\";proto=https",
            ),
            (
                Some("2001:db8::1"),
                None,
                "x-forwarded-for: 2001:db8::1\nx-forwarded-proto: https\n\
                 forwarded: for=\"[2001:db8::1]\";proto=https",
            ),
            (
                Some("::ffff:192.0.2.1"),
                Some("a\";for=b"),
                "x-forwarded-for: 192.0.2.1\nx-forwarded-proto: https\nforwarded: for=192.0.2.1;proto=https",
            ),
            (None, None, "x-forwarded-proto: https\nforwarded: proto=https"),
        ] {
            let from = ForwardedFor {
                peer: peer.map(|peer| peer.parse().expect("an address")),
                scheme: Scheme::HTTPS,
                host: host.map(HeaderValue::from_static),
            };
            let sent = "x-forwarded-for: 6.6.6.6\nx-forwarded-port: 6\nforwarded: for=6.6.6.6\nforwarded: for=b\n\
                        x-forwarded-host: evil.example\nx-forwarded-proto: http\nx-forwarded: 6";
            let headers = forwarded(sent, Some(&from), &FieldChanges::default());
            assert_eq!(headers, Some(fields(&format!("{expected}\nvia: 1.1 straightway-5"))));
        }
    }

    #[test]
    fn headers_that_could_change_the_request_are_removed() {
        let sent = "x-http-method-override: DELETE\nx-http-method: PUT\nx-method-override: PUT\nx-original-url: /admin\n\
                    x-rewrite-url: /admin\ncontent_length: 5\nexpect: 100-continue\nproxy-authorization: Basic eDp5\n\
                    host: a\naccept: */*\nx-other: 1\nx-other: 2\nauthorization: Basic eDp5";
        let kept = "host: a\naccept: */*\nx-other: 1\nx-other: 2\nauthorization: Basic eDp5\nvia: 1.1 straightway-5";
        assert_eq!(forwarded(sent, None, &FieldChanges::default()), Some(fields(kept)));
    }

    #[test]
    fn a_request_that_comes_back_is_refused() {
        for (lines, passes) in [
            ("via: 1.1 straightway-4", true),
            ("via: 1.1 straightway-55, 1.0 proxy (straightway)", true),
            ("via: 1.1 straightway-5", false),
            ("via: 1.0 other\nvia: 1.1 a (b),1.1 straightway-5,1.1 c", false),
        ] {
            let headers = forwarded(lines, None, &FieldChanges::default());
            let expected = passes.then(|| fields(&format!("{lines}\nvia: 1.1 straightway-5")));
            assert_eq!(headers, expected, "{lines}");
        }
    }

    #[test]
    fn configured_headers_are_applied_last() {
        let value = HeaderValue::from_static;
        let changes = FieldChanges {
            remove: vec![VIA, http::header::COOKIE],
            set: vec![
                (HeaderName::from_static("x-forwarded-proto"), value("https")),
                (HeaderName::from_static("x-key"), value("1")),
                (HeaderName::from_static("x-key"), value("2")),
            ],
        };
        let from = ForwardedFor { peer: None, scheme: Scheme::HTTP, host: None };
        let headers = forwarded("cookie: a=b\nx-key: 0", Some(&from), &changes);
        let expected = "x-forwarded-proto: https\nforwarded: proto=http\nx-key: 1\nx-key: 2";
        assert_eq!(headers, Some(fields(expected)));
    }

    #[test]
    fn a_host_that_any_client_can_choose_is_not_in_the_key() {
        let exact = |name: &str| Some(HostPattern::Exact(name.to_owned()));
        for (sent, of_route, expected) in [
            (HostHeader::Origin, None, false),
            (HostHeader::Origin, Some(HostPattern::Below(".example".to_owned())), false),
            (HostHeader::Origin, exact("a.example"), true),
            (HostHeader::Origin, exact("b.example"), false),
            (HostHeader::Fixed(HeaderValue::from_static("b")), None, false),
            (HostHeader::Client, None, true),
        ] {
            let mut settings = RouteSettings::new(Vec::new());
            settings.host_header = sent;
            settings.host = of_route;
            let found = is_host_in_key(&HeaderValue::from_static("A.example"), &settings);
            assert_eq!(found, expected, "{settings:?}");
        }
    }

    #[test]
    fn errors_get_restrictions_of_the_route_but_no_lifetime() {
        for (set, status, is_applied) in [
            ("max-age=60", 301, true),
            ("max-age=60", 404, false),
            ("no-cache", 404, true),
            ("max-age=0", 404, true),
        ] {
            let changes = FieldChanges {
                remove: Vec::new(),
                set: vec![(CACHE_CONTROL, HeaderValue::from_static(set))],
            };
            let mut headers = fields("cache-control: max-age=5");
            apply_response_headers(StatusCode::from_u16(status).unwrap(), &mut headers, &changes);
            assert_eq!(headers[CACHE_CONTROL] == set, is_applied, "{set}, {status}");
        }
    }

    #[test]
    fn nodes_have_different_names() {
        assert_ne!(generate_via(), generate_via());
    }
}
