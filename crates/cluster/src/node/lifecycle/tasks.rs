//! Background tasks of a member, beside its threads.
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::mpsc;

use crate::catalogue::{MemberChanged, Op};
use crate::log::detach;
use crate::net::{CloseCode, Inbound, silence};
use crate::node::agreement::leader::LeaderClient;
use crate::node::cluster::Node;
use crate::node::lifecycle::enrol::{NodeDescription, texts};
use crate::node::observer::Observer;
use crate::node::peers::directory::{PEER_NAME, Peers, peer_name_of};
use crate::node::threads::inbox::PeerInput;
use crate::node::threads::progress::RaftProgress;
use crate::timer::next_period;

/// Pause while the queue of the Raft thread is full.
const FULL_PAUSE: Duration = Duration::from_millis(1);
/// The interval between checks that the catalogue has this node's current name and addresses.
const INTRODUCE_PAUSE: Duration = Duration::from_millis(500);
const BARRIER_TIMEOUT: Duration = Duration::from_secs(10);

/// Passes messages of peers to Raft's thread. While its queue is full, nothing more is read from the network.
pub(crate) async fn receive(node: Weak<Node>, mut inbound: mpsc::Receiver<Inbound>) {
    while let Some(what) = inbound.recv().await {
        let Some(node) = node.upgrade() else { return };
        match what {
            Inbound::Raft { peer, lane, mut message, frame_bytes, held } => {
                node.removal.heard(peer);
                let copied = detach(message.mut_entries(), frame_bytes);
                // Copied entries keep nothing of the frame in memory.
                let bytes = if copied > 0 { copied } else { frame_bytes };
                let mut arrived = PeerInput::Raft { lane, message, held };
                while let Err(back) = node.leader.letterbox.arrived(arrived, bytes) {
                    arrived = back;
                    tokio::time::sleep(FULL_PAUSE).await;
                }
            }
            Inbound::Unreachable { peer } => {
                // This may be dropped, because Raft probes the peer again anyway.
                let _ = node.leader.letterbox.arrived(PeerInput::Unreachable(peer), 0);
            }
            Inbound::Reachable { .. } => node.peers.mesh.refresh(&node.peers.network),
            Inbound::Refused { peer, code, reason } => {
                tracing::warn!(peer, ?code, reason, "a member refuses this node");
                // A refusal by one member is not enough, because that member may have just restarted, or lie.
                if matches!(code, CloseCode::Removed | CloseCode::NotAMember) {
                    node.removal.refused(peer);
                }
            }
        }
    }
}

/// Periodically passes each new connection's shared secret to the heartbeat mesh, and disconnects unresponsive peers.
pub(crate) async fn watch_connections(peers: Weak<Peers>) {
    loop {
        next_period(silence::CHECK_PERIOD).await;
        let Some(peers) = peers.upgrade() else { return };
        peers.mesh.refresh(&peers.network);
        peers.network.check_silence(|peer| peers.mesh.answers_directly(peer));
    }
}

/// Notifies the observer of new leaders. This is not done on Raft's thread, which must not wait for the observer.
pub(crate) async fn tell_leader(progress: Weak<RaftProgress>, observer: Arc<dyn Observer>) {
    let Some(mut leaders) = progress.upgrade().map(|progress| progress.watch()) else { return };
    let mut reported = (0, 0);
    loop {
        let now = *leaders.borrow_and_update();
        // Between two leaders, `leader` is 0.
        if now.leader != 0 && reported != (now.term, now.leader) {
            reported = (now.term, now.leader);
            observer.leader(now.term, now.leader);
        }
        // The node has ended.
        if leaders.changed().await.is_err() {
            return;
        }
    }
}

/// Keeps this node's addresses and names in the catalogue up to date. Checks periodically, because the local catalogue may be stale at
/// startup.
pub(crate) async fn introduce(leader: Weak<LeaderClient>, me: NodeDescription) {
    loop {
        let Some(leader) = leader.upgrade() else { return };
        // Without the barrier, the correction could drop a peer name that this node has yet to apply.
        if correction(&leader.peers, &me).is_some()
            && leader.barrier(BARRIER_TIMEOUT).await.is_ok()
            && let Some(changed) = correction(&leader.peers, &me)
            && let Err(error) = leader.change(Op::MemberChanged(changed)).await
        {
            tracing::debug!(%error, "this node's addresses could not be recorded; trying again");
        }
        drop(leader);
        next_period(INTRODUCE_PAUSE).await;
    }
}

/// Returns the command that updates this node's name and addresses in the catalogue, or `None` if they are current or the node has no
/// entry.
fn correction(peers: &Peers, me: &NodeDescription) -> Option<MemberChanged> {
    let known = peers.catalogue.member(peers.id)?;
    let mut addresses = texts(&me.addresses);
    let mesh = texts(&me.mesh);
    addresses.extend(
        peers
            .own_name
            .lock()
            .as_deref()
            .or(peer_name_of(&known))
            .map(|name| format!("{PEER_NAME}{name}")),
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
