//! Lets a member that has no leader ask its peers for the current member list. If the leader joined while this member was offline, the
//! member rejects the leader's connections, and so cannot learn of the join from the log.
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::ClusterError;
use crate::ids::RaftId;
use crate::lease::boot_clock;
use crate::net::members::MemberAddressJson;
use crate::node::agreement::leader::LeaderClient;
use crate::node::peers::directory::{Peers, member_addresses};
use crate::node::peers::methods;
use crate::node::threads::lease::ServeLease;
use crate::timer::sleep_until_next_period;

/// The pause between two requests for the list of members, and the timeout of each.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A member list that includes all membership changes up to at least the log position `index`.
#[derive(Serialize, Deserialize)]
struct MemberList {
    index: u64,
    members: Vec<MemberAddressJson>,
}

/// Polls the connected members for their member lists while this node has no read lease from a leader. The leader may have joined while
/// this node was offline, and the node accepts connections only from members that it knows.
pub(crate) async fn poll_member_lists(leader: Weak<LeaderClient>, lease: Arc<ServeLease>) {
    for round in 0_usize.. {
        sleep_until_next_period(POLL_INTERVAL).await;
        let Some(leader) = leader.upgrade().filter(|leader| !leader.run_state.is_stopping()) else {
            return;
        };
        if lease.gate.may_serve(boot_clock()).is_ok() {
            continue;
        }
        let mut connected_peers = leader.peers.network.peer_stats();
        connected_peers.retain(|peer| leader.peers.is_connected(peer.id));
        if let Some(peer) =
            round.checked_rem(connected_peers.len()).and_then(|index| connected_peers.get(index))
            && let Err(error) = request_member_list(&leader.peers, peer.id).await
        {
            tracing::debug!(peer = peer.id, %error, "a member did not list the members");
        }
    }
}

async fn request_member_list(peers: &Peers, peer: RaftId) -> Result<(), ClusterError> {
    let response = peers.call(peer, methods::MEMBER_LIST, Bytes::new(), POLL_INTERVAL).await?;
    let MemberList { index, members } =
        serde_json::from_slice(&response).map_err(|error| invalid(error.to_string()))?;
    let members = members.into_iter().map(TryInto::try_into).collect::<Result<Vec<_>, _>>();
    peers.expect_members(index, &members.map_err(invalid)?);
    Ok(())
}

pub(crate) fn encode_member_list(peers: &Peers) -> Result<Bytes, ClusterError> {
    // Read the index before the members, so that the list includes every change up to that index.
    let index = peers.catalogue.applied().index;
    let members = member_addresses(&peers.catalogue).iter().map(MemberAddressJson::from).collect();
    serde_json::to_vec(&MemberList { index, members })
        .map(Bytes::from)
        .map_err(|error| invalid(error.to_string()))
}

fn invalid(reason: String) -> ClusterError {
    ClusterError::Invalid { what: "a list of members", reason }
}
