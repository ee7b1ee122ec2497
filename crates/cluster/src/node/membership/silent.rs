//! The leader removes learners that have stopped answering, so that a fleet whose machines come and go needs no operator.
use std::collections::HashMap;
use std::sync::Weak;
use std::time::Duration;

use crate::catalogue::Role;
use crate::ids::RaftId;
use crate::node::membership::change::Membership;
use crate::timer::sleep_until_next_period;

/// The interval between checks for unresponsive learners. The check reads Raft's "recently active" flags, which are reset at every election
/// timeout, so the interval is shorter than that timeout.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Removes learners that have been unresponsive for `timeout`, whenever this node is the leader. A zero `timeout` disables removal.
pub(crate) async fn remove_silent_learners(membership: Weak<Membership>, timeout: Duration) {
    if timeout.is_zero() {
        return;
    }
    let mut silence_timers = SilenceTimers::default();
    loop {
        sleep_until_next_period(CHECK_INTERVAL).await;
        let Some(membership) = membership.upgrade() else { return };
        // Remove only one learner per check, because the others may start responding again during the removal.
        let Some(member) = silence_timers.check_timeouts(&silent_learners(&membership), timeout)
        else {
            continue;
        };
        match membership.remove(member).await {
            Ok(()) => tracing::warn!(
                member,
                "removed a learner that has not answered for --repair-after; to bring it back, empty its data directory and let it join again"
            ),
            Err(error) => tracing::warn!(member, %error, "a silent learner could not be removed"),
        }
    }
}

/// Returns the learners that answer neither heartbeats nor Raft messages. Learners that joined to become voters are left out. Only the
/// leader checks this, so other nodes get an empty list.
fn silent_learners(membership: &Membership) -> Vec<RaftId> {
    let leader = &membership.leader;
    if !leader.is_leader() {
        return Vec::new();
    }
    let detail = leader.progress.detail();
    let is_responsive = |id: RaftId| {
        leader.peers.mesh.is_reachable(id)
            || detail.members.iter().any(|(member, _, is_active)| *member == id && *is_active)
    };
    let members = leader.peers.catalogue.members();
    let learners = members.iter().filter(|member| member.role == Role::Learner);
    let ids = learners.map(|member| member.id);
    ids.filter(|id| !detail.conf_state.voters.contains(id) && !is_responsive(*id)).collect()
}

/// How long each learner has been unresponsive. The time advances by a fixed step per check, so a suspension of the leader does not count
/// against learners.
#[derive(Debug, Default)]
struct SilenceTimers(HashMap<RaftId, Duration>);

impl SilenceTimers {
    /// Records which learners are `silent` at this check. Returns a learner that has been silent for `timeout`, if any, and resets its
    /// timer.
    fn check_timeouts(&mut self, silent: &[RaftId], timeout: Duration) -> Option<RaftId> {
        self.0.retain(|id, _| silent.contains(id));
        for id in silent {
            *self.0.entry(*id).or_default() += CHECK_INTERVAL;
        }
        let timed_out_id = silent
            .iter()
            .find(|id| self.0.get(id).is_some_and(|silent_for| *silent_for >= timeout))?;
        self.0.remove(timed_out_id);
        Some(*timed_out_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_answer_begins_the_time_again() {
        let mut silences = SilenceTimers::default();
        let looks: [&[RaftId]; 6] = [&[4, 5], &[4, 5], &[5], &[4], &[4], &[4]];
        let due = looks.map(|silent| silences.check_timeouts(silent, CHECK_INTERVAL * 3));
        assert_eq!(due, [None, None, Some(5), None, None, Some(4)]);
    }
}
