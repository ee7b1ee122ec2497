//! The async background tasks of a member.
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::mpsc;

use crate::catalogue::{MemberChanged, Op};
use crate::log::detach;
use crate::net::{CloseCode, Inbound, silence};
use crate::node::agreement::leader::LeaderClient;
use crate::node::cluster::Node;
use crate::node::lifecycle::enrol::{NodeDescription, to_strings};
use crate::node::observer::Observer;
use crate::node::peers::directory::{PEER_NAME_PREFIX, Peers, peer_name_of};
use crate::node::threads::inbox::PeerInput;
use crate::node::threads::progress::RaftProgress;
use crate::timer::sleep_until_next_period;

/// Pause while the queue of the Raft thread is full.
const QUEUE_FULL_DELAY: Duration = Duration::from_millis(1);
/// The interval between checks that the catalogue has this node's current name and addresses.
const DESCRIPTION_SYNC_INTERVAL: Duration = Duration::from_millis(500);
const BARRIER_TIMEOUT: Duration = Duration::from_secs(10);

/// Passes messages of peers to Raft's thread. While its queue is full, nothing more is read from the network.
pub(crate) async fn receive(node: Weak<Node>, mut inbound: mpsc::Receiver<Inbound>) {
    while let Some(event) = inbound.recv().await {
        let Some(node) = node.upgrade() else { return };
        match event {
            Inbound::Raft { peer, lane, mut message, frame_bytes, held: permit } => {
                node.removal.record_message(peer);
                let copied_bytes = detach(message.mut_entries(), frame_bytes);
                // If `detach` copied the entries, they no longer keep the frame in memory, so only the copied bytes count against the
                // queue's limit.
                let bytes = if copied_bytes > 0 { copied_bytes } else { frame_bytes };
                let mut input = PeerInput::Raft { lane, message, held: permit };
                while let Err(rejected_input) = node.leader.raft_inbox.put_peer_input(input, bytes)
                {
                    input = rejected_input;
                    tokio::time::sleep(QUEUE_FULL_DELAY).await;
                }
            }
            Inbound::Unreachable { peer } => {
                // Drop the report if the queue is full. Raft probes the peer again anyway.
                let _ = node.leader.raft_inbox.put_peer_input(PeerInput::Unreachable(peer), 0);
            }
            Inbound::Reachable { .. } => node.peers.mesh.refresh_secrets(&node.peers.network),
            Inbound::Refused { peer, code, reason } => {
                tracing::warn!(peer, ?code, reason, "a member refuses this node");
                // Only record the refusal. One member's refusal does not prove that this node was removed, because that member may have
                // just restarted, or may lie.
                if matches!(code, CloseCode::Removed | CloseCode::NotAMember) {
                    node.removal.record_refusal(peer);
                }
            }
        }
    }
}

/// Periodically disconnects unresponsive peers, and refreshes the secrets that authenticate UDP heartbeats. Each secret is derived from the
/// current connection to the peer.
pub(crate) async fn watch_connections(peers: Weak<Peers>) {
    loop {
        sleep_until_next_period(silence::CHECK_INTERVAL).await;
        let Some(peers) = peers.upgrade() else { return };
        peers.mesh.refresh_secrets(&peers.network);
        peers.network.check_silence(|peer| peers.mesh.is_directly_reachable(peer));
    }
}

/// Notifies the observer of new leaders. This is not done on Raft's thread, which must not wait for the observer.
pub(crate) async fn notify_leader_changes(
    progress: Weak<RaftProgress>,
    observer: Arc<dyn Observer>,
) {
    let Some(mut leader_watch) = progress.upgrade().map(|progress| progress.watch()) else {
        return;
    };
    let mut last_reported = (0, 0);
    loop {
        let leadership = *leader_watch.borrow_and_update();
        // A `leader` of 0 means that no leader is known, which is not reported.
        if leadership.leader != 0 && last_reported != (leadership.term, leadership.leader) {
            last_reported = (leadership.term, leadership.leader);
            observer.leader(leadership.term, leadership.leader);
        }
        // The channel closes when the node has stopped.
        if leader_watch.changed().await.is_err() {
            return;
        }
    }
}

/// Keeps this node's addresses and names in the catalogue up to date. Checks periodically, because the local catalogue may be stale at
/// startup.
pub(crate) async fn sync_description(leader: Weak<LeaderClient>, description: NodeDescription) {
    loop {
        let Some(leader) = leader.upgrade() else { return };
        // Catch up with the leader before building the update. An update based on a stale catalogue could erase this node's registered host
        // name.
        if description_update(&leader.peers, &description).is_some()
            && leader.read_barrier(BARRIER_TIMEOUT).await.is_ok()
            && let Some(update) = description_update(&leader.peers, &description)
            && let Err(error) = leader.propose(Op::MemberChanged(update)).await
        {
            tracing::debug!(%error, "this node's addresses could not be recorded; trying again");
        }
        drop(leader);
        sleep_until_next_period(DESCRIPTION_SYNC_INTERVAL).await;
    }
}

/// Returns the command that updates this node's name and addresses in the catalogue, or `None` if they are current or the node has no
/// entry.
fn description_update(peers: &Peers, description: &NodeDescription) -> Option<MemberChanged> {
    let member = peers.catalogue.member(peers.id)?;
    let mut addresses = to_strings(&description.addresses);
    let mesh = to_strings(&description.mesh_addresses);
    addresses.extend(
        peers
            .host_name
            .lock()
            .as_deref()
            .or(peer_name_of(&member))
            .map(|name| format!("{PEER_NAME_PREFIX}{name}")),
    );
    let is_current = member.addresses == addresses
        && member.mesh == mesh
        && member.http == description.http
        && member.name == description.name;
    (!is_current).then(|| MemberChanged {
        id: peers.id,
        name: description.name.clone(),
        addresses,
        mesh,
        http: description.http.clone(),
    })
}
