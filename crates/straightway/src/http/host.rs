//! Which absolute request targets name this node (RFC 9112 §3.2.2).
//!
//! A client that treats the node as a forward proxy sends `GET http://other.example/KEY`. Without a check of the host, that client would
//! wrongly get the object uploaded to this node under `KEY`.
use std::io;
use std::net::{IpAddr, UdpSocket};

use http::header::HOST;
use http::request::Parts;
use http::uri::Authority;
use http::{StatusCode, Uri, Version};

use super::problem::Problem;
use crate::config::settings::ServedHost;

/// Whether the request target is addressed to this node. True if it is not an absolute URL, or if its host is this machine or is listed in
/// `extra_hosts`.
pub(crate) fn is_served(target: &Uri, extra_hosts: &[ServedHost]) -> bool {
    // Only a target with both a scheme and a host is an absolute URL. A CONNECT target has only a host and names no resource, so it is not
    // checked.
    let (Some(_), Some(host)) = (target.scheme(), target.host()) else { return true };
    is_known_hostname(host, extra_hosts, &machine_name())
        || parse_ip(host).is_some_and(is_local_address)
}

/// Whether the request has exactly one `Host`, or needs none because it is not HTTP/1.1 (RFC 9112 §3.2).
pub(super) fn has_single_host(parts: &Parts) -> bool {
    let mut hosts = parts.headers.get_all(HOST).iter();
    parts.version != Version::HTTP_11 || (hosts.next().is_some() && hosts.next().is_none())
}

/// Builds the 421 error for a request whose host matches neither this node nor any route.
pub(super) fn misdirected() -> Problem {
    let detail = "this node is no proxy for other hosts; if the host is a name of the node, list it with --host";
    Problem::new(StatusCode::MISDIRECTED_REQUEST, detail)
}

/// Whether a host does not depend on DNS: it is an address, or `localhost` (RFC 6761 §6.3).
pub(crate) fn is_ip_or_localhost(host: &str) -> bool {
    let host = host.trim_end_matches('.');
    is_localhost(host) || parse_ip(host).is_some()
}

/// Whether the request is same-origin: the host and port in its `Origin` header equal its `Host` header.
pub(crate) fn is_same_origin(origin: &str, host: Option<&str>) -> bool {
    let authority = origin.parse::<Uri>().ok().and_then(|origin| origin.authority().cloned());
    match (authority, host) {
        (Some(authority), Some(host)) => authority.as_str().eq_ignore_ascii_case(host),
        _ => false,
    }
}

/// Whether `host` is safe from DNS rebinding: it is an IP address, `localhost`, the machine's name or one of the names in `extra_hosts`.
pub(super) fn is_trusted(host: &str, extra_hosts: &[ServedHost]) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| {
        parse_ip(authority.host()).is_some()
            || is_known_hostname(authority.host(), extra_hosts, &machine_name())
    })
}

fn is_known_hostname(host: &str, extra_hosts: &[ServedHost], hostname: &str) -> bool {
    let host = host.trim_end_matches('.');
    is_localhost(host)
        || !hostname.is_empty() && host.eq_ignore_ascii_case(hostname)
        || extra_hosts.iter().any(|name| host.eq_ignore_ascii_case(name.as_str()))
}

fn is_localhost(host: &str) -> bool {
    let last_label = host.rsplit('.').next().unwrap_or_default();
    last_label.eq_ignore_ascii_case("localhost")
}

fn parse_ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// Whether the address belongs to this machine. Asks the system by binding a socket, which fails for addresses of other machines unless
/// `net.ipv4.ip_nonlocal_bind` is set. Nothing is sent.
fn is_local_address(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_group_address = match address {
        IpAddr::V4(v4) => v4.is_broadcast() || v4.is_multicast(),
        IpAddr::V6(v6) => v6.is_multicast(),
    };
    address.is_loopback()
        || !is_group_address
            && UdpSocket::bind((address, 0))
                .map_or_else(|error| is_out_of_resources(&error), |_| true)
}

/// Whether `bind` failed for lack of file descriptors or memory. Such an error does not reveal whether the address is local.
fn is_out_of_resources(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let resource_errors = [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM];
    Errno::from_io_error(error).is_some_and(|errno| resource_errors.contains(&errno))
}

fn machine_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_served_if_its_host_is_this_machine() {
        let further = [ServedHost::new("cache.example").expect("a name")];
        let served = |target: &str| is_served(&target.parse().expect("a target"), &further);
        for target in [
            "/k",
            "http://localhost/k",
            "http://LOCALHOST.:8080/k",
            "http://a.localhost/k",
            "http://127.0.0.1:9/k",
            "http://[::1]/k",
            "http://Cache.Example:80/k",
        ] {
            assert!(served(target), "{target}");
        }
        // Addresses for documentation (RFC 5737, RFC 3849) are no machine's.
        for other in [
            "http://other.example/k",
            "http://192.0.2.1/k",
            "http://[2001:db8::1]/k",
            "http://224.0.0.1/k",
            "http://localhost.example/k",
            "http://127.0.0.1.example/k",
            "http://cache.example.org/k",
        ] {
            assert!(!served(other), "{other}");
        }
        assert!(is_known_hostname("Box", &[], "box") && !is_known_hostname("", &[], ""));
    }
}
