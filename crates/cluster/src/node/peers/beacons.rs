//! Optional multicast discovery, which finds members whose addresses have changed. Each member announces its addresses on the local network
//! in a datagram called a beacon.
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use tokio::sync::mpsc::Receiver;

use crate::error::ClusterError;
use crate::ids::NodeKey;
use crate::mesh::discovery::{self, BEACON_PERIOD, Beacon, Discovery, GROUP, Hint};
use crate::node::peers::directory::Peers;

/// Starts multicast discovery, which runs until the result is dropped.
pub(crate) fn start(
    peers: &Arc<Peers>,
    listen_ip: IpAddr,
    beacon: Beacon,
) -> Result<Discovery, ClusterError> {
    let weak_peers = Arc::downgrade(peers);
    let is_member = move |key: &NodeKey| {
        weak_peers.upgrade().is_some_and(|peers: Arc<Peers>| peers.network.knows(key))
    };
    let socket = discovery::socket(GROUP, listen_ip)?;
    let (beacons, hints) =
        discovery::start(socket, GROUP, beacon, BEACON_PERIOD, Arc::new(is_member))?;
    tokio::spawn(forward_hints(Arc::downgrade(peers), hints));
    Ok(beacons)
}

/// Passes the member addresses found by multicast discovery to the network, which tries to connect to them.
async fn forward_hints(peers: Weak<Peers>, mut hints: Receiver<Hint>) {
    while let Some(Hint { key, addresses }) = hints.recv().await {
        let Some(peers) = peers.upgrade() else { return };
        tracing::debug!(%key, ?addresses, "a beacon names the addresses of a member");
        peers.network.hint(&key, &addresses);
    }
}
