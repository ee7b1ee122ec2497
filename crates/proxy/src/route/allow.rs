//! Which hosts a route may ask besides its origins: those that redirects, links and token services name.
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use http::Uri;
use http::uri::{Authority, Scheme};

use super::hosts::{AllowedHost, HostPattern};
use super::settings::{OriginAddress, RouteSettings};
use super::without_default_port;

/// Why a route may ask a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// It is an origin of the route.
    Origin,
    /// `allow_hosts` names it.
    Named,
    /// It speaks HTTPS. Only its [public](is_public) addresses may be connected to.
    Public,
}

impl RouteSettings {
    /// Whether the route may ask the server of a URL that its origin has named.
    pub(crate) fn reach(&self, url: &Uri) -> Option<Reach> {
        let (scheme, authority) = (url.scheme()?, url.authority()?);
        if authority.as_str().contains('@') {
            return None;
        }
        if self.origins.iter().any(|origin| origin.is_at(scheme, authority)) {
            return Some(Reach::Origin);
        }
        if self.allow_hosts.iter().any(|allowed| self.allows(allowed, scheme, authority)) {
            return Some(Reach::Named);
        }
        let address = authority.host().trim_matches(['[', ']']).parse();
        (*scheme == Scheme::HTTPS && address.ok().is_none_or(is_public)).then_some(Reach::Public)
    }

    /// The scheme with which `allow_hosts` names a host.
    pub(super) fn allowed_scheme(&self, authority: &Authority) -> Option<Scheme> {
        let is_allowed = |scheme: &Scheme| {
            self.allow_hosts.iter().any(|one| self.allows(one, scheme, authority))
        };
        [Scheme::HTTPS, Scheme::HTTP].into_iter().find(is_allowed)
    }

    fn allows(&self, allowed: &AllowedHost, scheme: &Scheme, authority: &Authority) -> bool {
        let of_origin = self.origins.iter().find_map(|origin| match origin {
            OriginAddress::Server { scheme, .. } => Some(scheme),
            OriginAddress::Folder(_) => None,
        });
        let usual = if *scheme == Scheme::HTTPS { 443 } else { 80 };
        allowed.scheme.as_ref().or(of_origin) == Some(scheme)
            && allowed.port.unwrap_or(usual) == authority.port_u16().unwrap_or(usual)
            && allowed.host.fits(authority.host().trim_end_matches('.'))
    }
}

impl OriginAddress {
    /// The URL of a path and query at this server.
    pub(crate) fn url_of(&self, target: &Uri) -> Option<Uri> {
        let Self::Server { scheme, authority, .. } = self else { return None };
        let url = Uri::builder().scheme(scheme.clone()).authority(authority.clone());
        url.path_and_query(target.path_and_query()?.clone()).build().ok()
    }

    /// Whether it is the server with this scheme, host and port.
    pub(crate) fn is_at(&self, scheme: &Scheme, named: &Authority) -> bool {
        let named = without_default_port(named.as_str(), scheme.as_str());
        matches!(self, Self::Server { scheme: own, authority, .. }
            if own == scheme && authority.as_str().eq_ignore_ascii_case(named))
    }
}

impl FromStr for AllowedHost {
    type Err = String;

    /// Reads `files.example`, `*.cdn.example`, `10.0.0.5:9000` or `http://files.example`.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let refused = || {
            format!(
                "{text:?} is no host; write a name such as files.example or *.cdn.example, with a scheme and a port if need be"
            )
        };
        let (scheme, rest) = match text.split_once("://") {
            Some((name, rest)) if name.eq_ignore_ascii_case("https") => (Some(Scheme::HTTPS), rest),
            Some((name, rest)) if name.eq_ignore_ascii_case("http") => (Some(Scheme::HTTP), rest),
            Some(_) => return Err(refused()),
            None => (None, text),
        };
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (host, port) = match rest.rsplit_once(':').filter(|_| !rest.ends_with(']')) {
            Some((host, port)) => (host, Some(port.parse().map_err(|_| refused())?)),
            None => (rest, None),
        };
        Ok(Self { scheme, host: host.parse::<HostPattern>().map_err(|_| refused())?, port })
    }
}

/// Whether an address belongs to the internet, and not to this machine, a private network or a special purpose (RFC 6890).
pub(crate) fn is_public(address: IpAddr) -> bool {
    let address = match address.to_canonical() {
        IpAddr::V4(address) => return is_public_v4(address),
        IpAddr::V6(address) => address,
    };
    let embedded = |high: u16, low: u16| Ipv4Addr::from(u32::from(high) << 16 | u32::from(low));
    match address.segments() {
        // NAT64 and 6to4 lead to the IPv4 address inside.
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => {
            is_public_v4(embedded(high, low))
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
