//! The mesh of UDP heartbeats between members, which measures their reachability and round-trip times.
use std::collections::HashMap;
use std::net::{SocketAddr, UdpSocket};

use parking_lot::Mutex;

use crate::catalogue::{Catalogue, Member};
use crate::error::ClusterError;
use crate::ids::{NodeKey, RaftId};
use crate::mesh::driver::{MeshHandle, MeshStats, start};
use crate::mesh::{MeshConfig, PeerStatus, Reach};
use crate::net::Network;

/// Tracks the other members' reachability and round-trip times through UDP heartbeats.
#[derive(Debug)]
pub(crate) struct MemberMesh {
    local_id: RaftId,
    handle: MeshHandle,
    /// The shared secret that was last passed to the mesh for each peer, to authenticate heartbeats.
    secrets: Mutex<HashMap<RaftId, [u8; 32]>>,
}

impl MemberMesh {
    pub(crate) fn start(
        socket: UdpSocket,
        local_id: RaftId,
        key: NodeKey,
        catalogue: &Catalogue,
    ) -> Result<Self, ClusterError> {
        let (handle, mut events) = start(socket, MeshConfig::new(local_id, key))?;
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                tracing::info!(?event, "the mesh reported an event");
            }
        });
        let mesh = Self { local_id, handle, secrets: Mutex::default() };
        mesh.update_members(catalogue);
        Ok(mesh)
    }

    /// Updates the set of heartbeat peers to match the members in `catalogue`.
    pub(crate) fn update_members(&self, catalogue: &Catalogue) {
        let members = catalogue.members();
        for (id, _) in self.handle.statuses() {
            if !members.iter().any(|member| member.id == id) {
                self.handle.forget(id);
                self.secrets.lock().remove(&id);
            }
        }
        for member in members.iter().filter(|member| member.id != self.local_id) {
            let address = address_of(member);
            if let Err(error) = self.handle.peer(member.id, &member.key, address) {
                tracing::debug!(%error, member = member.id, "a member could not be added to the mesh");
            }
        }
    }

    /// Updates the secret that authenticates each peer's heartbeats, which is derived from the current connection to that peer.
    pub(crate) fn refresh_secrets(&self, network: &Network) {
        let mut current_secrets = self.secrets.lock();
        for (peer, _) in self.handle.statuses() {
            let secret = network.exporter_key(peer);
            if let Some(secret) = secret.filter(|secret| current_secrets.get(&peer) != Some(secret))
            {
                self.handle.secret(peer, secret);
                current_secrets.insert(peer, secret);
            }
        }
    }

    /// Sorts members: the nearest first, those that do not answer last.
    pub(crate) fn sort_by_distance(&self, ids: &[RaftId]) -> Vec<RaftId> {
        let mut sorted = ids.to_vec();
        self.handle.nearest(&mut sorted);
        sorted
    }

    pub(crate) fn status(&self, id: RaftId) -> Option<PeerStatus> {
        self.handle.status(id)
    }

    pub(crate) fn stats(&self) -> MeshStats {
        self.handle.stats()
    }

    /// Whether member `id` replies to heartbeats, directly or through a relay. Always `false` for this node's own ID.
    pub(crate) fn is_reachable(&self, id: RaftId) -> bool {
        let reach = self.status(id).map(|status| status.reach);
        matches!(reach, Some(Reach::Direct | Reach::Relayed { .. }))
    }

    /// Whether member `id` replies to heartbeats without a relay.
    pub(crate) fn is_directly_reachable(&self, id: RaftId) -> bool {
        self.status(id).is_some_and(|status| status.reach == Reach::Direct)
    }

    pub(crate) fn stop(&self) {
        self.handle.stop();
    }
}

fn address_of(member: &Member) -> Option<SocketAddr> {
    member.mesh.iter().find_map(|address| address.parse().ok())
}
