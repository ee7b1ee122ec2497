//! How a route connects to servers: with TLS settings of its own, and through an outgoing proxy.
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use data_encoding::HEXLOWER;
use http::HeaderValue;
use http::uri::Authority;
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use straightway_mirrors::Sha256;

use super::hosts::{HostPattern, has_host_characters};

/// Per-route TLS settings, which override the node's.
pub struct RouteTls {
    /// Whether the route configures its own trusted CA certificates.
    pub(crate) has_custom_ca: bool,
    pub(crate) origin_config: Arc<ClientConfig>,
    /// The settings for servers other than the origins, without the client certificate.
    pub(crate) non_origin_config: Arc<ClientConfig>,
    /// Overrides the server name used for SNI and certificate verification when connecting to origins.
    pub(crate) server_name: Option<ServerName<'static>>,
    /// A digest of the client certificate, if there is one.
    pub(crate) identity: Option<String>,
    /// A digest of all these TLS settings, used to compare them for equality.
    pub(crate) fingerprint: String,
}

impl RouteTls {
    /// Returns a copy of these settings that trusts the CA certificates of `default`. Returns `None` if the route configures its own CA
    /// certificates.
    #[must_use]
    pub fn with_default_ca(&self, default: &Self) -> Option<Self> {
        if self.has_custom_ca {
            return None;
        }
        let mut origin_config = ClientConfig::clone(&default.non_origin_config);
        origin_config.client_auth_cert_resolver =
            Arc::clone(&self.origin_config.client_auth_cert_resolver);
        // Other routes must not resume a session that has this route's client certificate.
        origin_config.resumption = rustls::client::Resumption::default();
        Some(Self {
            has_custom_ca: true,
            origin_config: Arc::new(origin_config),
            non_origin_config: Arc::clone(&default.non_origin_config),
            server_name: self.server_name.clone(),
            identity: self.identity.clone(),
            fingerprint: format!("{} {}", default.fingerprint, self.fingerprint),
        })
    }
}

impl PartialEq for RouteTls {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl Eq for RouteTls {}

impl fmt::Debug for RouteTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RouteTls").field("server_name", &self.server_name).finish_non_exhaustive()
    }
}

/// An HTTP proxy through which servers are reached.
#[derive(Clone, PartialEq, Eq)]
pub struct OutgoingProxy {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The value of `Proxy-Authorization`.
    pub(crate) authorization: Option<HeaderValue>,
    /// A SHA-256 digest of the proxy's URL, including any credentials.
    pub(crate) fingerprint: String,
}

impl fmt::Debug for OutgoingProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl FromStr for OutgoingProxy {
    type Err = String;

    /// Parses `http://[user:password@]host[:port]`. Error messages omit the input, because it may contain a password.
    fn from_str(text: &str) -> Result<Self, String> {
        let invalid_url = || {
            "this is not the URL of an HTTP proxy; write http://HOST:PORT or http://USER:PASSWORD@HOST:PORT".to_owned()
        };
        let text = text.trim();
        let (_, rest) = text
            .split_once("://")
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("http"))
            .ok_or_else(invalid_url)?;
        let (userinfo, server) = rest.rsplit_once('@').map_or((None, rest), |(a, b)| (Some(a), b));
        let server = server.strip_suffix('/').unwrap_or(server);
        let server = server
            .parse::<Authority>()
            .ok()
            .filter(|parsed| has_host_characters(server) && !parsed.host().is_empty())
            .ok_or_else(invalid_url)?;
        let default_port = (server.as_str() == server.host()).then_some(80);
        let port = server.port_u16().or(default_port).ok_or_else(invalid_url)?;
        let authorization = userinfo.map(|userinfo| {
            let colon = if userinfo.contains(':') { None } else { Some(b':') };
            let credentials: Vec<u8> = percent_decode_str(userinfo).chain(colon).collect();
            HeaderValue::try_from(format!("Basic {}", STANDARD.encode(credentials)))
        });
        let mut authorization = authorization.transpose().map_err(|_| invalid_url())?;
        if let Some(value) = &mut authorization {
            value.set_sensitive(true);
        }
        let host = server.host().trim_matches(['[', ']']).to_owned();
        Ok(Self { host, port, authorization, fingerprint: HEXLOWER.encode(&Sha256::digest(text)) })
    }
}

/// An entry of `no_proxy`: servers that are reached without the proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum NoProxy {
    /// All servers.
    All,
    /// Servers whose URL has a literal IP address in this network. Host names are not resolved for this check.
    Network(IpNet),
    /// Servers whose name fits this pattern.
    Hosts(HostPattern),
}

impl NoProxy {
    /// Whether this entry matches the host of a URL.
    pub(crate) fn matches(&self, host: &str) -> bool {
        match self {
            Self::All => true,
            Self::Network(network) => host
                .trim_matches(['[', ']'])
                .parse::<IpAddr>()
                .is_ok_and(|address| network.contains(&address)),
            Self::Hosts(pattern) => pattern.fits(host.trim_end_matches('.')),
        }
    }
}

impl FromStr for NoProxy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text == "*" {
            return Ok(Self::All);
        }
        let address = text.trim_matches(['[', ']']).parse::<IpAddr>().map(IpNet::from);
        if let Ok(network) = address.or_else(|_| text.parse()) {
            return Ok(Self::Network(network));
        }
        let star = if text.starts_with('.') { "*" } else { "" };
        format!("{star}{text}").parse().map(Self::Hosts).map_err(|_| {
            format!(
                "{text:?} names no hosts; write a name without a port, .example.org for all hosts below it, a network such as 10.0.0.0/8, or *"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_of_a_proxy_is_decoded_and_never_shown() {
        let proxy: OutgoingProxy = "http://me:s3cret%40@[::1]:3128/".parse().expect("a proxy");
        assert_eq!((proxy.host.as_str(), proxy.port), ("::1", 3128));
        let expected = format!("Basic {}", STANDARD.encode("me:s3cret@"));
        assert_eq!(proxy.authorization.as_ref().expect("a value"), &expected);
        assert!(!format!("{proxy:?}").contains("s3cret"));
        for bad in [
            "https://me:s3cret@a",
            "me:s3cret@a:1",
            "http://me:s3cret@",
            "http://a/s3cret",
            "http://a:99999",
        ] {
            assert!(
                bad.parse::<OutgoingProxy>().is_err_and(|why| !why.contains("s3cret")),
                "{bad}"
            );
        }
    }

    #[test]
    fn no_proxy_names_hosts_and_networks() {
        for (entry, host, expected) in [
            ("*", "a.example", true),
            ("a.example", "A.example.", true),
            ("a.example", "b.a.example", false),
            (".example", "a.example", true),
            ("*.example", "a.example", true),
            (".example", "anexample", false),
            ("10.0.0.0/8", "10.1.2.3", true),
            ("10.0.0.0/8", "11.1.2.3", false),
            ("::1", "[::1]", true),
        ] {
            assert_eq!(
                entry.parse::<NoProxy>().expect(entry).matches(host),
                expected,
                "{entry} {host}"
            );
        }
        assert!("a:80".parse::<NoProxy>().is_err() && "10.0.0.0/99".parse::<NoProxy>().is_err());
    }
}
