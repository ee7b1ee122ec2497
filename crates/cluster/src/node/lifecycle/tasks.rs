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
    while let Some(what) = inbound.recv().await {
        let Some(node) = node.upgrade() else { return };
        match what {
            Inbound::Raft { peer, lane, mut message, frame_bytes, held } => {
                node.removal.record_message(peer);
                let copied = detach(message.mut_entries(), frame_bytes);
                // If `detach` copied the entries, they no longer keep the frame in memory, so only the copied bytes count against the
                // queue's limit.
                let bytes = if copied > 0 { copied } else { frame_bytes };
                let mut arrived = PeerInput::Raft { lane, message, held };
                while let Err(back) = node.leader.letterbox.put_peer_input(arrived, bytes) {
                    arrived = back;
                    tokio::time::sleep(QUEUE_FULL_DELAY).await;
                }
            }
            Inbound::Unreachable { peer } => {
                // Drop the report if the queue is full. Raft probes the peer again anyway.
                let _ = node.leader.letterbox.put_peer_input(PeerInput::Unreachable(peer), 0);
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
    let Some(mut leaders) = progress.upgrade().map(|progress| progress.watch()) else { return };
    let mut reported = (0, 0);
    loop {
        let now = *leaders.borrow_and_update();
        // A `leader` of 0 means that no leader is known, which is not reported.
        if now.leader != 0 && reported != (now.term, now.leader) {
            reported = (now.term, now.leader);
            observer.leader(now.term, now.leader);
        }
        // The channel closes when the node has stopped.
        if leaders.changed().await.is_err() {
            return;
        }
    }
}

/// Keeps this node's addresses and names in the catalogue up to date. Checks periodically, because the local catalogue may be stale at
/// startup.
pub(crate) async fn sync_description(leader: Weak<LeaderClient>, me: NodeDescription) {
    loop {
        let Some(leader) = leader.upgrade() else { return };
        // Catch up with the leader before building the update. An update based on a stale catalogue could erase this node's registered host
        // name.
        if description_update(&leader.peers, &me).is_some()
            && leader.read_barrier(BARRIER_TIMEOUT).await.is_ok()
            && let Some(changed) = description_update(&leader.peers, &me)
            && let Err(error) = leader.propose(Op::MemberChanged(changed)).await
        {
            tracing::debug!(%error, "this node's addresses could not be recorded; trying again");
        }
        drop(leader);
        sleep_until_next_period(DESCRIPTION_SYNC_INTERVAL).await;
    }
}

/// Returns the command that updates this node's name and addresses in the catalogue, or `None` if they are current or the node has no
/// entry.
fn description_update(peers: &Peers, me: &NodeDescription) -> Option<MemberChanged> {
    let known = peers.catalogue.member(peers.id)?;
    let mut addresses = to_strings(&me.addresses);
    let mesh = to_strings(&me.mesh);
    addresses.extend(
        peers
            .own_name
            .lock()
            .as_deref()
            .or(peer_name_of(&known))
            .map(|name| format!("{PEER_NAME_PREFIX}{name}")),
    );
    let is_current = known.addresses == addresses
        && known.mesh == mesh
        && known.http == me.http
        && known.name == me.name;
    (!is_current).then(|| MemberChanged {
        id: peers.id,
        name: me.name.clone(),
        addresses,
        mesh,
        http: me.http.clone(),
    })
}
