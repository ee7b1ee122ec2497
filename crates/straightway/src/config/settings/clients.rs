//! Settings for identifying clients behind proxies, and for per-client rate limits.
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net};

use crate::config::units::{size, trim_space_and_bom};

/// A single address or a network, such as `10.0.0.0/8`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network(IpNet);

/// Peers whose connections begin with a header of the PROXY protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyPeers {
    /// The addresses of the peers.
    pub network: Network,
    /// The port of the listener that the peers connect to. `None`: all data listeners.
    pub port: Option<u16>,
}

/// The per-client limits on request rate and bandwidth.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientLimits {
    /// The highest rate of a client's requests. `None`: no limit.
    pub requests: Option<RequestRate>,
    /// The burst size: how many requests a client may send at once beyond the rate. `None` uses the rate's request count, such as 600 for
    /// `600/m`.
    pub burst: Option<u32>,
    /// Maximum response bytes per second, summed over a client's connections. `None` means no limit.
    pub bandwidth: Option<u64>,
}

/// A rate limit of `count` requests per `period`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestRate {
    /// The number of requests in each period.
    pub count: NonZeroU32,
    /// The length of the period.
    pub period: Duration,
}

impl Network {
    /// Whether `address` belongs to this network. An IPv4-mapped IPv6 address is treated as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }

    pub(crate) fn addresses(&self) -> IpNet {
        self.0
    }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let address = || text.parse::<IpAddr>().map(|address| address.to_canonical().into());
        text.parse::<IpNet>().map(canonical).or_else(|_| address()).map(Self).map_err(|_| {
            format!("{text:?} is neither an address nor a network; write one such as 10.0.0.1, 10.0.0.0/8 or fd00::/8")
        })
    }
}

/// Converts a network of IPv4-mapped IPv6 addresses to IPv4, the form in which addresses are compared.
fn canonical(network: IpNet) -> IpNet {
    match (network, network.addr().to_canonical(), network.prefix_len().checked_sub(96)) {
        (IpNet::V6(_), IpAddr::V4(address), Some(len)) => {
            Ipv4Net::new(address, len).map_or(network, IpNet::V4)
        }
        _ => network,
    }
}

impl FromStr for ProxyPeers {
    type Err = String;

    /// Reads `NETWORK` or `NETWORK@PORT`.
    fn from_str(text: &str) -> Result<Self, String> {
        let (network, port) = match text.split_once('@') {
            Some((network, port)) => {
                let port = port.parse().map_err(|_| {
                    format!("{port:?} is no port; write that of a data listener behind the @")
                })?;
                (network, Some(port))
            }
            None => (text, None),
        };
        Ok(Self { network: network.parse()?, port })
    }
}

impl FromStr for RequestRate {
    type Err = String;

    /// Reads `10`, `10/s`, `600/m` or `1000/h`.
    fn from_str(text: &str) -> Result<Self, String> {
        let normalized = trim_space_and_bom(text).to_ascii_lowercase();
        let (count, unit) = normalized.split_once('/').unwrap_or((&normalized, "s"));
        // Also accept the nginx notation `10r/s`.
        let count = count.trim().trim_end_matches('r').parse().ok();
        let period = match unit.trim() {
            "s" | "sec" | "second" => Some(Duration::from_secs(1)),
            "m" | "min" | "minute" => Some(Duration::from_mins(1)),
            "h" | "hr" | "hour" => Some(Duration::from_hours(1)),
            _ => None,
        };
        let rate = count.zip(period).map(|(count, period)| Self { count, period });
        rate.ok_or_else(|| {
            format!("{text:?} is no rate; write a whole number of requests above 0, such as 10/s or 600/m")
        })
    }
}

/// Reads bytes per second; `64KiB/s` means the same as `64KiB`.
pub(in crate::config) fn parse_bandwidth(text: &str) -> Result<u64, String> {
    let text = trim_space_and_bom(text);
    match size(text.strip_suffix("/s").or(text.strip_suffix("/S")).unwrap_or(text))? {
        0 => Err("0 lets nothing through; leave the setting out for no limit".to_owned()),
        bytes => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn networks_hold_addresses_in_both_forms() {
        for (network, address, expected) in [
            ("10.0.0.0/8", "10.1.2.3", true),
            ("10.0.0.0/8", "::ffff:10.1.2.3", true),
            ("10.0.0.7/8", "10.1.2.3", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("10.0.0.1", "10.0.0.1", true),
            ("10.0.0.1", "10.0.0.2", false),
            ("::ffff:10.0.0.1", "10.0.0.1", true),
            ("::ffff:10.0.0.0/104", "10.1.2.3", true),
            ("::ffff:10.0.0.0/104", "11.1.2.3", false),
            ("fd00::/8", "fd12::1", true),
            ("::/0", "10.0.0.1", false),
        ] {
            let network: Network = network.parse().expect("a network");
            let address = address.parse().expect("an address");
            assert_eq!(network.contains(address), expected, "{network:?} {address}");
        }
        for wrong in ["", "10.0.0.0/33", "localhost", "10.0.0", "10.0.0.1:80"] {
            assert!(
                wrong.parse::<Network>().is_err_and(|why| why.contains("10.0.0.0/8")),
                "{wrong}"
            );
        }
    }

    #[test]
    fn peers_may_be_those_of_one_listener() {
        let peers = |text: &str| text.parse::<ProxyPeers>().map(|peers| peers.port);
        assert_eq!((peers("10.0.0.1"), peers("10.0.0.0/8@8443")), (Ok(None), Ok(Some(8443))));
        assert!(peers("10.0.0.1@").is_err() && peers("@80").is_err());
    }

    proptest! {
        #[test]
        fn rates_read_what_they_mean(count in 1..u32::MAX, unit in 0..3usize) {
            let (name, seconds) = [("s", 1), ("m", 60), ("h", 3600)][unit];
            for text in [format!("{count}/{name}"), format!("{count}r/{name}")] {
                let rate: RequestRate = text.parse().expect("a rate");
                prop_assert_eq!((rate.count.get(), rate.period.as_secs()), (count, seconds));
            }
        }

        #[test]
        fn anything_else_is_refused(text in "[^0-9]{0,6}|0/s|[0-9]{1,3}/[^smhSMH]?") {
            prop_assert!(text.parse::<RequestRate>().is_err(), "{}", text);
        }
    }
}
