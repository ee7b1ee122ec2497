//! Background tasks of a member, beside its threads.
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::mpsc;

use crate::catalogue::{MemberChanged, Op};
use crate::log::detach;
use crate::net::{CloseCode, Inbound};
use crate::node::agreement::leader::LeaderClient;
use crate::node::cluster::Node;
use crate::node::lifecycle::enrol::{Me, texts};
use crate::node::observer::Observer;
use crate::node::peers::directory::Peers;
use crate::node::threads::inbox::Arrived;
use crate::node::threads::progress::Progress;

/// Pause while the queue of Raft's thread is full.
const FULL_PAUSE: Duration = Duration::from_millis(1);
/// Pause between two attempts to report this node's addresses.
const INTRODUCE_PAUSE: Duration = Duration::from_millis(500);
/// Pause between two checks for new connections.
const REFRESH_PAUSE: Duration = Duration::from_millis(250);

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
                let mut arrived = Arrived::Raft { lane, message, held };
                while let Err(back) = node.leader.letterbox.arrived(arrived, bytes) {
                    arrived = back;
                    tokio::time::sleep(FULL_PAUSE).await;
                }
            }
            Inbound::Unreachable { peer } => {
                // This may be dropped, because Raft probes the peer again anyway.
                let _ = node.leader.letterbox.arrived(Arrived::Unreachable(peer), 0);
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

/// Passes the secrets of new connections to the mesh.
pub(crate) async fn refresh_mesh(peers: Weak<Peers>) {
    loop {
        tokio::time::sleep(REFRESH_PAUSE).await;
        let Some(peers) = peers.upgrade() else { return };
        peers.mesh.refresh(&peers.network);
    }
}

/// Notifies the observer of new leaders. This is not done on Raft's thread, which must not wait for the observer.
pub(crate) async fn tell_leader(progress: Weak<Progress>, observer: Arc<dyn Observer>) {
    let Some(mut leaders) = progress.upgrade().map(|progress| progress.watch()) else { return };
    let mut told = (0, 0);
    loop {
        let now = *leaders.borrow_and_update();
        // Between two leaders, `leader` is 0.
        if now.leader != 0 && told != (now.term, now.leader) {
            told = (now.term, now.leader);
            observer.leader(now.term, now.leader);
        }
        // The node has ended.
        if leaders.changed().await.is_err() {
            return;
        }
    }
}

/// Reports this node's addresses and name to the cluster, if they have changed.
pub(crate) async fn introduce(leader: Weak<LeaderClient>, me: Me) {
    loop {
        let Some(leader) = leader.upgrade() else { return };
        let known = leader.peers.catalogue.member(leader.id());
        let (addresses, mesh) = (texts(&me.addresses), texts(&me.mesh));
        if let Some(known) = known {
            if known.addresses == addresses
                && known.mesh == mesh
                && known.http == me.http
                && known.name == me.name
            {
                return;
            }
            let changed = MemberChanged {
                id: leader.id(),
                name: me.name.clone(),
                addresses,
                mesh,
                http: me.http.clone(),
            };
            if leader.change(Op::MemberChanged(changed)).await.is_ok() {
                return;
            }
        }
        drop(leader);
        tokio::time::sleep(INTRODUCE_PAUSE).await;
    }
}
