//! The client's address as proxies pass it on: `X-Forwarded-For`, or `Forwarded` (RFC 7239).
use std::net::{IpAddr, SocketAddr};

use http::header::{FORWARDED, HeaderMap};
use http::{HeaderName, HeaderValue};
use straightway_caching::structured::{members, split};

use crate::config::settings::Network;

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Returns the original client's address for a request received from `peer`.
///
/// Each proxy appends its own peer's address to the forwarding header. This walks the list backwards from `peer`, and stops at the first
/// address that is not in `trusted_proxies`. Earlier entries could be forged by the client.
pub(super) fn client(headers: &HeaderMap, peer: IpAddr, trusted_proxies: &[Network]) -> IpAddr {
    let is_trusted = |address| trusted_proxies.iter().any(|network| network.contains(address));
    let mut client = peer.to_canonical();
    let mut addresses = listed_addresses(headers);
    while is_trusted(client)
        && let Some(Some(address)) = addresses.pop()
    {
        client = address;
    }
    client
}

/// Returns the client address that another cluster member forwarded. It is the first entry of the forwarding header, because the member
/// replaces the whole header. Any later entries were added by proxies between the two members.
pub(super) fn client_of_member(headers: &HeaderMap) -> Option<IpAddr> {
    *listed_addresses(headers).first()?
}

/// Whether the client used HTTPS, according to `X-Forwarded-Proto` or `Forwarded`. Returns `None` if neither says. Call this only for a
/// trusted peer.
pub(super) fn is_https(headers: &HeaderMap) -> Option<bool> {
    let first_element = |name| headers.get(name).and_then(|line| members(line.as_bytes()).next());
    let scheme = first_element(X_FORWARDED_PROTO)
        .or_else(|| first_element(FORWARDED).and_then(|element| parameter(element, b"proto")));
    scheme.map(|scheme| scheme.trim_ascii().eq_ignore_ascii_case(b"https"))
}

/// Parses the addresses in the forwarding header, in order. An invalid entry becomes `None`.
///
/// `X-Forwarded-For` takes precedence over `Forwarded`. Most proxies set only `X-Forwarded-For` and pass `Forwarded` on unchanged, so a
/// client could forge the latter.
fn listed_addresses(headers: &HeaderMap) -> Vec<Option<IpAddr>> {
    let values_of = |name| headers.get_all(name).iter().map(HeaderValue::as_bytes);
    if headers.contains_key(X_FORWARDED_FOR) {
        return values_of(X_FORWARDED_FOR)
            .flat_map(|line| line.split(|byte| *byte == b','))
            .map(parse_address)
            .collect();
    }
    values_of(FORWARDED)
        .flat_map(members)
        .map(|element| parse_address(parameter(element, b"for")?))
        .collect()
}

/// Returns the value of the parameter `name` in one `Forwarded` element, such as `for=192.0.2.1;proto=https`.
fn parameter<'a>(element: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    split(element, b';').find_map(|pair| {
        let index = pair.iter().position(|byte| *byte == b'=')?;
        pair[..index].trim_ascii().eq_ignore_ascii_case(name).then(|| &pair[index + 1..])
    })
}

/// Parses an IP address from a forwarding header. Accepts an optional port, brackets and quotes, as in `"[::1]:80"`.
fn parse_address(text: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(text).ok()?.trim();
    let text = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text);
    let unbracketed =
        text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    let with_port = || text.parse::<SocketAddr>().map(|address| address.ip());
    unbracketed.parse().or_else(|_| with_port()).ok().map(|address| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn found(lines: &[(HeaderName, &str)], peer: &str) -> String {
        let trusted = ["10.0.0.0/8", "fd00::/8"].map(|text| text.parse().expect("a network"));
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(name, HeaderValue::from_str(value).expect("a value"));
        }
        client(&headers, peer.parse().expect("an address"), &trusted).to_string()
    }

    #[test]
    fn the_last_address_that_no_trusted_proxy_has_is_the_client() {
        for (list, peer, expected) in [
            ("192.0.2.1", "10.0.0.1", "192.0.2.1"),
            ("192.0.2.1", "192.0.2.9", "192.0.2.9"),
            ("192.0.2.1", "::ffff:10.0.0.1", "192.0.2.1"),
            ("6.6.6.6, 192.0.2.1, 10.0.0.2", "10.0.0.1", "192.0.2.1"),
            ("10.0.0.3, 10.0.0.2", "10.0.0.1", "10.0.0.3"),
            ("192.0.2.1, unknown, 10.0.0.2", "10.0.0.1", "10.0.0.2"),
            ("6.6.6.6, nonsense", "10.0.0.1", "10.0.0.1"),
            ("2001:db8::1", "10.0.0.1", "2001:db8::1"),
            ("[2001:db8::1]:80", "fd00::1", "2001:db8::1"),
            ("192.0.2.1:4711", "10.0.0.1", "192.0.2.1"),
            ("", "10.0.0.1", "10.0.0.1"),
        ] {
            assert_eq!(found(&[(X_FORWARDED_FOR, list)], peer), expected, "{list:?} {peer}");
        }
        let lines = [(X_FORWARDED_FOR, "6.6.6.6"), (X_FORWARDED_FOR, "192.0.2.1")];
        assert_eq!(found(&lines, "10.0.0.1"), "192.0.2.1");
    }

    #[test]
    fn the_standard_field_counts_where_it_stands_alone() {
        for (list, expected) in [
            ("for=192.0.2.1;proto=https", "192.0.2.1"),
            ("For=\"[2001:db8::1]:4711\"", "2001:db8::1"),
            ("for=6.6.6.6, proto=http;for=192.0.2.1, for=10.0.0.2;by=10.0.0.1", "192.0.2.1"),
            ("for=192.0.2.1;host=\"a;for=6.6.6.6\"", "192.0.2.1"),
            ("host=\"a;for=6.6.6.6\"", "10.0.0.1"),
            ("for=_hidden", "10.0.0.1"),
        ] {
            assert_eq!(found(&[(FORWARDED, list)], "10.0.0.1"), expected, "{list:?}");
        }
        let both = [(FORWARDED, "for=6.6.6.6"), (X_FORWARDED_FOR, "192.0.2.1")];
        assert_eq!(found(&both, "10.0.0.1"), "192.0.2.1");
    }

    #[test]
    fn the_first_proxy_names_the_scheme() {
        for (name, value, expected) in [
            (X_FORWARDED_PROTO, "https", Some(true)),
            (X_FORWARDED_PROTO, "HTTPS, http", Some(true)),
            (X_FORWARDED_PROTO, "http", Some(false)),
            (FORWARDED, "for=192.0.2.1;proto=https, for=10.0.0.1", Some(true)),
            (FORWARDED, "for=192.0.2.1", None),
        ] {
            let headers = HeaderMap::from_iter([(name, HeaderValue::from_static(value))]);
            assert_eq!(is_https(&headers), expected, "{value}");
        }
    }

    proptest! {
        #[test]
        fn a_client_cannot_choose_its_address(sent in "[ -~]{0,60}", v4 in any::<[u8; 4]>()) {
            // The proxy's entry is always the last element, whatever the client sent before it.
            let real_client = IpAddr::from(v4);
            prop_assume!(v4[0] != 10);
            let list = format!("{sent}, {real_client}");
            prop_assert_eq!(found(&[(X_FORWARDED_FOR, &list)], "10.0.0.1"), real_client.to_string());
            let _ = found(&[(FORWARDED, &sent)], "10.0.0.1");
        }

        #[test]
        fn only_trusted_peers_are_believed(sent in "[ -~]{0,60}") {
            prop_assert_eq!(found(&[(X_FORWARDED_FOR, &sent)], "192.0.2.9"), "192.0.2.9");
        }
    }
}
