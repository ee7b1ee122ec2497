//! Optional discovery of members on the local network. Each node announces its addresses in periodic UDP datagrams (beacons).
//!
//! ```text
//! 0  1 version: 1    1  16 cluster    17  32 node key    49  1 count, 8 at most
//! 50  per address: 16 IP (IPv4 as ::ffff:a.b.c.d)  2 port    then  16 BLAKE3 of all before, keyed           big-endian
//! ```
//! Beacons are not authenticated. Their checksum is keyed with the cluster ID only so that beacons of other clusters are ignored. A beacon
//! is a hint about where a member *may* be, and the node at that address must still prove that it has the member's key.
use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::error::ClusterError;
use crate::ids::{ClusterId, NodeKey};

/// Maximum number of addresses in one discovery beacon.
pub const MAX_ADDRESSES: usize = 8;
/// How often a beacon is sent.
pub const BEACON_PERIOD: Duration = Duration::from_secs(5);
/// The multicast group for beacons, which routers do not forward.
pub const GROUP: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(239, 255, 83, 87)), 8387);

const HEADER_BYTES: usize = 50;
const ADDRESS_BYTES: usize = 18;
const MAC_BYTES: usize = 16;
const MAX_BYTES: usize = HEADER_BYTES + MAX_ADDRESSES * ADDRESS_BYTES + MAC_BYTES;
const VERSION: u8 = 1;
/// Maximum number of members whose last announced addresses are remembered to suppress duplicate reports.
const MAX_TRACKED_MEMBERS: usize = super::MAX_PEERS;

/// A datagram in which a node announces its addresses on the local network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Beacon {
    /// The ID of the announcing node's cluster.
    pub cluster: ClusterId,
    /// The announcing node's public key.
    pub key: NodeKey,
    /// The node's addresses. The first eight are sent.
    pub addresses: Vec<SocketAddr>,
}

impl Beacon {
    /// Encodes the beacon.
    pub fn encode(&self) -> Vec<u8> {
        let addresses = self.addresses.iter().take(MAX_ADDRESSES);
        let mut bytes = Vec::with_capacity(MAX_BYTES);
        bytes.push(VERSION);
        bytes.extend_from_slice(&self.cluster.0);
        bytes.extend_from_slice(&self.key.0);
        bytes.push(u8::try_from(addresses.len()).unwrap_or(0));
        for address in addresses {
            let ip = match address.ip() {
                IpAddr::V4(ip) => ip.to_ipv6_mapped(),
                IpAddr::V6(ip) => ip,
            };
            bytes.extend_from_slice(&ip.octets());
            bytes.extend_from_slice(&address.port().to_be_bytes());
        }
        let mac = mac(self.cluster, &bytes);
        bytes.extend_from_slice(&mac);
        bytes
    }

    /// Decodes a beacon. Returns `None` if it is malformed or does not belong to `cluster`.
    pub fn decode(bytes: &[u8], cluster: ClusterId) -> Option<Self> {
        let (content, received_mac) = bytes.split_last_chunk::<MAC_BYTES>()?;
        let (header, addresses) = content.split_first_chunk::<HEADER_BYTES>()?;
        let [version, rest @ .., count] = header;
        let (cluster_id, key) = rest.split_first_chunk()?;
        let key = NodeKey(key.try_into().ok()?);
        let (addresses, trailing_bytes) = addresses.as_chunks::<ADDRESS_BYTES>();
        let is_valid = *version == VERSION
            && *cluster_id == cluster.0
            && usize::from(*count) == addresses.len()
            && addresses.len() <= MAX_ADDRESSES
            && trailing_bytes.is_empty()
            && mac(cluster, content) == *received_mac;
        if !is_valid {
            return None;
        }
        let parse_address = |bytes: &[u8; ADDRESS_BYTES]| {
            let (ip, port) = bytes.split_first_chunk::<16>()?;
            let ip = Ipv6Addr::from(*ip).to_canonical();
            Some(SocketAddr::new(ip, u16::from_be_bytes(port.try_into().ok()?)))
        };
        let addresses = addresses.iter().map(parse_address).collect::<Option<_>>()?;
        Some(Self { cluster, key, addresses })
    }
}

fn mac(cluster: ClusterId, bytes: &[u8]) -> [u8; MAC_BYTES] {
    let key = blake3::derive_key("straightway beacon 1", &cluster.0);
    let mut mac = [0; MAC_BYTES];
    mac.copy_from_slice(&blake3::keyed_hash(&key, bytes).as_bytes()[..MAC_BYTES]);
    mac
}

/// Unverified addresses of a member, learned from its discovery beacon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hint {
    /// The member's public key.
    pub key: NodeKey,
    /// The addresses in the member's beacon.
    pub addresses: Vec<SocketAddr>,
}

/// Sends and receives beacons until it is dropped.
#[derive(Debug)]
pub struct Discovery(tokio::task::AbortHandle);

impl Drop for Discovery {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Opens a UDP socket for discovery beacons sent to `group`. Several nodes on one machine can share the port. For IPv4 multicast,
/// `interface` selects the network interface by its address. The system chooses if `interface` is unspecified or IPv6.
///
/// # Errors
/// [`ClusterError::Config`] when the system refuses it.
pub fn socket(group: SocketAddr, interface: IpAddr) -> Result<UdpSocket, ClusterError> {
    use rustix::io::{FdFlags, fcntl_setfd};
    use rustix::net::{AddressFamily, SocketType, bind, socket, sockopt};
    let (family, wildcard_ip) = match group.ip() {
        IpAddr::V4(_) => (AddressFamily::INET, IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
        IpAddr::V6(_) => (AddressFamily::INET6, IpAddr::V6(Ipv6Addr::UNSPECIFIED)),
    };
    let open = || {
        let socket = socket(family, SocketType::DGRAM, None)?;
        fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
        sockopt::set_socket_reuseaddr(&socket, true)?;
        bind(&socket, &SocketAddr::new(wildcard_ip, group.port()))?;
        Ok::<_, rustix::io::Errno>(UdpSocket::from(socket))
    };
    let socket = open().map_err(|error| discovery_error(group, &error))?;
    let join_result = match (group.ip(), interface) {
        (IpAddr::V4(ip), IpAddr::V4(interface)) if ip.is_multicast() => {
            let set_result = sockopt::set_ip_multicast_if(&socket, &interface);
            set_result.map_err(Into::into).and_then(|()| socket.join_multicast_v4(&ip, &interface))
        }
        (IpAddr::V4(ip), IpAddr::V6(_)) if ip.is_multicast() => {
            socket.join_multicast_v4(&ip, &Ipv4Addr::UNSPECIFIED)
        }
        (IpAddr::V6(ip), _) if ip.is_multicast() => socket.join_multicast_v6(&ip, 0),
        (IpAddr::V4(_), _) => socket.set_broadcast(true),
        (IpAddr::V6(_), _) => Ok(()),
    };
    join_result.map_err(|error| discovery_error(group, &error))?;
    Ok(socket)
}

fn discovery_error(group: SocketAddr, error: &dyn std::error::Error) -> ClusterError {
    let message = format!("cannot look for nodes on the local network through {group}: {error}");
    ClusterError::Config { what: message }
}

/// Spawns a task that sends `local_beacon` to `group` (a multicast, broadcast or unicast address) every `period`, and listens for other
/// beacons. The returned channel yields a [`Hint`] whenever a node accepted by `is_member` announces new addresses. It buffers up to 64
/// hints.
///
/// # Errors
/// [`ClusterError::Config`] when the socket cannot be used, or outside of a runtime.
pub fn start(
    socket: UdpSocket,
    group: SocketAddr,
    local_beacon: Beacon,
    period: Duration,
    is_member: Arc<dyn Fn(&NodeKey) -> bool + Send + Sync>,
) -> Result<(Discovery, mpsc::Receiver<Hint>), ClusterError> {
    let runtime =
        tokio::runtime::Handle::try_current().map_err(|error| discovery_error(group, &error))?;
    socket.set_nonblocking(true).map_err(|error| discovery_error(group, &error))?;
    let _entered = runtime.enter();
    let socket =
        tokio::net::UdpSocket::from_std(socket).map_err(|error| discovery_error(group, &error))?;
    let (hint_sender, receiver) = mpsc::channel(MAX_TRACKED_MEMBERS);
    let task = runtime.spawn(run(socket, group, local_beacon, period, is_member, hint_sender));
    Ok((Discovery(task.abort_handle()), receiver))
}

async fn run(
    socket: tokio::net::UdpSocket,
    group: SocketAddr,
    local_beacon: Beacon,
    period: Duration,
    is_member: Arc<dyn Fn(&NodeKey) -> bool + Send + Sync>,
    hint_sender: mpsc::Sender<Hint>,
) {
    let bytes = local_beacon.encode();
    let mut last_addresses: HashMap<NodeKey, Vec<SocketAddr>> = HashMap::new();
    let mut ticker = tokio::time::interval(period.max(Duration::from_millis(10)));
    // The buffer is one byte longer than the longest beacon, so that oversized datagrams can be detected.
    let mut buffer = [0; MAX_BYTES + 1];
    loop {
        tokio::select! {
            _ = ticker.tick() => {
                // Log a send failure and continue, because the network may recover.
                if let Err(error) = socket.send_to(&bytes, group).await {
                    tracing::debug!(%error, %group, "a beacon was not sent");
                }
            }
            received = socket.recv_from(&mut buffer) => {
                let Ok((len, _)) = received else { continue };
                let beacon = buffer.get(..len).and_then(|bytes| Beacon::decode(bytes, local_beacon.cluster));
                let Some(Beacon { key, addresses, .. }) = beacon else { continue };
                if key == local_beacon.key || !is_member(&key) || last_addresses.get(&key) == Some(&addresses) {
                    continue;
                }
                if last_addresses.len() >= MAX_TRACKED_MEMBERS {
                    last_addresses.clear();
                }
                // Remember the addresses only if the hint was queued. If the queue is full, the member's next beacon produces the hint
                // again.
                if hint_sender.try_send(Hint { key, addresses: addresses.clone() }).is_ok() {
                    last_addresses.insert(key, addresses);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn addresses() -> impl Strategy<Value = Vec<SocketAddr>> {
        let ip = prop_oneof![
            any::<[u8; 4]>().prop_map(IpAddr::from),
            any::<u16>().prop_map(|n| IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, n]))
        ];
        prop::collection::vec((ip, any::<u16>()).prop_map(SocketAddr::from), 0..=MAX_ADDRESSES)
    }

    proptest! {
        #[test]
        fn a_beacon_round_trips_and_a_changed_one_is_refused(
            cluster: [u8; 16], key: [u8; 32], addresses in addresses(), flip: prop::sample::Index, other: [u8; 16],
        ) {
            let cluster = ClusterId(cluster);
            let beacon = Beacon { cluster, key: NodeKey(key), addresses };
            let bytes = beacon.encode();
            prop_assert!(bytes.len() <= MAX_BYTES);
            prop_assert_eq!(Beacon::decode(&bytes, cluster), Some(beacon));
            prop_assert_eq!(Beacon::decode(&bytes, ClusterId(other)), None);
            let mut bent = bytes.clone();
            bent[flip.index(bytes.len())] ^= 1;
            prop_assert_eq!(Beacon::decode(&bent, cluster), None);
            prop_assert_eq!(Beacon::decode(&bytes[..bytes.len() - 1], cluster), None);
            prop_assert_eq!(Beacon::decode(&[&bytes[..], &[0]].concat(), cluster), None);
        }

        #[test]
        fn noise_is_no_beacon(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            prop_assert_eq!(Beacon::decode(&bytes, ClusterId([0; 16])), None);
        }
    }

    #[test]
    fn nodes_of_one_machine_share_the_port() {
        let on = IpAddr::V4(Ipv4Addr::LOCALHOST);
        // The first takes whichever is free.
        let first = socket(SocketAddr::new(GROUP.ip(), 0), on).unwrap();
        let port = first.local_addr().unwrap().port();
        let second = socket(SocketAddr::new(GROUP.ip(), port), on).unwrap();
        assert_eq!(second.local_addr().unwrap().port(), port);
    }
}
