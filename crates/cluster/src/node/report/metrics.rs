//! Metrics of a member.
use crate::catalogue::Member;
use crate::lease::boot_clock;
use crate::log::LogStats;
use crate::mesh::driver::MeshStats;
use crate::mesh::{PeerStatus, Reject};
use crate::net::{LaneStats, Refusal};
use crate::node::cluster::{Cluster, Node};
use crate::transfer::TransferStats;
use straightway_wire::WireSnapshot;

/// The metrics of a member at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metrics {
    /// Whether this member leads.
    pub is_leader: bool,
    /// Whether the member knows of a leader.
    pub has_leader: bool,
    /// The current Raft term.
    pub term: u64,
    /// The last index known to be committed.
    pub commit_index: u64,
    /// The index of the last log entry that this member has applied.
    pub applied_index: u64,
    /// The last index whose effects are on this member's disk.
    pub durable_index: u64,
    /// Objects in the catalogue.
    pub objects: u64,
    /// Number of objects with missing copies.
    pub objects_short: u64,
    /// Number of members.
    pub members: u64,
    /// Number of voters.
    pub voters: u64,
    /// Whether this member holds a valid lease to serve reads locally.
    pub lease_held: bool,
    /// Milliseconds until the lease expires.
    pub lease_remaining_ms: u64,
    /// Counters of the log.
    pub log: LogStats,
    /// Transfers that this member served for others.
    pub transfers: TransferStats,
    /// Number of missing copies that this member has recreated.
    pub repaired: u64,
    /// Number of this member's failed attempts to recreate a missing copy.
    pub repairs_failed: u64,
    /// Counters of the UDP heartbeat socket.
    pub mesh: MeshStats,
    /// Number of datagrams rejected on the heartbeat socket, by reason.
    pub mesh_rejected: Vec<(&'static str, u64)>,
    /// Number of rejected connections and messages, by reason.
    pub refused: Vec<(&'static str, u64)>,
    /// Framing statistics for Raft messages and RPCs, summed over all peers.
    pub wire: WireSnapshot,
    /// Metrics for each other member, ordered by ID.
    pub peers: Vec<PeerMetrics>,
}

/// Metrics about another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct PeerMetrics {
    /// The member's ID.
    pub id: u64,
    /// Whether the member replies to heartbeats.
    pub healthy: bool,
    /// The heartbeat round-trip time in microseconds, or 0 if it is unknown.
    pub rtt_us: u64,
    /// The share of recent direct (not relayed) heartbeats that the member did not answer, in thousandths.
    pub loss_permille: u64,
    /// Counters of the control connection, which carries votes, heartbeats and RPCs.
    pub control: LaneStats,
    /// Counters of the connection that carries Raft log entries.
    pub append: LaneStats,
}

impl PeerMetrics {
    /// Sums the counter that `read` selects over the control and append connections.
    pub fn both(&self, read: fn(&LaneStats) -> u64) -> u64 {
        read(&self.control).saturating_add(read(&self.append))
    }
}

impl Cluster {
    /// The metrics of this member.
    pub fn metrics(&self) -> Metrics {
        let node = &*self.0;
        let progress = &node.leader.progress;
        let leadership = progress.leadership();
        let detail = progress.detail();
        let catalogue = self.catalogue();
        let members = catalogue.members();
        let applied_index = catalogue.applied().index;
        let now = boot_clock();
        let lease_expiry = node.lease.holder.lock().until();
        let remaining_ms =
            lease_expiry.map_or(0, |lease_expiry| lease_expiry.since(now).as_millis());
        let mesh = node.peers.mesh.stats();
        let net_stats = node.peers.network.stats();
        let rejection_count = |reason: Reject| (reason.name(), mesh.rejected.of(reason));
        let (repaired, repairs_failed) = node.repairer.progress.counts();
        Metrics {
            repaired,
            repairs_failed,
            is_leader: leadership.leader == self.id(),
            has_leader: leadership.leader != 0,
            term: leadership.term,
            // The Raft thread publishes the commit index only once per tick, so it can lag behind the applied index. Report the higher
            // value.
            commit_index: detail.commit_index.max(applied_index),
            applied_index,
            durable_index: catalogue.durable(),
            objects: catalogue.len() as u64,
            objects_short: catalogue.short_len() as u64,
            members: members.len() as u64,
            voters: detail.conf_state.voters.len() as u64,
            lease_held: node.lease.gate.may_serve(now).is_ok(),
            lease_remaining_ms: u64::try_from(remaining_ms).unwrap_or(u64::MAX),
            log: progress.log_stats(),
            transfers: node.transfer_server.stats(),
            mesh,
            mesh_rejected: Reject::ALL.map(rejection_count).to_vec(),
            refused: label_refusals(net_stats.refused),
            wire: net_stats.wire,
            peers: node.peer_metrics(&members),
        }
    }
}

fn label_refusals(counts: Vec<(Refusal, u64)>) -> Vec<(&'static str, u64)> {
    counts.into_iter().map(|(reason, count)| (reason.name(), count)).collect()
}

impl Node {
    fn peer_metrics(&self, members: &[std::sync::Arc<Member>]) -> Vec<PeerMetrics> {
        let peer_stats = self.peers.network.peer_stats();
        let other_members = members.iter().filter(|member| member.id != self.peers.id);
        other_members
            .map(|member| {
                let peer_stats = peer_stats.iter().find(|peer| peer.id == member.id);
                let PeerStatus { rtt, loss_permille, .. } =
                    self.peers.mesh.status(member.id).unwrap_or_default();
                PeerMetrics {
                    id: member.id,
                    healthy: self.peers.mesh.is_reachable(member.id),
                    rtt_us: rtt.map_or(0, |rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
                    loss_permille: u64::from(loss_permille),
                    control: peer_stats.map_or_default(|peer| peer.control),
                    append: peer_stats.map_or_default(|peer| peer.append),
                }
            })
            .collect()
    }
}
