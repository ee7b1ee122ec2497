//! Whether a new node founds a cluster, joins one, or waits. No I/O.
//!
//! A majority of new nodes is not enough to create a cluster, because an unresponsive node may have the only copy of all data. So every
//! name in the peer list must lead to a different new node, and all must vote for the same founder. The votes prevent two founders if the
//! nodes' lists differ, or if a node is replaced meanwhile.
use super::announcement::{GreetingRound, HostStatus, JoinStage, PublicKeyBytes};
use crate::ids::{ClusterId, NodeKey};
use crate::net::TicketMember;
use crate::net::ticket::{MAX_ADDRESSES, MAX_MEMBERS};

/// The next step of a new node.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DiscoveryStep {
    CreateCluster,
    /// Join this cluster by asking these members.
    Join(ClusterId, Vec<TicketMember>),
    /// Vote for the node with this public key as the cluster's founder, then contact the peers again.
    Vote(PublicKeyBytes),
    /// Wait, for this reason.
    Wait(&'static str),
    /// Fail the startup, because the peers reject this node's cluster secret.
    GiveUp,
}

const NO_LOCAL_NAME_MESSAGE: &str =
    "exactly one name of --cluster-peers must lead to this node's --cluster-listen";
const TWO_CLUSTERS_MESSAGE: &str =
    "the names of --cluster-peers lead to different clusters; list the nodes of one";
const NO_MAJORITY_MESSAGE: &str =
    "the cluster admits this node once a majority of its members has started";
const MISSING_PEERS_MESSAGE: &str = "no member answers, and a new cluster is founded only when each name of --cluster-peers leads to a node of its own";

/// Decides what the local node does next, given the handshake results for the whole peer list in `round`.
pub(super) fn next_step(local_key: &PublicKeyBytes, round: &GreetingRound) -> DiscoveryStep {
    if has_wrong_secret(local_key, round) {
        return DiscoveryStep::GiveUp;
    }
    if round.name_of(local_key).is_none() {
        return DiscoveryStep::Wait(NO_LOCAL_NAME_MESSAGE);
    }
    let mut existing_cluster = None;
    let mut admitting_members = Vec::new();
    let mut candidates = Vec::new();
    let mut votes = 0;
    for (_, node) in round.nodes() {
        match node.stage {
            JoinStage::Member { cluster, admits } => {
                if *existing_cluster.get_or_insert(cluster) != cluster {
                    return DiscoveryStep::Wait(TWO_CLUSTERS_MESSAGE);
                }
                if admits && admitting_members.len() < MAX_MEMBERS {
                    let addresses = node.addresses.iter().copied().take(MAX_ADDRESSES).collect();
                    admitting_members.push(TicketMember { key: NodeKey(node.key), addresses });
                }
            }
            JoinStage::New { priority, vote } => {
                candidates.extend(round.name_of(&node.key).map(|_| (priority, node.key)));
                votes += usize::from(vote == Some(*local_key));
            }
        }
    }
    let founder = candidates.iter().max().filter(|_| candidates.len() == round.0.len());
    match (existing_cluster, founder) {
        (Some(_), _) if admitting_members.is_empty() => DiscoveryStep::Wait(NO_MAJORITY_MESSAGE),
        (Some(cluster), _) => DiscoveryStep::Join(ClusterId(cluster), admitting_members),
        (None, None) => DiscoveryStep::Wait(MISSING_PEERS_MESSAGE),
        (None, Some(_)) if votes == round.0.len() => DiscoveryStep::CreateCluster,
        (None, Some((_, founder))) => DiscoveryStep::Vote(*founder),
    }
}

/// Whether this node's cluster secret is wrong. A single mismatch does not show which side is wrong, so two conditions must hold. First, no
/// other node accepts the secret. Second, an existing member rejects it, or all other nodes do.
fn has_wrong_secret(local_key: &PublicKeyBytes, round: &GreetingRound) -> bool {
    let rejected_by_member = round
        .0
        .iter()
        .any(|(_, status)| matches!(status, HostStatus::OtherSecret { is_member: true }));
    (rejected_by_member || round.names_with_other_secret().len() + 1 >= round.0.len())
        && round.nodes().all(|(_, node)| node.key == *local_key)
}

#[cfg(test)]
mod tests {
    use straightway_testing::Random;

    use super::super::announcement::Announcement;
    use super::*;

    fn node(key: u8, stage: JoinStage) -> HostStatus {
        HostStatus::Node(Announcement { key: [key; 32], addresses: Vec::new(), stage })
    }

    fn step(local_key: u8, found: impl IntoIterator<Item = HostStatus>) -> DiscoveryStep {
        let names = ["a", "b", "c"].map(|name| name.parse().unwrap());
        next_step(&[local_key; 32], &GreetingRound(names.into_iter().zip(found).collect()))
    }

    #[test]
    fn each_view_has_its_step() {
        let new = |key| node(key, JoinStage::New { priority: 0, vote: Some([1; 32]) });
        let undecided = |key, priority| node(key, JoinStage::New { priority, vote: None });
        let member =
            |key, cluster, admits| node(key, JoinStage::Member { cluster: [cluster; 16], admits });
        let silent = || HostStatus::Failed(String::new());
        let stranger = |is_member| HostStatus::OtherSecret { is_member };
        let join = || {
            DiscoveryStep::Join(
                ClusterId([7; 16]),
                vec![TicketMember { key: NodeKey([2; 32]), addresses: Vec::new() }],
            )
        };
        for (found, expected) in [
            ([new(1), new(2), new(3)], DiscoveryStep::CreateCluster),
            ([new(1), new(2), undecided(3, 0)], DiscoveryStep::Vote([3; 32])),
            ([new(1), undecided(2, 5), new(3)], DiscoveryStep::Vote([2; 32])),
            ([new(1), new(2), silent()], DiscoveryStep::Wait(MISSING_PEERS_MESSAGE)),
            ([new(1), new(2), new(2)], DiscoveryStep::Wait(MISSING_PEERS_MESSAGE)),
            ([new(1), new(1), new(1)], DiscoveryStep::Wait(NO_LOCAL_NAME_MESSAGE)),
            ([silent(), member(2, 7, true), silent()], DiscoveryStep::Wait(NO_LOCAL_NAME_MESSAGE)),
            ([new(1), new(2), member(3, 7, false)], DiscoveryStep::Wait(NO_MAJORITY_MESSAGE)),
            (
                [new(1), member(2, 7, true), member(3, 8, true)],
                DiscoveryStep::Wait(TWO_CLUSTERS_MESSAGE),
            ),
            ([new(1), member(2, 7, true), silent()], join()),
            ([new(1), member(2, 7, true), stranger(true)], join()),
            ([new(1), stranger(false), silent()], DiscoveryStep::Wait(MISSING_PEERS_MESSAGE)),
            ([new(1), stranger(false), stranger(false)], DiscoveryStep::GiveUp),
            ([silent(), stranger(true), silent()], DiscoveryStep::GiveUp),
        ] {
            assert_eq!(step(1, found.clone()), expected, "{found:?}");
        }
    }

    /// Nodes greet one name at a time, so their views are out of date. Greetings are lost, and so are volumes.
    #[test]
    fn no_schedule_founds_a_cluster_beside_a_living_one() {
        let mut founded = 0;
        for seed in 0..300 {
            let mut random = Random::new(seed);
            let mut keys = 0..=u8::MAX;
            let mut empty =
                || (keys.next().unwrap(), JoinStage::New { priority: 0, vote: None }, Vec::new());
            let mut nodes = [empty(), empty(), empty()];
            for _ in 0..150 {
                let at = usize::try_from(random.below(3)).unwrap();
                if random.below(15) == 0 {
                    nodes[at] = empty();
                }
                // A node may be much faster than the others.
                for _ in 0..=random.below(6) {
                    if matches!(nodes[at].1, JoinStage::Member { .. }) {
                        break;
                    }
                    if let Some((key, stage, _)) = nodes.get(nodes[at].2.len()) {
                        let found = if random.below(30) == 0 {
                            HostStatus::Failed(String::new())
                        } else {
                            node(*key, *stage)
                        };
                        nodes[at].2.push(found);
                        continue;
                    }
                    nodes[at].1 = match step(nodes[at].0, std::mem::take(&mut nodes[at].2)) {
                        DiscoveryStep::CreateCluster => {
                            assert!(
                                nodes.iter().all(|node| matches!(node.1, JoinStage::New { .. })),
                                "seed {seed}"
                            );
                            founded += 1;
                            JoinStage::Member { cluster: [0; 16], admits: false }
                        }
                        DiscoveryStep::Vote(key) => JoinStage::New { priority: 0, vote: Some(key) },
                        _ => JoinStage::New { priority: 0, vote: None },
                    };
                }
            }
        }
        assert!(founded > 100, "{founded}");
    }
}
