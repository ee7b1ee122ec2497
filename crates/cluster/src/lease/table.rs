//! The leader's side of serve leases, which let members serve objects for a limited time without asking the leader.
use std::collections::VecDeque;
use std::time::Duration;

use super::{Ask, BootTime, Grant, LENGTH, recorded};
use crate::ids::RaftId;

/// Maximum number of concurrent rounds in which a majority confirms the leader. Further requests wait for the next round.
const MAX_ROUNDS: usize = 4;
/// Maximum number of lease grants that are tracked separately per member. It exceeds the number of renewals in one lease duration. Further
/// grants are merged into the newest one.
const MAX_GRANTS: usize = 16;
/// How long the leader waits for a majority to confirm its leadership for a batch of lease requests. On timeout the requests are dropped,
/// because the members have sent new requests by then.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);

/// The leader's table of the leases under which members serve objects. It grants the leases, tracks their expiry, and determines when no
/// member can still serve a purged object.
///
/// Followers maintain the table too, because a new leader must know whether a recently removed member may still hold a lease.
#[derive(Debug)]
pub struct LeaseTable {
    lease_duration: Duration,
    members: Vec<MemberLease>,
    leadership: Option<LeaderTerm>,
    rounds: VecDeque<ConfirmationRound>,
    next_round: u64,
    /// The log index of the latest recorded membership change.
    membership_index: u64,
    /// The log index up to which all membership changes have been recorded.
    scanned_index: u64,
    /// The latest time at which a removed member may still hold a lease from this or an earlier leader.
    removed_lease_end: BootTime,
}

#[derive(Debug)]
struct MemberLease {
    id: RaftId,
    /// Whether the node is still a member. A removed member stays in the table at least until its lease expires.
    is_current: bool,
    /// The applied index that the member reported last.
    applied_index: u64,
    /// When all leases that this leader granted to the member have certainly expired.
    lease_end: BootTime,
    /// The member's unexpired leases, as `(log index that the member must apply before serving, expiry time)`. Both values ascend.
    grants: VecDeque<(u64, BootTime)>,
    /// The sequence number of the member's lease request, while it waits for the next round of leadership confirmation.
    pending_seq: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
struct LeaderTerm {
    term: u64,
    elected_at: BootTime,
}

#[derive(Debug)]
struct ConfirmationRound {
    number: u64,
    started_at: BootTime,
    requests: Vec<(RaftId, u64)>,
}

impl MemberLease {
    fn new(id: RaftId) -> Self {
        Self {
            id,
            is_current: true,
            applied_index: 0,
            lease_end: BootTime(0),
            grants: VecDeque::new(),
            pending_seq: None,
        }
    }

    fn grant(&mut self, min_applied: u64, lease_end: BootTime, now: BootTime) {
        self.lease_end = self.lease_end.max(lease_end);
        while self.grants.front().is_some_and(|(_, expires_at)| *expires_at <= now) {
            self.grants.pop_front();
        }
        let is_full = self.grants.len() >= MAX_GRANTS;
        match self.grants.back_mut() {
            // Merge this grant into the newest one, keeping the lower index and the later expiry. It is safe to overestimate how long a
            // member can serve, but not to underestimate it.
            Some(newest_grant) if newest_grant.0 >= min_applied || is_full => {
                *newest_grant = (newest_grant.0.min(min_applied), newest_grant.1.max(lease_end));
            }
            _ => self.grants.push_back((min_applied, lease_end)),
        }
    }

    /// Returns the time until which the member's leases let it serve without having applied the purge at log index `index`. Leases granted
    /// after the purge do not count, because they take effect only once the purge is applied. A lagging member therefore cannot delay the
    /// purge by renewing its lease.
    fn may_serve_purged_until(&self, index: u64) -> BootTime {
        let grants = self.grants.iter().filter(|(min_applied, _)| *min_applied < index);
        grants.map(|(_, expires_at)| *expires_at).max().unwrap_or_default()
    }
}

/// Whether a purge may be acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Wait {
    /// The purge may be acknowledged, because no member can still serve the purged objects.
    Released,
    /// The purge must wait until this time, unless all members report earlier that they have applied it.
    Until(BootTime),
    /// This node is not the leader, so the caller must ask the leader.
    NotLeader,
}

impl LeaseTable {
    /// Creates an empty table at node startup. Set `removed_before` if a member may have been removed earlier, because that member could
    /// still hold a lease. Always pass `true` when starting from a snapshot.
    pub fn new(now: BootTime, removed_before: bool) -> Self {
        Self {
            lease_duration: LENGTH,
            members: Vec::new(),
            leadership: None,
            rounds: VecDeque::with_capacity(MAX_ROUNDS),
            next_round: 0,
            membership_index: 0,
            scanned_index: 0,
            removed_lease_end: if removed_before { now.after(recorded(LENGTH)) } else { now },
        }
    }

    /// Records the membership that takes effect at log index `index`. `members` must list all learners and voters, including outgoing
    /// voters during joint consensus. Call this on every node at startup and as soon as each change takes effect, in log order. A change
    /// older than the recorded membership is ignored.
    pub fn members(&mut self, members: &[RaftId], index: u64, now: BootTime) {
        if index < self.membership_index {
            return;
        }
        self.membership_index = index;
        let lease_end = now.after(recorded(self.lease_duration));
        for member in &mut self.members {
            let is_current = members.contains(&member.id);
            if member.is_current && !is_current {
                self.removed_lease_end = self.removed_lease_end.max(lease_end);
                member.pending_seq = None;
            }
            member.is_current = is_current;
        }
        self.members.retain(|member| member.is_current || member.lease_end > now);
        for id in members {
            if !self.members.iter().any(|member| member.id == *id) {
                self.members.push(MemberLease::new(*id));
            }
        }
        self.scanned(index);
    }

    /// Records the membership from a snapshot at `index`, unless a newer membership is known. A snapshot does not show whether a member was
    /// removed recently. The table therefore assumes that one was, and that its lease may last for one more lease duration.
    pub fn restored(&mut self, members: &[RaftId], index: u64, now: BootTime) {
        self.members(members, index, now);
        self.removed_lease_end =
            self.removed_lease_end.max(now.after(recorded(self.lease_duration)));
    }

    /// Records that all membership changes up to the committed log index `index` have been reported to this table.
    pub fn scanned(&mut self, index: u64) {
        self.scanned_index = self.scanned_index.max(index);
    }

    /// Records that this node has become leader. Call this before it grants a lease or confirms a purge.
    pub fn became_leader(&mut self, term: u64, now: BootTime) {
        if self.leadership.is_some_and(|leadership| leadership.term == term) {
            return;
        }
        self.stepped_down();
        self.leadership = Some(LeaderTerm { term, elected_at: now });
    }

    /// Records that this node is no longer the leader, and drops the pending lease requests. Leases already granted stay recorded.
    pub fn stepped_down(&mut self) {
        self.leadership = None;
        self.rounds.clear();
        self.members.iter_mut().for_each(|member| member.pending_seq = None);
    }

    /// Queues a member's lease request. Returns `false` if this node is not the leader or does not know the member.
    pub fn asked(&mut self, member: RaftId, request: &Ask) -> bool {
        self.applied(member, request.applied);
        let is_leader = self.leadership.is_some();
        match self.find(member) {
            Some(member) if is_leader && member.is_current => {
                member.pending_seq = Some(request.seq);
                true
            }
            _ => false,
        }
    }

    /// Whether the pending lease requests can be delayed, because every requesting member has at least three quarters of its lease left.
    pub(crate) fn can_wait(&self, now: BootTime) -> bool {
        let mut requesters = self.members.iter().filter(|member| member.pending_seq.is_some());
        requesters.all(|member| member.lease_end.since(now) >= self.lease_duration * 3 / 4)
    }

    /// Starts a round of leadership confirmation for the waiting lease requests. Returns the round number for [`Self::confirmed`], or
    /// `None` if no request is waiting or too many rounds are running.
    pub fn confirm_wanted(&mut self, now: BootTime) -> Option<u64> {
        self.rounds.retain(|round| now.since(round.started_at) < ROUND_TIMEOUT);
        if self.rounds.len() >= MAX_ROUNDS {
            return None;
        }
        let requests = self.members.iter_mut();
        let requests: Vec<_> =
            requests.filter_map(|member| Some((member.id, member.pending_seq.take()?))).collect();
        if requests.is_empty() {
            return None;
        }
        self.next_round += 1;
        self.rounds.push_back(ConfirmationRound {
            number: self.next_round,
            started_at: now,
            requests,
        });
        Some(self.next_round)
    }

    /// Grants the leases requested in `round`, and returns `(recipient, grant)` pairs. `round` comes from [`Self::confirm_wanted`]. Call
    /// this once a majority has confirmed this node's leadership at `read_index`. The leases are recorded as starting at `now`. Before a
    /// member uses its lease, it must apply the log up to `max(read_index, commit_index)`, where `commit_index` is the current commit
    /// index.
    ///
    /// If membership changes up to `read_index` are not all recorded yet, the requests are queued for the next round instead.
    pub fn confirmed(
        &mut self,
        round: u64,
        read_index: u64,
        commit_index: u64,
        now: BootTime,
    ) -> Vec<(RaftId, Grant)> {
        let (Some(requests), Some(leadership)) = (self.take_round(round), self.leadership) else {
            return Vec::new();
        };
        let is_membership_known = self.scanned_index >= read_index;
        let lease_end = now.after(recorded(self.lease_duration));
        let length_ms = u32::try_from(self.lease_duration.as_millis()).unwrap_or(u32::MAX);
        let min_applied = commit_index.max(read_index);
        let mut grants = Vec::with_capacity(requests.len());
        for (id, seq) in requests {
            let Some(member) = self.find(id).filter(|member| member.is_current) else { continue };
            if !is_membership_known {
                member.pending_seq.get_or_insert(seq);
                continue;
            }
            member.grant(min_applied, lease_end, now);
            grants.push((id, Grant { seq, length_ms, min_applied, term: leadership.term }));
        }
        grants
    }

    /// Requeues the lease requests of `round` after a majority failed to confirm this node's leadership.
    pub fn failed(&mut self, round: u64) {
        for (id, seq) in self.take_round(round).unwrap_or_default() {
            if let Some(member) = self.find(id).filter(|member| member.is_current) {
                member.pending_seq.get_or_insert(seq);
            }
        }
    }

    /// Records that `member`, which may be this node, has applied the log up to `index`. Purges up to that index need not wait for its
    /// lease to expire.
    pub fn applied(&mut self, member: RaftId, index: u64) {
        if let Some(member) = self.find(member) {
            member.applied_index = member.applied_index.max(index);
        }
    }

    /// Decides whether the committed purge at `index` may be acknowledged. After [`Wait::Until`], call this again at the returned time, and
    /// whenever a member reports its applied index.
    pub fn wait_for(&self, index: u64, now: BootTime) -> Wait {
        let Some(leadership) = self.leadership else { return Wait::NotLeader };
        let lagging_members = self.members.iter().filter(|member| member.applied_index < index);
        let mut deadline = lagging_members
            .clone()
            .map(|member| member.may_serve_purged_until(index))
            .max()
            .unwrap_or_default();
        let old_leases_end = leadership.elected_at.after(recorded(self.lease_duration));
        if old_leases_end > now {
            let all_caught_up =
                !self.members.is_empty() && !lagging_members.clone().any(|m| m.is_current);
            let handover_deadline = if all_caught_up && self.scanned_index >= index {
                self.removed_lease_end.min(old_leases_end)
            } else {
                old_leases_end
            };
            deadline = deadline.max(handover_deadline);
        }
        if deadline > now { Wait::Until(deadline) } else { Wait::Released }
    }

    /// Returns the latest time at which a lease that this node granted to `member` may still be valid.
    #[cfg(test)]
    pub(super) fn lease_of(&self, member: RaftId) -> Option<BootTime> {
        let entry = self.members.iter().find(|other| other.id == member);
        entry.map(|member| member.lease_end).filter(|lease_end| lease_end.0 > 0)
    }

    fn find(&mut self, id: RaftId) -> Option<&mut MemberLease> {
        self.members.iter_mut().find(|member| member.id == id)
    }

    fn take_round(&mut self, round: u64) -> Option<Vec<(RaftId, u64)>> {
        let index = self.rounds.iter().position(|other| other.number == round)?;
        self.rounds.remove(index).map(|round| round.requests)
    }
}
