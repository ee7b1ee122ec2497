//! How a node becomes a member: chooses its addresses, and founds or joins a cluster once.
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;

use raft::prelude::ConfState;
use straightway_wire::raft::encode_conf_state;

use crate::catalogue::{Bootstrap, Catalogue};
use crate::error::ClusterError;
use crate::ids::{ClusterId, RaftId, StorageId};
use crate::log::{Batch, LogMark, LogOptions, LogStore, SegmentLog};
use crate::net::{Identity, Joiner, join as join_cluster, random_bytes};
use crate::node::clock::now_ms;
use crate::node::config::{ClusterConfig, Start};
use crate::node::threads::log_writer::first_hard_state;

/// The default port of the cluster listener.
pub(crate) const DEFAULT_PORT: u16 = 8082;
/// The Raft ID of the member that creates a cluster.
const FIRST_MEMBER_ID: RaftId = 1;
/// The subfolder of the data folder that holds the Raft log.
pub(crate) const LOG_DIR: &str = "log";
/// The subfolder of the data folder that holds the catalogue.
pub(crate) const CATALOGUE_DIR: &str = "catalogue";

/// Removes the files of an interrupted first start.
pub(crate) fn remove_partial_state(data_dir: &Path) -> Result<(), ClusterError> {
    for name in [LOG_DIR, CATALOGUE_DIR] {
        let path = data_dir.join(name);
        match std::fs::remove_dir_all(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(ClusterError::file("empty", path)(error)),
        }
    }
    Ok(())
}

/// Returns the IP address to listen on. A wildcard address becomes `0.0.0.0` if only IPv4 addresses are advertised, because the QUIC socket
/// supports only one address family.
pub(crate) fn listen_ip(config: &ClusterConfig) -> IpAddr {
    let is_ipv4 = !config.advertise.is_empty() && config.advertise.iter().all(SocketAddr::is_ipv4);
    if is_ipv4 && config.listen.ip().is_unspecified() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        config.listen.ip()
    }
}

/// Chooses the listen address, and returns it with a socket that reserves the port. Without a configured port, reuses the port from the
/// previous run, so that other members can still reach this node.
pub(crate) fn listen_address(
    config: &ClusterConfig,
    identity: &Identity,
) -> Result<(SocketAddr, UdpSocket), ClusterError> {
    let bind_port = |port| UdpSocket::bind(SocketAddr::new(listen_ip(config), port));
    let previous = identity.record().listen.map(|previous| previous.port());
    let (port, socket) = match (config.listen.port(), previous) {
        (0, Some(previous)) if identity.record().raft_id != 0 => (previous, bind_port(previous)),
        // A new node reports its address when it joins, so any port will do.
        (0, previous) => (0, bind_port(previous.unwrap_or(DEFAULT_PORT)).or_else(|_| bind_port(0))),
        (port, _) => (port, bind_port(port)),
    };
    let bind_error = |error| {
        let address = SocketAddr::new(listen_ip(config), port);
        let what = format!("cannot listen for the cluster on {address} (UDP): {error}");
        ClusterError::Config { what }
    };
    let socket = socket.map_err(bind_error)?;
    let listen = socket.local_addr().map_err(bind_error)?;
    if listen.ip().is_unspecified() && config.advertise.is_empty() {
        let what = format!(
            "other members cannot connect to {listen}; name an address of this machine with --cluster-listen or --cluster-advertise"
        );
        return Err(ClusterError::Config { what });
    }
    Ok((listen, socket))
}

/// Returns the addresses to advertise to other members: the configured addresses, or else `listen`.
pub(crate) fn advertised_addresses(config: &ClusterConfig, listen: SocketAddr) -> Vec<SocketAddr> {
    if config.advertise.is_empty() { vec![listen] } else { config.advertise.clone() }
}

/// Binds the UDP socket for mesh heartbeats to the port of `listen` plus one, or to any free port if that fails.
pub(crate) fn bind_mesh_socket(listen: SocketAddr) -> Result<UdpSocket, ClusterError> {
    let preferred_address = SocketAddr::new(listen.ip(), listen.port().wrapping_add(1));
    UdpSocket::bind(preferred_address)
        .or_else(|_| UdpSocket::bind(SocketAddr::new(listen.ip(), 0)))
        .map_err(|error| ClusterError::Config {
            what: format!("cannot listen for the mesh on {}: {error}", listen.ip()),
        })
}

pub(crate) fn mesh_addresses(
    config: &ClusterConfig,
    mesh_socket: &UdpSocket,
) -> Result<Vec<SocketAddr>, ClusterError> {
    let local_address = mesh_socket.local_addr().map_err(|error| ClusterError::Config {
        what: format!("the mesh's address cannot be read: {error}"),
    })?;
    if config.advertise.is_empty() {
        return Ok(vec![local_address]);
    }
    Ok(config
        .advertise
        .iter()
        .map(|address| SocketAddr::new(address.ip(), local_address.port()))
        .collect())
}

/// The name and addresses that this node publishes to the other members.
pub(crate) struct NodeDescription {
    pub(crate) name: String,
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) mesh_addresses: Vec<SocketAddr>,
    pub(crate) http: String,
}

pub(crate) fn to_strings(addresses: &[SocketAddr]) -> Vec<String> {
    addresses.iter().map(ToString::to_string).collect()
}

/// Creates a new cluster, or joins the cluster named in the configured ticket. Safe to repeat after a crash: the storage ID and listen
/// address are saved first, so a cluster that has already admitted this node recognises it.
pub(crate) async fn enrol(
    config: &ClusterConfig,
    listen: SocketAddr,
    description: &NodeDescription,
    identity: &mut Identity,
) -> Result<(), ClusterError> {
    let storage = match identity.record().storage {
        Some(storage) => storage,
        None => StorageId(random_bytes()?),
    };
    identity.update(|record| {
        record.storage = Some(storage);
        record.listen = Some(listen);
    })?;
    let (cluster, raft_id, members) = match &config.start {
        Start::First => {
            let cluster = ClusterId(random_bytes()?);
            let conf_state = ConfState { voters: vec![FIRST_MEMBER_ID], ..ConfState::default() };
            let bootstrap = Bootstrap {
                cluster,
                conf_state: encode_conf_state(&conf_state),
                key: identity.key(),
                storage,
                name: description.name.clone(),
                addresses: to_strings(&description.addresses),
                mesh: to_strings(&description.mesh_addresses),
                http: description.http.clone(),
            };
            Catalogue::open(&config.data_dir.join(CATALOGUE_DIR))?.bootstrap(&bootstrap)?;
            let (mut log, _) =
                SegmentLog::open(&config.data_dir.join(LOG_DIR), LogOptions::for_member(storage))?;
            let mark = LogMark { index: 1, term: 1, conf_state };
            let hard_state = first_hard_state();
            let batch =
                Batch { snapshot: Some(&mark), hard_state: Some(&hard_state), ..Batch::default() };
            let _synced = log.append(batch)?;
            (cluster, FIRST_MEMBER_ID, Vec::new())
        }
        Start::Join(ticket) => {
            let joiner = Joiner {
                storage,
                name: description.name.clone(),
                addresses: description.addresses.clone(),
                mesh: description.mesh_addresses.first().copied(),
                http: description.http.clone(),
            };
            SegmentLog::open(&config.data_dir.join(LOG_DIR), LogOptions::for_member(storage))?;
            let bind_address = SocketAddr::new(listen.ip(), 0);
            let response =
                join_cluster(bind_address, identity.secret(), ticket, &joiner, now_ms()).await?;
            (response.cluster, response.raft_id, response.members)
        }
    };
    // Record the membership last. If the node crashes before this write, the next start repeats the enrolment.
    identity.update(|record| {
        record.cluster = Some(cluster);
        record.raft_id = raft_id;
        record.members = members;
        record.name.clone_from(&config.name);
    })
}
