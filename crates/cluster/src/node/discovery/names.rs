//! Parses the host names in the peer list, and resolves them to their current addresses.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, io};

use tokio::task::JoinSet;

use crate::catalogue::limits::MEMBERS;
use crate::error::ClusterError;
use crate::net::greeting::ClusterSecret;
use crate::node::lifecycle::enrol::DEFAULT_PORT;

/// Maximum length of a host name, chosen so that `peer:HOST:PORT` fits the catalogue's string length limit.
const MAX_HOST_BYTES: usize = 240;
/// Maximum number of resolved addresses that are tried per host name.
const MAX_ADDRESSES: usize = 8;
/// The timeout of a DNS lookup. It is long enough for the system resolver to time out on two name servers.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);

/// A node's DNS name or IP address, with the port of its cluster listener. Parsed from `HOST` or `HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerName {
    host: String,
    port: u16,
}

impl FromStr for PeerName {
    type Err = ClusterError;

    fn from_str(text: &str) -> Result<Self, ClusterError> {
        Self::parse(text.trim()).filter(|name| name.port != 0).ok_or_else(|| ClusterError::Config {
            what: format!("{text:?} is not the name of a node; write HOST or HOST:PORT, such as cache-1.example:{DEFAULT_PORT}"),
        })
    }
}

impl fmt::Display for PeerName {
    /// Writes the name as a normalized `HOST:PORT`, because members compare names as strings.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.parse() {
            Ok(ip) => SocketAddr::new(ip, self.port).fmt(f),
            Err(_) => write!(f, "{}:{}", self.host.trim_end_matches('.'), self.port),
        }
    }
}

impl PeerName {
    fn parse(text: &str) -> Option<Self> {
        let without_brackets =
            text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        if let Ok(address) = text
            .parse()
            .or_else(|_| without_brackets.parse().map(|ip| SocketAddr::new(ip, DEFAULT_PORT)))
        {
            return Some(Self { host: address.ip().to_string(), port: address.port() });
        }
        let (host, port) = match text.split_once(':') {
            Some((host, port)) => (host, port.parse().ok()?),
            None => (text, DEFAULT_PORT),
        };
        // Accept underscores, because Docker Compose allows them in host names.
        let is_label = |label: &str| {
            !label.is_empty()
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        let is_host = host.len() <= MAX_HOST_BYTES
            && host.strip_suffix('.').unwrap_or(host).split('.').all(is_label);
        is_host.then(|| Self { host: host.to_ascii_lowercase(), port })
    }

    /// Whether this host name is `host`, optionally followed by a domain. For example, `cache-1.example` matches `cache-1`.
    pub(super) fn matches_host(&self, host: &str) -> bool {
        self.host
            .strip_prefix(&host.to_ascii_lowercase())
            .is_some_and(|domain| domain.is_empty() || domain.starts_with('.'))
    }

    /// Resolves the host name with the system resolver. IPv4 addresses come first.
    pub(super) async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let lookup = tokio::net::lookup_host((&*self.host, self.port));
        let mut addresses: Vec<_> = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await??.collect();
        addresses.sort();
        addresses.dedup();
        addresses.truncate(MAX_ADDRESSES);
        Ok(addresses)
    }
}

/// The host names of all nodes of a cluster, and the shared cluster secret.
#[derive(Debug, Clone)]
pub struct PeerList {
    pub(super) names: Vec<PeerName>,
    pub(super) secret: ClusterSecret,
}

impl PeerList {
    /// Makes a list. The order of the names and repetitions do not matter.
    ///
    /// # Errors
    /// [`ClusterError::Config`] for fewer than 2 or more than 64 names, or for adjacent ports of one host.
    pub fn new(mut names: Vec<PeerName>, secret: ClusterSecret) -> Result<Self, ClusterError> {
        names.sort_by_cached_key(ToString::to_string);
        names.dedup_by_key(|name| name.to_string());
        // Require a separate name for each node. With one shared name, an isolated node could not tell whether other nodes exist.
        if !(2..=MEMBERS).contains(&names.len()) {
            let what = format!(
                "needs 2 to {MEMBERS} names and has {}; list one name for each node, this one included",
                names.len()
            );
            return Err(ClusterError::Config { what });
        }
        let has_adjacent_port = |name: &&PeerName| {
            names.iter().any(|other| other.host == name.host && other.port == name.port - 1)
        };
        if let Some(name) = names.iter().find(has_adjacent_port) {
            let what = format!(
                "has {name} and the port before it, but each node needs two ports; leave a gap"
            );
            return Err(ClusterError::Config { what });
        }
        Ok(Self { names, secret })
    }

    /// Returns the peers' port if they all use the same one, and the default port otherwise.
    pub(super) fn port(&self) -> u16 {
        let mut ports = self.names.iter().map(|name| name.port);
        ports.next().filter(|first| ports.all(|port| port == *first)).unwrap_or(DEFAULT_PORT)
    }

    /// Finds the local IP address that routes to the peers. If DNS gives no usable result, uses the route to `previous_address`, this
    /// node's listen address from its previous run.
    pub(super) async fn local_ip(&self, previous_address: Option<SocketAddr>) -> Option<IpAddr> {
        let lookup = |name: PeerName| async move {
            let addresses = name
                .resolve()
                .await
                .inspect_err(|error| tracing::debug!(%name, %error, "a peer is not resolved"));
            addresses.ok()?.first().copied()
        };
        let mut lookups: JoinSet<_> = self.names.iter().cloned().map(lookup).collect();
        let log_no_route = |error: &io::Error| tracing::debug!(%error, "a peer has no route");
        let mut sources = Vec::new();
        while let Some(lookup_result) = lookups.join_next().await {
            let Ok(Some(peer)) = lookup_result else { continue };
            match source_ip_for(peer) {
                Ok(source) if source == peer.ip() && !source.is_loopback() => {
                    return Some(source);
                }
                Ok(source) => sources.push(source),
                Err(error) => log_no_route(&error),
            }
        }
        // Choose loopback only if all peers resolve to it. One loopback result proves nothing, because Debian resolves a machine's own name
        // to loopback.
        let all_resolved = sources.len() == self.names.len();
        let best_source = sources.into_iter().min_by_key(|source| (source.is_loopback(), *source));
        best_source
            .filter(|source| all_resolved || !source.is_loopback())
            .or_else(|| source_ip_for(previous_address?).inspect_err(log_no_route).ok())
    }
}

/// The address from which the system would send to `peer`. Nothing is sent.
fn source_ip_for(peer: SocketAddr) -> io::Result<IpAddr> {
    let wildcard_ip: IpAddr =
        if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((wildcard_ip, 0))?;
    socket.connect(peer)?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn shown(text: &str) -> Option<String> {
        Some(text.parse::<PeerName>().ok()?.to_string())
    }

    #[test]
    fn a_name_is_the_same_however_it_is_typed() {
        for text in ["cache_1.example", " Cache_1.Example.\r", "cache_1.example.:8082"] {
            assert_eq!(shown(text).unwrap(), "cache_1.example:8082");
        }
        for text in ["fd00::1", "[FD00:0::1]", "[fd00::1]:8082"] {
            assert_eq!(shown(text).unwrap(), "[fd00::1]:8082");
        }
        for text in
            ["", ".", "a..b", "a:", "a:0", "a:65536", ":8082", "http://a", "a\nb", &"a".repeat(241)]
        {
            assert_eq!(shown(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn what_is_shown_is_read_as_the_same(text in r"[aB1.:\[\] é]{0,8}") {
            if let Some(once) = shown(&text) {
                prop_assert_eq!(shown(&once), Some(once));
            }
        }
    }
}
