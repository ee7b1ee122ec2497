//! Discovery in a running member: contacts disconnected peers, and registers this member's host name from the peer list.
//!
//! A node that has lost its data folder joins as a new member. Its old member ID would still count as a voter that is down, so the next
//! restart of a node would lose the majority. A new member therefore registers its host name provisionally, removes earlier members with
//! that name, and then makes the name final. A member whose name changes later removes no members, because stale DNS may point another
//! member's name at it.
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::announcement::GreetingRound;
use super::greeter::Greeter;
use super::names::PeerName;
use crate::catalogue::Member;
use crate::node::cluster::{Cluster, Node};
use crate::node::peers::directory::peer_name_of;

/// The delay between two rounds of discovery handshakes.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Every Nth discovery round contacts the whole peer list, even if no member is missing.
const FULL_ROUND_EVERY: u64 = 30;
/// A node that rejoins as a new member replaces the old member with the same host name. The old member is removed only after it has missed
/// this many consecutive discovery rounds. One round is not enough, because the node may still be connecting.
const MAX_SILENT_ROUNDS: u32 = 4;
/// The suffix that marks a host name as being taken over, as in `cache-1:8082?`. A new member registers this form while it removes the dead
/// member that had the name. If the new member dies too, the next replacement can find both dead members by name and remove them.
const TAKEOVER_SUFFIX: char = '?';
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);

/// Contacts missing peers and registers this member's host name from the peer list, until the member is dropped.
pub(super) async fn track_peers(greeter: Arc<Greeter>) {
    let mut silent_rounds = 0;
    let mut warnings = Vec::new();
    for round_number in 0_u64.. {
        let Some(node) = greeter.node.upgrade() else { return };
        let mut names = greeter.peer_list.names.clone();

        let is_full_round = round_number.is_multiple_of(FULL_ROUND_EVERY)
            || lacks_name(&node)
            || !Cluster(node.clone()).may_serve();
        names.retain(|name| {
            is_full_round
                || !members_with_name(&node, name)
                    .iter()
                    .any(|member| node.peers.is_connected(member.id))
        });
        drop(node);
        let round = greeter.greet_all(names).await;
        if is_full_round && let Some(node) = greeter.node.upgrade() {
            let previous_warnings =
                std::mem::replace(&mut warnings, round.mismatch_warnings(node.admission.cluster));
            for warning in warnings.iter().filter(|warning| !previous_warnings.contains(warning)) {
                tracing::warn!("{warning}");
            }
            silent_rounds = match find_local_name(&node, &round) {
                Some(name) => register_name(&node, name, &round, silent_rounds).await,
                None => 0,
            };
        }
        sleep(ROUND_INTERVAL).await;
    }
}

/// Whether this member has yet to register its host name with the cluster. That name is the entry in the peer list that leads to this node.
/// Always `false` for a member that joined as a learner.
pub(super) fn lacks_name(node: &Node) -> bool {
    registered_name(node).is_none() && !node.peers.is_learner(node.peers.id)
}

fn registered_name(node: &Node) -> Option<String> {
    peer_name_of(&*node.peers.catalogue.member(node.peers.id)?)
        .filter(|name| !name.ends_with(TAKEOVER_SUFFIX))
        .map(str::to_owned)
}

/// Returns the members that have registered the host name `name` or are taking it over.
fn members_with_name(node: &Node, name: &PeerName) -> Vec<Arc<Member>> {
    let name = name.to_string();
    let mut members = node.peers.catalogue.members();
    members.retain(|member| {
        peer_name_of(member)
            .is_some_and(|member_name| member_name.trim_end_matches(TAKEOVER_SUFFIX) == name)
    });
    members
}

/// Returns the name in the peer list that leads to this node. If the list contains the node's own host name, as for a Kubernetes pod, all
/// other names are ignored. In that case, another name that leads here must come from a stale DNS record.
fn find_local_name<'a>(node: &Node, round: &'a GreetingRound) -> Option<&'a PeerName> {
    let is_listed = round.0.iter().any(|(name, _)| name.matches_host(&node.name));
    round.name_of(&node.admission.key.0).filter(|name| !is_listed || name.matches_host(&node.name))
}

/// Registers the host name `name` for this node. Older members with the same name are removed first, once they have been unreachable for
/// long enough. `silent_rounds` counts the consecutive discovery rounds that they have missed. Returns the updated count.
async fn register_name(
    node: &Node,
    name: &PeerName,
    round: &GreetingRound,
    silent_rounds: u32,
) -> u32 {
    if registered_name(node) == Some(name.to_string())
        || node.leader.read_barrier(BARRIER_TIMEOUT).await.is_err()
    {
        return 0;
    }
    let predecessors =
        if registered_name(node).is_none() { members_with_name(node, name) } else { Vec::new() };
    for member in predecessors.iter().filter(|member| member.id < node.peers.id) {
        *node.peers.host_name.lock() = Some(format!("{name}{TAKEOVER_SUFFIX}"));
        let has_greeted = round.nodes().any(|(_, peer)| peer.key == member.key.0);
        if has_greeted
            || node.peers.is_connected(member.id)
            || node.peers.mesh.is_reachable(member.id)
        {
            return 0;
        }
        if silent_rounds + 1 < MAX_SILENT_ROUNDS {
            return silent_rounds + 1;
        }
        if let Err(error) = node.membership.remove(member.id).await {
            tracing::warn!(member = member.id, %name, %error, "the member that had this node's name could not be removed; trying again");
            return 0;
        }
        tracing::warn!(member = member.id, %name, "this node has replaced the member that had its name and does not answer");
    }
    *node.peers.host_name.lock() = Some(name.to_string());
    0
}
