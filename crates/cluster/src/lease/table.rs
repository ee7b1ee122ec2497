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
    length: Duration,
    members: Vec<Member>,
    leading: Option<Leading>,
    rounds: VecDeque<Round>,
    next_round: u64,
    /// The log index of the latest recorded membership change.
    members_at: u64,
    /// The log index up to which all membership changes have been recorded.
    scanned: u64,
    /// The latest time at which a removed member may still hold a lease from this or an earlier leader.
    removed_until: BootTime,
}

#[derive(Debug)]
struct Member {
    id: RaftId,
    /// Whether the node is still a member. A removed member stays in the table at least until its lease expires.
    current: bool,
    /// The applied index that the member reported last.
    applied: u64,
    /// When all leases that this leader granted to the member have certainly expired.
    until: BootTime,
    /// The member's unexpired leases, as `(log index that the member must apply before serving, expiry time)`. Both values ascend.
    grants: VecDeque<(u64, BootTime)>,
    /// The sequence number of the member's lease request, while it waits for the next round of leadership confirmation.
    asked: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
struct Leading {
    term: u64,
    since: BootTime,
}

#[derive(Debug)]
struct Round {
    number: u64,
    began: BootTime,
    asks: Vec<(RaftId, u64)>,
}

impl Member {
    fn new(id: RaftId) -> Self {
        Self {
            id,
            current: true,
            applied: 0,
            until: BootTime(0),
            grants: VecDeque::new(),
            asked: None,
        }
    }

    fn grant(&mut self, min_applied: u64, until: BootTime, now: BootTime) {
        self.until = self.until.max(until);
        while self.grants.front().is_some_and(|(_, over)| *over <= now) {
            self.grants.pop_front();
        }
        let full = self.grants.len() >= MAX_GRANTS;
        match self.grants.back_mut() {
            // Merge this grant into the newest one, keeping the lower index and the later expiry. It is safe to overestimate how long a
            // member can serve, but not to underestimate it.
            Some(last) if last.0 >= min_applied || full => {
                *last = (last.0.min(min_applied), last.1.max(until));
            }
            _ => self.grants.push_back((min_applied, until)),
        }
    }

    /// Returns the time until which the member's leases let it serve without having applied the purge at log index `index`. Leases granted
    /// after the purge do not count, because they take effect only once the purge is applied. A lagging member therefore cannot delay the
    /// purge by renewing its lease.
    fn may_serve_purged_until(&self, index: u64) -> BootTime {
        let grants = self.grants.iter().filter(|(min_applied, _)| *min_applied < index);
        grants.map(|(_, until)| *until).max().unwrap_or_default()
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
            length: LENGTH,
            members: Vec::new(),
            leading: None,
            rounds: VecDeque::with_capacity(MAX_ROUNDS),
            next_round: 0,
            members_at: 0,
            scanned: 0,
            removed_until: if removed_before { now.after(recorded(LENGTH)) } else { now },
        }
    }

    /// Records the membership that takes effect at log index `index`. `members` must list all learners and voters, including outgoing
    /// voters during joint consensus. Call this on every node at startup and as soon as each change takes effect, in log order. A change
    /// older than the recorded membership is ignored.
    pub fn members(&mut self, members: &[RaftId], index: u64, now: BootTime) {
        if index < self.members_at {
            return;
        }
        self.members_at = index;
        let over = now.after(recorded(self.length));
        for member in &mut self.members {
            let stays = members.contains(&member.id);
            if member.current && !stays {
                self.removed_until = self.removed_until.max(over);
                member.asked = None;
            }
            member.current = stays;
        }
        self.members.retain(|member| member.current || member.until > now);
        for id in members {
            if !self.members.iter().any(|member| member.id == *id) {
                self.members.push(Member::new(*id));
            }
        }
        self.scanned(index);
    }

    /// Records the membership from a snapshot at `index`, unless a newer membership is known. A snapshot does not show whether a member was
    /// removed recently. The table therefore assumes that one was, and that its lease may last for one more lease duration.
    pub fn restored(&mut self, members: &[RaftId], index: u64, now: BootTime) {
        self.members(members, index, now);
        self.removed_until = self.removed_until.max(now.after(recorded(self.length)));
    }

    /// Records that all membership changes up to the committed log index `index` have been reported to this table.
    pub fn scanned(&mut self, index: u64) {
        self.scanned = self.scanned.max(index);
    }

    /// Records that this node has become leader. Call this before it grants a lease or confirms a purge.
    pub fn became_leader(&mut self, term: u64, now: BootTime) {
        if self.leading.is_some_and(|leading| leading.term == term) {
            return;
        }
        self.stepped_down();
        self.leading = Some(Leading { term, since: now });
    }

    /// Records that this node is no longer the leader, and drops the pending lease requests. Leases already granted stay recorded.
    pub fn stepped_down(&mut self) {
        self.leading = None;
        self.rounds.clear();
        self.members.iter_mut().for_each(|member| member.asked = None);
    }

    /// Queues a member's lease request. Returns `false` if this node is not the leader or does not know the member.
    pub fn asked(&mut self, member: RaftId, ask: &Ask) -> bool {
        self.applied(member, ask.applied);
        let leads = self.leading.is_some();
        match self.find(member) {
            Some(member) if leads && member.current => {
                member.asked = Some(ask.seq);
                true
            }
            _ => false,
        }
    }

    /// Whether the pending lease requests can be delayed, because every requesting member has at least three quarters of its lease left.
    pub(crate) fn can_wait(&self, now: BootTime) -> bool {
        let mut asking = self.members.iter().filter(|member| member.asked.is_some());
        asking.all(|member| member.until.since(now) >= self.length * 3 / 4)
    }

    /// Starts a round of leadership confirmation for the waiting lease requests. Returns the round number for [`Self::confirmed`], or
    /// `None` if no request is waiting or too many rounds are running.
    pub fn confirm_wanted(&mut self, now: BootTime) -> Option<u64> {
        self.rounds.retain(|round| now.since(round.began) < ROUND_TIMEOUT);
        if self.rounds.len() >= MAX_ROUNDS {
            return None;
        }
        let asks = self.members.iter_mut();
        let asks: Vec<_> = asks.filter_map(|m| Some((m.id, m.asked.take()?))).collect();
        if asks.is_empty() {
            return None;
        }
        self.next_round += 1;
        self.rounds.push_back(Round { number: self.next_round, began: now, asks });
        Some(self.next_round)
    }

    /// Grants the leases requested in `round`, and returns `(recipient, grant)` pairs. `round` comes from [`Self::confirm_wanted`]. Call
    /// this once a majority has confirmed this node's leadership at `read_index`. The leases are recorded as starting at `now`. Before a
    /// member uses its lease, it must apply the log up to `max(read_index, commit)`, where `commit` is the current commit index.
    ///
    /// If membership changes up to `read_index` are not all recorded yet, the requests are queued for the next round instead.
    pub fn confirmed(
        &mut self,
        round: u64,
        read_index: u64,
        commit: u64,
        now: BootTime,
    ) -> Vec<(RaftId, Grant)> {
        let (Some(asks), Some(leading)) = (self.take_round(round), self.leading) else {
            return Vec::new();
        };
        let known = self.scanned >= read_index;
        let until = now.after(recorded(self.length));
        let length_ms = u32::try_from(self.length.as_millis()).unwrap_or(u32::MAX);
        let min_applied = commit.max(read_index);
        let mut grants = Vec::with_capacity(asks.len());
        for (id, seq) in asks {
            let Some(member) = self.find(id).filter(|member| member.current) else { continue };
            if !known {
                member.asked.get_or_insert(seq);
                continue;
            }
            member.grant(min_applied, until, now);
            grants.push((id, Grant { seq, length_ms, min_applied, term: leading.term }));
        }
        grants
    }

    /// Requeues the lease requests of `round` after a majority failed to confirm this node's leadership.
    pub fn failed(&mut self, round: u64) {
        for (id, seq) in self.take_round(round).unwrap_or_default() {
            if let Some(member) = self.find(id).filter(|member| member.current) {
                member.asked.get_or_insert(seq);
            }
        }
    }

    /// Records that `member`, which may be this node, has applied the log up to `index`. Purges up to that index need not wait for its
    /// lease to expire.
    pub fn applied(&mut self, member: RaftId, index: u64) {
        if let Some(member) = self.find(member) {
            member.applied = member.applied.max(index);
        }
    }

    /// Decides whether the committed purge at `index` may be acknowledged. After [`Wait::Until`], call this again at the returned time, and
    /// whenever a member reports its applied index.
    pub fn wait_for(&self, index: u64, now: BootTime) -> Wait {
        let Some(leading) = self.leading else { return Wait::NotLeader };
        let behind = self.members.iter().filter(|member| member.applied < index);
        let mut until = behind
            .clone()
            .map(|member| member.may_serve_purged_until(index))
            .max()
            .unwrap_or_default();
        let predecessors = leading.since.after(recorded(self.length));
        if predecessors > now {
            let none_behind = !self.members.is_empty() && !behind.clone().any(|m| m.current);
            let over = if none_behind && self.scanned >= index {
                self.removed_until.min(predecessors)
            } else {
                predecessors
            };
            until = until.max(over);
        }
        if until > now { Wait::Until(until) } else { Wait::Released }
    }

    /// Returns the latest time at which a lease that this node granted to `member` may still be valid.
    #[cfg(test)]
    pub(super) fn lease_of(&self, member: RaftId) -> Option<BootTime> {
        let found = self.members.iter().find(|other| other.id == member);
        found.map(|member| member.until).filter(|until| until.0 > 0)
    }

    fn find(&mut self, id: RaftId) -> Option<&mut Member> {
        self.members.iter_mut().find(|member| member.id == id)
    }

    fn take_round(&mut self, round: u64) -> Option<Vec<(RaftId, u64)>> {
        let place = self.rounds.iter().position(|other| other.number == round)?;
        self.rounds.remove(place).map(|round| round.asks)
    }
}
