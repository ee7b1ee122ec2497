//! Membership changes and leadership transfers. The leader proposes one joint configuration change at a time.
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft::prelude::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState};
use serde::{Deserialize, Serialize};
use straightway_wire::{deserialize_payload, serialize_payload_zero_copy};
use tokio::time::{Instant, sleep};

use crate::catalogue::{Forget, Op, Outcome, Role};
use crate::error::ClusterError;
use crate::ids::RaftId;
use crate::node::agreement::leader::{LeaderClient, refusal_error};
use crate::node::peers::directory::Peers;
use crate::node::peers::methods;
use crate::node::threads::inbox::DriverInput;
use crate::timer::sleep_until_next_period;

/// How long a change of members may take.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How often the leader checks for learners to promote.
const PROMOTION_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of log entries that a learner may lack and still be promoted to voter.
const MAX_PROMOTION_LAG: u64 = 1000;
/// Maximum number of voters for automatic promotion. More would slow every change down without making the cluster safer.
const MAX_VOTERS: usize = 5;

/// A change of members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MembershipChange {
    /// Add a newly joined node as a learner.
    AddLearner(RaftId),
    /// Promote these learners to voters in one configuration change.
    Promote(Vec<RaftId>),
    /// Remove this member.
    Remove(RaftId),
    /// Transfer leadership to this voter.
    Transfer(RaftId),
}

impl MembershipChange {
    fn is_done(&self, leader: RaftId, conf_state: &ConfState) -> bool {
        let is_settled = conf_state.voters_outgoing.is_empty();
        let is_voter = |id: &RaftId| conf_state.voters.contains(id);
        match self {
            Self::AddLearner(id) => {
                is_settled && (is_voter(id) || conf_state.learners.contains(id))
            }
            Self::Promote(ids) => is_settled && ids.iter().all(is_voter),
            Self::Remove(id) => is_settled && !is_voter(id) && !conf_state.learners.contains(id),
            Self::Transfer(id) => leader == *id,
        }
    }

    fn to_raft(&self) -> ConfChangeV2 {
        let single_change = |kind, id: &RaftId| {
            let mut single_change =
                ConfChangeSingle { node_id: *id, ..ConfChangeSingle::default() };
            single_change.set_change_type(kind);
            single_change
        };
        let changes: Vec<_> = match self {
            Self::AddLearner(id) => vec![single_change(ConfChangeType::AddLearnerNode, id)],
            Self::Promote(ids) => {
                ids.iter().map(|id| single_change(ConfChangeType::AddNode, id)).collect()
            }
            Self::Remove(id) => vec![single_change(ConfChangeType::RemoveNode, id)],
            Self::Transfer(_) => Vec::new(),
        };
        let mut change = ConfChangeV2::default();
        change.set_changes(changes.into());
        change
    }
}

/// Adds, promotes and removes members by sending requests to the Raft leader.
pub(crate) struct Membership {
    pub(crate) peers: Arc<Peers>,
    pub(crate) leader: Arc<LeaderClient>,
}

impl Membership {
    /// Promotes a learner to a voter, even if this results in an even number of voters.
    pub(crate) async fn add_voter(&self, id: RaftId) -> Result<(), ClusterError> {
        self.check_member_exists(id)?;
        self.change(MembershipChange::Promote(vec![id]), CHANGE_TIMEOUT).await
    }

    /// Removes a member for good.
    pub(crate) async fn remove(&self, id: RaftId) -> Result<(), ClusterError> {
        self.check_member_exists(id)?;
        let progress = &self.leader.progress;
        let conf_state = progress.detail().conf_state;
        if conf_state.voters == [id] {
            let what = "the only voter cannot be removed; add another one first".to_owned();
            return Err(ClusterError::Config { what });
        }
        if progress.leadership().leader == id {
            // Transfer leadership first. If the leader removed itself, the cluster would have no leader until the next election.
            let other_voters = conf_state.voters.iter().copied().filter(|other| *other != id);
            let successor = self.healthiest(other_voters).ok_or_else(|| ClusterError::Config {
                what: "there is no other voter; a leader is removed when another one can lead"
                    .to_owned(),
            })?;
            self.transfer_leadership(successor).await?;
        }
        self.change(MembershipChange::Remove(id), CHANGE_TIMEOUT).await?;
        match self.leader.propose(Op::Forget(Forget { id })).await?.outcome {
            Outcome::Done => Ok(()),
            other => Err(refusal_error(&other)),
        }
    }

    /// Hands leadership to a voter.
    pub(crate) async fn transfer_leadership(&self, new_leader: RaftId) -> Result<(), ClusterError> {
        self.check_member_exists(new_leader)?;
        if !self.leader.progress.detail().conf_state.voters.contains(&new_leader) {
            let what = format!(
                "member {new_leader} does not vote; let it vote first (cluster add {new_leader})"
            );
            return Err(ClusterError::Config { what });
        }
        self.change(MembershipChange::Transfer(new_leader), CHANGE_TIMEOUT).await
    }

    fn check_member_exists(&self, id: RaftId) -> Result<(), ClusterError> {
        if self.peers.catalogue.member(id).is_some() {
            return Ok(());
        }
        let members = self.peers.catalogue.members();
        let member_ids: Vec<_> = members.iter().map(|member| member.id.to_string()).collect();
        let what = format!("there is no member {id}; members are {}", member_ids.join(", "));
        Err(ClusterError::Config { what })
    }

    /// Retries a membership change until it takes effect or `timeout` expires, even across leader changes.
    pub(crate) async fn change(
        &self,
        change: MembershipChange,
        timeout: Duration,
    ) -> Result<(), ClusterError> {
        let deadline = Instant::now() + timeout;
        let mut last_error = ClusterError::NoQuorum { waited: timeout };
        while Instant::now() < deadline {
            self.leader.run_state.check()?;
            let leader = self.leader.progress.leadership().leader;
            if change.is_done(leader, &self.leader.progress.detail().conf_state) {
                return Ok(());
            }
            let submit_result = if leader == self.leader.id() {
                self.submit_change(&change).await
            } else if leader == 0 {
                Err(ClusterError::NoQuorum { waited: timeout })
            } else {
                let mut payload = BytesMut::new();
                serialize_payload_zero_copy(&change, &mut payload)?;
                let payload = payload.freeze();
                let peers = &self.peers;
                peers.call(leader, methods::CHANGE_MEMBERS, payload, timeout).await.map(drop)
            };
            match submit_result {
                Ok(()) => {
                    // Wait briefly for the change to take effect, then submit it again. Raft ignores a change while another is in progress.
                    for _ in 0..10 {
                        sleep(RETRY_DELAY).await;
                        let leader = self.leader.progress.leadership().leader;
                        if change.is_done(leader, &self.leader.progress.detail().conf_state) {
                            return Ok(());
                        }
                    }
                }
                Err(error) => {
                    last_error = error;
                    sleep(RETRY_DELAY).await;
                }
            }
        }
        Err(last_error)
    }

    /// Submits a membership change to the local Raft thread. Fails unless this node is the leader.
    async fn submit_change(&self, change: &MembershipChange) -> Result<(), ClusterError> {
        if let MembershipChange::Transfer(new_leader) = change {
            let new_leader = *new_leader;
            return self
                .leader
                .ask_driver(|reply_tx| DriverInput::TransferLeadership(new_leader, reply_tx))
                .await;
        }
        let proposal = Box::new(change.to_raft());
        self.leader.ask_driver(|reply_tx| DriverInput::ChangeMembers(proposal, reply_tx)).await
    }

    /// Handles a membership change request from a member that believes this node is the leader.
    pub(crate) async fn handle_request(&self, payload: &Bytes) -> Result<Bytes, ClusterError> {
        let change: MembershipChange = deserialize_payload(payload)?;
        self.submit_change(&change).await?;
        Ok(Bytes::new())
    }

    /// Picks the member of `candidates` with the longest log, preferring members that answer UDP heartbeats. Members that do not answer
    /// stay eligible, because a firewall may block only the heartbeat port.
    pub(crate) fn healthiest(&self, candidates: impl Iterator<Item = RaftId>) -> Option<RaftId> {
        let progress = self.leader.progress.detail().members;
        let matched_index = |id: RaftId| {
            let member_progress = progress.iter().find(|(member, ..)| *member == id);
            member_progress.map_or(0, |(_, matched_index, _)| *matched_index)
        };
        candidates.max_by_key(|id| (self.peers.mesh.is_reachable(*id), matched_index(*id)))
    }
}

/// Promotes learners that have caught up, whenever this node is the leader. Runs until the node is dropped.
pub(crate) async fn promote_learners(membership: Weak<Membership>) {
    let mut previously_ready: Vec<RaftId> = Vec::new();
    loop {
        sleep_until_next_period(PROMOTION_CHECK_INTERVAL).await;
        let Some(membership) = membership.upgrade() else { return };
        if !membership.leader.is_leader() {
            previously_ready.clear();
            continue;
        }
        let ready = membership.ready_learners();
        // Promote only learners that were ready at two consecutive checks, because a learner that has just caught up may fall behind again.
        let candidates: Vec<_> =
            ready.iter().copied().filter(|id| previously_ready.contains(id)).collect();
        previously_ready = ready;
        let voter_count = membership.leader.progress.detail().conf_state.voters.len();
        let promotions = select_promotions(voter_count, &candidates);
        if !promotions.is_empty() {
            tracing::info!(members = ?promotions, "promoting learners that have caught up");
            if let Err(error) =
                membership.change(MembershipChange::Promote(promotions), CHANGE_TIMEOUT).await
            {
                tracing::warn!(%error, "learners could not be promoted");
            }
        }
    }
}

/// Selects as many `ready` learners for promotion as possible, such that the number of voters is odd and at most [`MAX_VOTERS`].
fn select_promotions(voter_count: usize, ready: &[RaftId]) -> Vec<RaftId> {
    let max_promotions = MAX_VOTERS.saturating_sub(voter_count).min(ready.len());
    let count = if (voter_count + max_promotions) % 2 == 1 {
        max_promotions
    } else {
        max_promotions.saturating_sub(1)
    };
    ready[..count].to_vec()
}

impl Membership {
    /// Learners that are meant to become voters, are running, and have caught up.
    fn ready_learners(&self) -> Vec<RaftId> {
        let detail = self.leader.progress.detail();
        let is_ready = |id: &RaftId| {
            let has_voter_role =
                self.peers.catalogue.member(*id).is_some_and(|member| member.role == Role::Voter);
            let progress = detail.members.iter().find(|(member, ..)| member == id);
            has_voter_role
                && progress.is_some_and(|(_, matched_index, is_active)| {
                    *is_active
                        && matched_index + MAX_PROMOTION_LAG >= detail.commit_index
                        && *matched_index > 0
                })
        };
        detail.conf_state.learners.iter().copied().filter(is_ready).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_voters_stays_odd() {
        assert!(select_promotions(1, &[2]).is_empty());
        assert_eq!(select_promotions(1, &[2, 3]), [2, 3]);
        assert_eq!(select_promotions(2, &[3]), [3]);
        assert!(select_promotions(3, &[4]).is_empty());
        assert_eq!(select_promotions(3, &[4, 5, 6]), [4, 5]);
        assert!(select_promotions(5, &[6, 7]).is_empty());
        assert_eq!(select_promotions(4, &[6, 7]), [6]);
    }
}
