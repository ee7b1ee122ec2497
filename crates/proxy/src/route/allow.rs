//! Decides which hosts other than its origins a route may contact for redirects, links and token requests.
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use http::Uri;
use http::uri::{Authority, Scheme};
use straightway_mirrors::{Family, UpstreamService};

use super::hosts::{AllowedHost, HostPattern};
use super::settings::{OriginAddress, RouteSettings};
use super::without_default_port;

/// The reason why a route is allowed to contact a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerTrust {
    /// The server is an origin of the route.
    Origin,
    /// `allow_hosts` names the server.
    Allowlisted,
    /// The server is not configured, but uses HTTPS. The node may connect only to its [public](is_public) IP addresses.
    Public,
}

impl RouteSettings {
    /// Returns why the route may contact the server of `url`, or `None` if it must not. `url` is a link or redirect from the route's
    /// origin.
    pub(crate) fn trust_for(&self, url: &Uri) -> Option<ServerTrust> {
        let scheme = url.scheme()?;
        let authority = url.authority()?;
        if authority.as_str().contains('@') {
            return None;
        }
        if self.origins.iter().any(|origin| origin.is_at(scheme, authority)) {
            return Some(ServerTrust::Origin);
        }
        if self.allow_hosts.iter().any(|allowed| self.allows(allowed, scheme, authority)) {
            return Some(ServerTrust::Allowlisted);
        }
        let address = authority.host().trim_matches(['[', ']']).parse();
        let is_accepted = address.ok().is_none_or(is_public) || self.serves_any_registry();
        (*scheme == Scheme::HTTPS && is_accepted).then_some(ServerTrust::Public)
    }

    /// Whether this is an offline mirror of images. It contacts no host, so it needs no list of registries.
    pub(super) fn serves_any_registry(&self) -> bool {
        self.offline
            && self.mirror.as_ref().is_some_and(|mirror| mirror.preset.family() == Family::Image)
    }

    /// Whether `host` is one of the built-in hosts of the route's mirror.
    pub(super) fn is_preset_host(&self, host: &str) -> bool {
        self.mirror.as_ref().is_some_and(|mirror| {
            matches!(mirror.preset.about().service,
                UpstreamService::Public { hosts, .. } if mirror.has_default_origin && hosts.contains(&host))
        })
    }

    /// Whether `host` is a registry that the route serves only because it is offline.
    pub(super) fn is_unlisted_registry(&self, host: &str) -> bool {
        self.serves_any_registry()
            // In the name of an image, any other word is an owner.
            && (host.contains(['.', ':']) || host == "localhost")
            && !self.is_preset_host(host)
            && host.parse().is_ok_and(|authority| self.allowed_scheme(&authority).is_none())
    }

    /// Returns the scheme that `allow_hosts` permits for `authority`, preferring HTTPS. Returns `None` if the host is not listed.
    pub(super) fn allowed_scheme(&self, authority: &Authority) -> Option<Scheme> {
        let is_allowed = |scheme: &Scheme| {
            self.allow_hosts.iter().any(|allowed| self.allows(allowed, scheme, authority))
        };
        [Scheme::HTTPS, Scheme::HTTP].into_iter().find(is_allowed)
    }

    fn allows(&self, allowed: &AllowedHost, scheme: &Scheme, authority: &Authority) -> bool {
        let origin_scheme = self.origins.iter().find_map(|origin| match origin {
            OriginAddress::Server { scheme, .. } => Some(scheme),
            OriginAddress::Folder(_) => None,
        });
        let default_port = if *scheme == Scheme::HTTPS { 443 } else { 80 };
        allowed.scheme.as_ref().or(origin_scheme) == Some(scheme)
            && allowed.port.unwrap_or(default_port) == authority.port_u16().unwrap_or(default_port)
            && allowed.host.fits(authority.host().trim_end_matches('.'))
    }
}

impl OriginAddress {
    /// Builds the absolute URL for the path and query of `target` on this origin. Returns `None` for a folder origin.
    pub(crate) fn url_of(&self, target: &Uri) -> Option<Uri> {
        let Self::Server { scheme, authority, .. } = self else { return None };
        let url = Uri::builder().scheme(scheme.clone()).authority(authority.clone());
        url.path_and_query(target.path_and_query()?.clone()).build().ok()
    }

    /// Whether this origin is the server with this scheme, host and port.
    pub(crate) fn is_at(&self, scheme: &Scheme, other_authority: &Authority) -> bool {
        let other_authority = without_default_port(other_authority.as_str(), scheme.as_str());
        matches!(self, Self::Server { scheme: origin_scheme, authority, .. }
            if origin_scheme == scheme && authority.as_str().eq_ignore_ascii_case(other_authority))
    }
}

impl FromStr for AllowedHost {
    type Err = String;

    /// Reads `files.example`, `*.cdn.example`, `10.0.0.5:9000` or `http://files.example`.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let invalid_host = || {
            format!(
                "{text:?} is no host; write a name such as files.example or *.cdn.example, with a scheme and a port if need be"
            )
        };
        let (scheme, rest) = match text.split_once("://") {
            Some((name, rest)) if name.eq_ignore_ascii_case("https") => (Some(Scheme::HTTPS), rest),
            Some((name, rest)) if name.eq_ignore_ascii_case("http") => (Some(Scheme::HTTP), rest),
            Some(_) => return Err(invalid_host()),
            None => (None, text),
        };
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (host, port) = match rest.rsplit_once(':').filter(|_| !rest.ends_with(']')) {
            Some((host, port)) => (host, Some(port.parse().map_err(|_| invalid_host())?)),
            None => (rest, None),
        };
        Ok(Self { scheme, host: host.parse::<HostPattern>().map_err(|_| invalid_host())?, port })
    }
}

/// Whether an address belongs to the internet, and not to this machine, a private network or a special purpose (RFC 6890).
pub(crate) fn is_public(address: IpAddr) -> bool {
    let address = match address.to_canonical() {
        IpAddr::V4(address) => return is_public_v4(address),
        IpAddr::V6(address) => address,
    };
    let embedded_ipv4 =
        |high: u16, low: u16| Ipv4Addr::from(u32::from(high) << 16 | u32::from(low));
    match address.segments() {
        // NAT64 and 6to4 addresses forward to an embedded IPv4 address, so check that address.
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => {
            is_public_v4(embedded_ipv4(high, low))
        }
        [0x2001, 0..=0x1ff | 0xdb8, ..] | [0x3fff, 0..=0xfff, ..] => false,
        [first, ..] => first & 0xe000 == 0x2000,
    }
}

fn is_public_v4(address: Ipv4Addr) -> bool {
    let is_special = matches!(
        address.octets(),
        [0 | 224.., ..] | [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18 | 19, ..]
    );
    !(is_special
        || address.is_private()
        || address.is_loopback()
        || address.is_link_local()
        || address.is_documentation())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_the_internet_are_public() {
        let public = "1.1.1.1 100.128.0.1 172.32.0.1 223.1.1.1 2606:4700::1 ::ffff:1.1.1.1 64:ff9b::101:101 2002:101:101::";
        let others = "0.0.0.0 0.1.2.3 10.0.0.1 100.64.0.1 127.0.0.2 169.254.1.1 172.16.0.1 192.0.0.8 192.0.2.1 192.168.1.1 198.19.0.1 \
                      224.0.0.1 255.255.255.255 :: ::1 ::127.0.0.1 ::ffff:10.0.0.1 64:ff9b::7f00:1 64:ff9b:1::1 2002:a00:1:: 2001::1 \
                      2001:db8::1 fc00::1 fe80::1 fec0::1 ff02::1";
        for (addresses, expected) in [(public, true), (others, false)] {
            for address in addresses.split(' ') {
                assert_eq!(is_public(address.parse().expect(address)), expected, "{address}");
            }
        }
    }

    #[test]
    fn a_route_reaches_its_origins_named_hosts_and_public_https() {
        let mut route = RouteSettings::new(vec!["http://origin:81".parse().expect("an origin")]);
        let allowed = ["files.example", "https://*.cdn.example", "10.0.0.5:9000", "[::1]"];
        route.allow_hosts = allowed.map(|host| host.parse().expect(host)).into();
        for (url, expected) in [
            ("http://ORIGIN:81/a", Some(ServerTrust::Origin)),
            ("http://origin/a", None),
            ("https://origin:81/a", Some(ServerTrust::Public)),
            ("http://files.example.:80/a", Some(ServerTrust::Allowlisted)),
            ("http://files.example:81/a", None),
            ("https://a.cdn.example/a", Some(ServerTrust::Allowlisted)),
            ("http://a.cdn.example/a", None),
            ("http://10.0.0.5:9000/a", Some(ServerTrust::Allowlisted)),
            ("http://[::1]/a", Some(ServerTrust::Allowlisted)),
            ("https://10.0.0.5/a", None),
            ("https://[::1]/a", None),
            ("https://me@other.example/a", None),
            ("ftp://other.example/a", None),
            ("/a", None),
        ] {
            assert_eq!(route.trust_for(&url.parse().expect(url)), expected, "{url}");
        }
    }

    #[test]
    fn allowed_hosts_are_printed_as_they_are_read() {
        for text in ["a.example", "*.a.example:81", "https://[::1]:444", "http://10.0.0.5"] {
            assert_eq!(text.parse::<AllowedHost>().expect(text).to_string(), text);
        }
        for bad in ["", "*", "ftp://a", "a:x", "a:99999", "a/b", "me@a"] {
            assert!(bad.parse::<AllowedHost>().is_err(), "{bad}");
        }
    }
}
