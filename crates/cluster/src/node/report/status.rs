//! The status of the cluster, as a node sees it.
use std::time::Duration;

use serde::Serialize;

use crate::catalogue::Member;
use crate::ids::RaftId;
use crate::lease::boot_clock;
use crate::node::cluster::{Cluster, Node};
use crate::node::peers::directory::PEER_NAME_PREFIX;
use crate::node::threads::progress::ProgressDetail;

/// The status of the cluster at one moment, as a node sees it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Status {
    /// The cluster's id, in hexadecimal.
    pub cluster: String,
    /// This node's ID.
    pub node: RaftId,
    /// This node's name.
    pub name: String,
    /// The leader's ID, or `None` if no leader is known.
    pub leader: Option<RaftId>,
    /// The current Raft term.
    pub term: u64,
    /// The last index known to be committed.
    pub commit_index: u64,
    /// The index of the last log entry that this node has applied.
    pub applied_index: u64,
    /// The index of the first entry in this node's Raft log. A member that lacks earlier entries needs a snapshot.
    pub log_first: u64,
    /// Objects in the catalogue.
    pub objects: u64,
    /// The state of the lease that lets this node serve reads without contacting a majority.
    pub lease: LeaseStatus,
    /// All members, ordered by ID.
    pub members: Vec<MemberStatus>,
}

/// The state of the lease that lets this node serve reads without contacting a majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct LeaseStatus {
    /// Whether the lease is in force.
    pub held: bool,
    /// Milliseconds until the lease expires.
    pub remaining_ms: u64,
}

/// One member as this node sees it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MemberStatus {
    /// The member's ID.
    pub id: RaftId,
    /// The member's name.
    pub name: String,
    /// `leader`, `follower` (a voter that does not lead) or `learner`.
    pub role: &'static str,
    /// Round-trip time in microseconds; 0 for the node itself, `None` while it is not known.
    pub rtt_us: Option<u64>,
    /// Whether the member replies to heartbeats. Always true for this node.
    pub healthy: bool,
    /// Number of committed entries that the member's log lacks. `None` unless this node is the leader.
    pub lag: Option<u64>,
    /// The addresses of the member's cluster listener.
    pub addresses: Vec<String>,
    /// The URL of the member's data listener.
    pub http: String,
}

impl Cluster {
    /// The status of the cluster, as this node sees it.
    pub fn status(&self) -> Status {
        let node = &*self.0;
        let progress = &node.leader.progress;
        let leadership = progress.leadership();
        let detail = progress.detail();
        let now = boot_clock();
        let lease_expiry = node.lease.holder.lock().until();
        let remaining = lease_expiry.map_or(Duration::ZERO, |lease_expiry| lease_expiry.since(now));
        let held = node.lease.gate.may_serve(now).is_ok();
        let catalogue = self.catalogue();
        let members = catalogue.members();
        let applied_index = catalogue.applied().index;
        Status {
            cluster: node.admission.cluster.to_string(),
            node: self.id(),
            name: node.name.clone(),
            leader: (leadership.leader != 0).then_some(leadership.leader),
            term: leadership.term,
            // The Raft thread publishes the commit index only once per tick, so it can lag behind the applied index. Report the higher
            // value.
            commit_index: detail.commit_index.max(applied_index),
            applied_index,
            log_first: detail.first_log_index,
            objects: catalogue.len() as u64,
            lease: LeaseStatus {
                held,
                remaining_ms: u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX),
            },
            members: members.iter().map(|member| node.member_status(member, &detail)).collect(),
        }
    }
}

impl Node {
    fn member_status(&self, member: &Member, detail: &ProgressDetail) -> MemberStatus {
        let id = member.id;
        let is_local = id == self.peers.id;
        let leader = self.leader.progress.leadership().leader;
        let conf_state = &detail.conf_state;
        let is_voter = conf_state.voters.contains(&id) || conf_state.voters_outgoing.contains(&id);
        let role = match (id == leader, is_voter) {
            (true, _) => "leader",
            (false, true) => "follower",
            (false, false) => "learner",
        };
        let log_progress = detail.members.iter().find(|(other, ..)| *other == id);
        let mesh_status = self.peers.mesh.status(id);
        let rtt = mesh_status.as_ref().and_then(|status| status.rtt);
        MemberStatus {
            id,
            name: member.name.clone(),
            role,
            rtt_us: if is_local { Some(0) } else { rtt.map(micros) },
            healthy: is_local || self.peers.mesh.is_reachable(id),
            lag: log_progress
                .map(|(_, matched_index, _)| detail.commit_index.saturating_sub(*matched_index)),
            addresses: member
                .addresses
                .iter()
                .filter(|text| !text.starts_with(PEER_NAME_PREFIX))
                .cloned()
                .collect(),
            http: member.http.clone(),
        }
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
