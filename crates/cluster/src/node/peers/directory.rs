//! The other members: how to call them, which of them answer, and which are near.
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::catalogue::{Catalogue, Member, ObjectEntry, Role};
use crate::error::ClusterError;
use crate::ids::RaftId;
use crate::net::{Identity, MemberAddress, Network};
use crate::node::peers::mesh::MemberMesh;

/// The prefix of a member's host name, as in `peer:cache-1:8082`, when the name is stored among the member's addresses in the catalogue.
/// Older releases ignore the name, because they skip anything that is not a socket address.
pub(crate) const PEER_NAME_PREFIX: &str = "peer:";

/// Provides RPCs to the other members, and information about their reachability.
#[derive(Debug)]
pub(crate) struct Peers {
    /// This member's ID.
    pub(crate) id: RaftId,
    pub(crate) catalogue: Catalogue,
    pub(crate) network: Network,
    pub(crate) mesh: MemberMesh,
    /// This member's host name according to peer discovery, to be registered in the cluster's catalogue. `None` leaves the registered name
    /// unchanged.
    pub(crate) host_name: Mutex<Option<String>>,
    /// The log index of the last member list that was fetched from a peer. Until this node has applied that index, its own member list is
    /// older and must not replace the fetched list.
    pub(crate) fetched_list_index: Mutex<u64>,
    /// Holds the lock on the data folder. Every task that uses the catalogue holds this struct, so the folder stays locked until the last
    /// such task ends.
    pub(crate) _identity: Identity,
}

impl Peers {
    /// Sends an RPC to `peer` and waits up to `timeout` for the response. `methods.rs` lists the methods.
    pub(crate) async fn call(
        &self,
        peer: RaftId,
        method: &str,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, ClusterError> {
        self.network.call(peer, method, payload, timeout).await
    }

    /// The other members: the nearest first, those that do not answer last.
    pub(crate) fn by_distance(&self) -> Vec<RaftId> {
        let members = self.catalogue.members().into_iter().map(|member| member.id);
        let others: Vec<_> = members.filter(|id| *id != self.id).collect();
        self.mesh.sort_by_distance(&others)
    }

    /// Returns the other members in order of preference for new copies: reachable members first, then voters before learners, then the
    /// nearest first.
    pub(crate) fn copy_candidates(&self) -> Vec<RaftId> {
        let mut candidates = self.by_distance();
        candidates.sort_by_key(|id| (!self.mesh.is_reachable(*id), self.is_learner(*id)));
        candidates
    }

    /// Whether member `id` is this node or has a control connection with this node.
    pub(crate) fn is_connected(&self, id: RaftId) -> bool {
        id == self.id || self.network.exporter_key(id).is_some()
    }

    /// Whether a member joined as a learner. Learners can be removed automatically, so they should not hold an object's only copies.
    pub(crate) fn is_learner(&self, id: RaftId) -> bool {
        self.catalogue.member(id).is_some_and(|member| member.role == Role::Learner)
    }

    /// Returns the other members that `entry` lists as storing a copy of the object, nearest first.
    pub(crate) fn holders(&self, entry: &ObjectEntry) -> Vec<RaftId> {
        let others: Vec<_> = entry.holders.iter().copied().filter(|id| *id != self.id).collect();
        self.mesh.sort_by_distance(&others)
    }

    /// Connects to `members`, the member list at log index `index`, unless this node already knows a list that is at least as new.
    pub(crate) fn expect_members(&self, index: u64, members: &[MemberAddress]) {
        let mut fetched_list_index = self.fetched_list_index.lock();
        if index > self.catalogue.applied().index.max(*fetched_list_index) {
            self.network.set_members(members);
            *fetched_list_index = index;
        }
    }

    /// Updates the connections and the heartbeat peers after the catalogue's member list has changed.
    pub(crate) fn members_changed(&self) {
        let fetched_list_index = self.fetched_list_index.lock();
        if self.catalogue.applied().index >= *fetched_list_index {
            self.network.set_members(&member_addresses(&self.catalogue));
        }
        self.require_append_lanes();
        self.mesh.update_members(&self.catalogue);
    }

    /// Opens the connections for log replication (append lanes) wherever this node or the peer could become leader. Two learners need no
    /// such connection, because it would carry only keep-alives.
    pub(crate) fn require_append_lanes(&self) {
        let may_lead =
            self.catalogue.member(self.id).is_some_and(|member| member.role == Role::Voter);
        let members = self.catalogue.members();
        let append_peers = members.iter().filter(|member| may_lead || member.role == Role::Voter);
        self.network.require_append_lanes(append_peers.map(|member| member.id));
    }
}

/// The members with their keys and addresses, for the network.
pub(crate) fn member_addresses(catalogue: &Catalogue) -> Vec<MemberAddress> {
    catalogue
        .members()
        .iter()
        .map(|member| MemberAddress {
            id: member.id,
            key: member.key,
            addresses: addresses_of(member),
            storage: Some(member.storage),
        })
        .collect()
}

pub(crate) fn addresses_of(member: &Member) -> Vec<SocketAddr> {
    member.addresses.iter().filter_map(|address| address.parse().ok()).collect()
}

pub(crate) fn peer_name_of(member: &Member) -> Option<&str> {
    member.addresses.iter().find_map(|text| text.strip_prefix(PEER_NAME_PREFIX))
}
