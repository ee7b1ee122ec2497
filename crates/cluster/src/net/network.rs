//! The interface through which a node sends Raft messages, RPCs and transfers to other members.
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use iroh::endpoint::Connection;
use raft::prelude::Message;
use straightway_wire::raft::Lane;
use straightway_wire::{RequestIds, WireSnapshot};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinSet;

use super::accept;
use super::close::{CLOSE_TIMEOUT, CloseCode};
use super::config::{LocalNode, NetConfig};
use super::endpoint::{self, export_key, node_key};
use super::handlers::Handlers;
use super::members::{MemberAddress, MemberTable};
use super::peer::{Peer, PeerStats, TransferSort};
use super::pump::{self, dial_with_hello};
use super::queue::OutgoingMessage;
use super::refusals::{Refusal, RefusalCounters};
use super::rpc;
use super::state::{Inbound, NetworkState};
use crate::error::ClusterError;
use crate::ids::{NodeKey, RaftId};

/// The TLS exporter label with which [`Network::exporter_key`] derives its key.
const MESH_LABEL: &[u8] = b"straightway mesh 1";

/// How long an object or snapshot transfer waits for a permit when the limit on concurrent transfers is reached.
const TRANSFER_PERMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Counters of the network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetStats {
    /// The number of refused connections and messages, by reason.
    pub refused: Vec<(Refusal, u64)>,
    /// Framing statistics for Raft messages and RPCs, summed over all peers.
    pub wire: WireSnapshot,
}

impl NetStats {
    /// Number of refusals for this reason.
    pub fn refused(&self, reason: Refusal) -> u64 {
        self.refused.iter().find(|(refusal, _)| *refusal == reason).map_or(0, |(_, count)| *count)
    }
}

/// A handle to this node's connections to other members. Clones share the connections, which are closed by [`Network::close`] or when the
/// last clone is dropped.
#[derive(Debug, Clone)]
pub struct Network {
    shared: Arc<NetworkState>,
    append_lanes: AppendLanes,
    _close_guard: Arc<NetworkGuard>,
}

/// Selects the peers to which this node opens an append lane (the connection that carries Raft log entries).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppendLanes {
    All,
    /// Connect to a peer only on demand: when [`Network::require_append_lanes`] names it, when a Raft message is queued on its append lane,
    /// or when the peer opens its own append lane to this node.
    OnDemand,
}

/// A guard that aborts the network's tasks and closes its connections when the last `Network` handle is dropped.
#[derive(Debug)]
struct NetworkGuard(Arc<NetworkState>);

impl Drop for NetworkGuard {
    fn drop(&mut self) {
        // Dropping the set aborts its tasks.
        drop(self.0.take_tasks());
        for peer in self.0.peers.read().values() {
            peer.close(CloseCode::Stopping);
        }
    }
}

impl Network {
    /// Binds the QUIC endpoint and starts connecting to `members`. Received Raft messages and connection events are sent to `inbound`.
    ///
    /// # Errors
    /// [`ClusterError::Config`] when the address cannot be used.
    pub async fn start(
        config: NetConfig,
        inbound: mpsc::Sender<Inbound>,
        handlers: Handlers,
        members: &[MemberAddress],
    ) -> Result<Self, ClusterError> {
        Self::start_with(config, inbound, handlers, members, AppendLanes::All).await
    }

    /// Starts the network like [`Self::start`]. `append_lanes` selects whether the connections for Raft log entries are opened to all peers
    /// or only on demand.
    pub(crate) async fn start_with(
        config: NetConfig,
        inbound: mpsc::Sender<Inbound>,
        handlers: Handlers,
        members: &[MemberAddress],
        append_lanes: AppendLanes,
    ) -> Result<Self, ClusterError> {
        let NetConfig { bind, secret, node, limits } = config;
        limits.check()?;
        let member_table = Arc::new(MemberTable::default());
        let refusals = Arc::new(RefusalCounters::default());
        let endpoint = endpoint::bind(
            bind,
            &secret,
            &limits,
            Arc::clone(&member_table),
            Arc::clone(&refusals),
        )
        .await?;
        let request_ids = RequestIds::new()?;
        let shared = NetworkState::new(
            node,
            limits,
            endpoint,
            member_table,
            refusals,
            inbound,
            handlers,
            request_ids,
        );
        let shared = Arc::new(shared);
        let network = Self {
            _close_guard: Arc::new(NetworkGuard(Arc::clone(&shared))),
            shared,
            append_lanes,
        };
        let shared = &network.shared;
        shared.spawn(Arc::clone(shared).deliver_peer_events());
        // Set the members before accepting connections, so that a member that connects early is not refused as unknown.
        network.set_members(members);
        shared.spawn(accept::accept(Arc::clone(shared)));
        Ok(network)
    }

    /// Queues a Raft message for member `to`. If the queue is full or the peer is disconnected, the message is dropped and
    /// [`Inbound::Unreachable`] is reported.
    pub fn send_raft(&self, to: RaftId, lane: Lane, message: Message) {
        if let Some(peer) = self.shared.peer(to) {
            self.shared.send(&peer, lane, OutgoingMessage::Raft(Box::new(message)));
        }
    }

    /// Calls another member, and waits for its answer.
    ///
    /// # Errors
    /// [`ClusterError::Refused`] with the peer's reason, [`ClusterError::Unreachable`], [`ClusterError::Busy`],
    /// [`ClusterError::Timeout`]; [`ClusterError::Invalid`] for more than [`super::MAX_CALL_BYTES`].
    pub async fn call(
        &self,
        peer: RaftId,
        method: &str,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, ClusterError> {
        rpc::call(&self.shared, peer, method, payload, timeout).await
    }

    /// Counts an invalid Raft message from `peer`, and closes the connection on which it arrived.
    pub fn refuse(&self, peer: RaftId, lane: Lane, reason: &dyn fmt::Display) {
        self.shared.refusals.count(Refusal::RaftMessage, format_args!("member {peer}: {reason}"));
        if let Some(peer) = self.shared.peer(peer) {
            peer.close_inbound(lane, CloseCode::Protocol, &reason.to_string());
        }
    }

    /// Replaces the members. Former members are disconnected.
    pub fn set_members(&self, members: &[MemberAddress]) {
        let shared = &self.shared;
        let mut removed_peers = Vec::new();
        let mut new_peers = Vec::new();
        {
            let mut peers = shared.peers.write();
            // Update the member table while holding the `peers` lock, so that every key in the table has a matching `Peer`.
            shared.members.replace(members);
            let is_member = |peer: &Peer| {
                members.iter().any(|member| member.id == peer.id && member.key == peer.key)
            };
            peers.retain(|_, peer| {
                let is_member = is_member(peer);
                if !is_member {
                    removed_peers.push(Arc::clone(peer));
                }
                is_member
            });
            for member in members.iter().filter(|member| member.id != shared.node.raft_id) {
                if let Some(peer) = peers.get(&member.id) {
                    peer.set_addresses(&member.addresses);
                } else {
                    let peer = Arc::new(Peer::new(member, &shared.limits));
                    peers.insert(member.id, Arc::clone(&peer));
                    new_peers.push(peer);
                }
            }
        }
        for peer in removed_peers {
            peer.close(CloseCode::Removed);
        }
        for peer in new_peers {
            if self.append_lanes == AppendLanes::All {
                peer.append().require();
            }
            for lane in [Lane::Control, Lane::Append] {
                shared.spawn(pump::run(Arc::clone(shared), Arc::clone(&peer), lane));
            }
        }
    }

    /// Opens an append lane (the connection that carries Raft log entries) to each of `members`, and keeps it open.
    pub(crate) fn require_append_lanes(&self, members: impl Iterator<Item = RaftId>) {
        for peer in members.filter_map(|id| self.shared.peer(id)) {
            peer.append().require();
        }
    }

    /// Returns whether the public key `key` belongs to a current member.
    pub fn knows(&self, key: &NodeKey) -> bool {
        self.shared.members.contains(*key)
    }

    /// Sets extra addresses, found by discovery, for connecting to the member with the public key `key`. The addresses need not be trusted,
    /// because the TLS handshake verifies the key.
    pub fn hint(&self, key: &NodeKey, addresses: &[SocketAddr]) {
        let member = self.shared.members.by_key(*key);
        if let Some(peer) = member.and_then(|member| self.shared.peer(member.id)) {
            peer.hint_addresses(addresses, self.shared.limits.redial_most, Instant::now());
        }
    }

    /// Returns the connection statistics of each peer.
    pub fn peer_stats(&self) -> Vec<PeerStats> {
        self.shared.peers.read().values().map(|peer| peer.stats()).collect()
    }

    /// Counters of refusals and of traffic.
    pub fn stats(&self) -> NetStats {
        NetStats { refused: self.shared.refusals.all(), wire: self.shared.wire_metrics.snapshot() }
    }

    /// Returns a secret that only this node and `peer` know, or `None` if they are not connected. Both sides export it from the same TLS
    /// session: the control connection opened by the member with the lower ID. After a reconnect, the two sides may briefly have different
    /// secrets.
    pub fn exporter_key(&self, peer: RaftId) -> Option<[u8; 32]> {
        let node = &self.shared.node;
        let peer = self.shared.peer(peer)?;
        let mut key = peer.exported_key.lock();
        let connection = if node.raft_id < peer.id {
            peer.control().connection()
        } else {
            peer.inbound_control()
        }?;
        if key.is_none() {
            *key = export_key(&connection, MESH_LABEL, &node.cluster.0);
        }
        *key
    }

    /// Pings or disconnects unresponsive peers. `answers_mesh` returns whether a peer replies directly to UDP heartbeats. Call this every
    /// [`super::silence::CHECK_INTERVAL`].
    pub(crate) fn check_silence(&self, answers_mesh: impl Fn(RaftId) -> bool) {
        for peer in self.shared.peers.read().values() {
            peer.check_silence(answers_mesh(peer.id));
        }
    }

    /// Returns the connection to `peer` for object and snapshot transfers, connecting first if necessary.
    ///
    /// # Errors
    /// [`ClusterError::Unreachable`].
    pub async fn open_bulk(&self, peer: RaftId) -> Result<Connection, ClusterError> {
        let unreachable = |reason: String| ClusterError::Unreachable { peer, reason };
        let peer_state =
            self.shared.peer(peer).ok_or_else(|| unreachable("it is no member".to_owned()))?;
        if let Some(connection) = peer_state.bulk_connection() {
            return Ok(connection);
        }
        let _dial_guard = peer_state.bulk_dial_lock.lock().await;
        if let Some(connection) = peer_state.bulk_connection() {
            return Ok(connection);
        }
        // The runtime that dials a connection also processes all of its packets, so it must not be the caller's.
        let network = self.shared.clone();
        let dialled_peer = peer_state.clone();
        let dial = async move { dial_with_hello(&network, &dialled_peer, Lane::Bulk).await };
        let mut task = JoinSet::new();
        task.spawn_on(dial, self.runtime());
        let Some(Ok(dial_result)) = task.join_next().await else {
            return Err(unreachable("this node is being stopped".to_owned()));
        };
        let (connection, mut hello_stream) =
            dial_result.map_err(|failure| unreachable(failure.reason))?;
        // Finish the stream, because it carries only the `Hello` frame. Each transfer opens a stream of its own.
        hello_stream.finish().map_err(|error| unreachable(error.to_string()))?;
        peer_state.set_bulk(&connection);
        Ok(connection)
    }

    /// Waits up to ten seconds for a permit to start a transfer of this `kind` with `peer`.
    ///
    /// # Errors
    /// [`ClusterError::Busy`] when none is free for long; [`ClusterError::Unreachable`].
    pub async fn transfer_permit(
        &self,
        peer: RaftId,
        kind: TransferSort,
    ) -> Result<OwnedSemaphorePermit, ClusterError> {
        let unreachable = || ClusterError::Unreachable { peer, reason: "it is no member".into() };
        let peer_state = self.shared.peer(peer).ok_or_else(unreachable)?;
        let permit = tokio::time::timeout(
            TRANSFER_PERMIT_TIMEOUT,
            peer_state.transfer_permits(kind).acquire_owned(),
        )
        .await;
        let permit = permit.map_err(|_| ClusterError::Busy { what: "a member's transfers" })?;
        permit.map_err(|_| unreachable())
    }

    /// The runtime on which the connections run.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.shared.runtime
    }

    /// Returns this node's identity: its cluster, member ID, log ID and boot counter.
    pub fn node(&self) -> LocalNode {
        self.shared.node
    }

    /// The local address of the endpoint.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.shared.endpoint.bound_sockets().first().copied()
    }

    /// The node's public key.
    pub fn key(&self) -> NodeKey {
        node_key(self.shared.endpoint.id())
    }

    /// Closes all connections with a reason, and ends the tasks. Queued messages are dropped.
    pub async fn close(&self) {
        let peers = std::mem::take::<BTreeMap<_, _>>(&mut *self.shared.peers.write());
        for peer in peers.values() {
            peer.close(CloseCode::Stopping);
        }
        // A timeout is harmless here. The close frames are sent first, and the remaining time is spent waiting for unresponsive peers.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.shared.endpoint.close()).await;
        if let Some(mut tasks) = self.shared.take_tasks() {
            tasks.shutdown().await;
        }
    }
}
