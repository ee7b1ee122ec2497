//! Explores the serve lease, and the purge that waits for it, in every order of events within a limit.
//!
//! Three voters elect leaders, replicate and commit by Raft's rules. Two of them may lead at a time, one of them partitioned. A purge is
//! proposed, committed, applied, and acknowledged by the rules of the lease. Meanwhile one member, the *subject*, asks for leases. Grants
//! reach it late, twice, in any order or never. It is paused, restarts, and checks whether it may serve.
//!
//! **The property:** once the purge is acknowledged, the subject never serves without having applied it.
//!
//! How the state is kept small, and why that hides no fault:
//! - *One subject.* The property is about one member at a time. The others' leases could only delay the acknowledgement,
//!   so they count as having applied everything; the subject is in turn the first leader, another voter, and a learner that
//!   is removed.
//! - *Time* passes in ticks, between any two events. Only the remaining time of each period is kept. A period that the subject
//!   measures lasts as long as the slowest clock makes it: serving less is always possible.
//! - *A pause* is nothing but ticks without an event of that node, and a *lost* message one that never arrives: both are
//!   among the orders explored. A sent message stays in flight, so that it may also arrive twice.
//! - *State that can no longer matter* is dropped: leases and grants that another one supersedes, or that require the purge to be applied;
//!   a leader's records once the purge is acknowledged; all events once no further lease is possible.
//! - *Replication* is one step from a leader to another node, with the answer kept by the leader. A late answer is modelled as one that the
//!   leader has not read yet.
mod explore;
mod inline_vec;
mod lease;
mod raft;
#[cfg(test)]
mod tests;

pub(crate) use explore::{ExplorationOutcome, Model, explore};
use inline_vec::InlineVec;

/// Ticks that a lease lasts by the subject's clock, at its slowest.
const LEASE: u8 = 2;
/// Ticks that the leader records. It allows for the slowest clock.
const RECORDED: u8 = 2;
/// Ticks that a leader would record if it assumed that all clocks run alike.
const NOMINAL: u8 = 1;
/// The nodes: three voters and a learner.
const NODES: usize = 4;
/// The learner.
pub(crate) const LEARNER: usize = 3;

/// The rules of the protocol. Each can be left out, to show its purpose.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "one for each rule")]
pub(crate) struct LeaseRules {
    /// A leader grants after a majority has confirmed it since the request arrived.
    pub(crate) confirm: bool,
    /// A new leader acknowledges by time only when its predecessors' grants have run out.
    pub(crate) wait: bool,
    /// The grant requires the index that is committed when it is sent, not when the confirmation began.
    pub(crate) commit_at_sending: bool,
    /// The subject counts its lease from its request.
    pub(crate) from_ask: bool,
    /// The leader records a lease for longer than it lasts.
    pub(crate) margin: bool,
    /// A leader grants only after it has committed an entry of its own term.
    pub(crate) own_term: bool,
    /// A restarted member never reuses a request number.
    pub(crate) fresh_seq: bool,
    /// Even if all members report that they have applied the purge, a new leader waits for the leases of removed ones.
    pub(crate) wait_for_removed: bool,
    /// A node that starts assumes that a member was removed at that moment.
    pub(crate) start_is_removal: bool,
    /// A leader grants only when it knows the members as of the confirmed index.
    pub(crate) scanned: bool,
}

impl LeaseRules {
    /// The whole protocol, with every rule.
    pub(crate) const ALL: Self = Self {
        confirm: true,
        wait: true,
        commit_at_sending: true,
        from_ask: true,
        margin: true,
        own_term: true,
        fresh_seq: true,
        wait_for_removed: true,
        start_is_removal: true,
        scanned: true,
    };
}

/// The limits of an exploration.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExplorationSetup {
    pub(crate) rules: LeaseRules,
    pub(crate) subject: usize,
    /// If true, node 1 receives from all others, and they receive only from it: 0 is elected by 1, and later 1 by 2.
    /// Otherwise every node receives from all.
    pub(crate) chain: bool,
    /// Elections after the first.
    pub(crate) elections: u8,
    /// Lease requests of the subject.
    pub(crate) asks: u8,
    /// Restarts of the subject.
    pub(crate) subject_restarts: u8,
    /// Restarts of others.
    pub(crate) other_restarts: u8,
}

/// The effect of an entry of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
enum Kind {
    #[default]
    Noop,
    Purge,
    /// Removes the subject.
    Remove,
}

/// An entry of the log: its term, and what it does. Index 0 is committed and applied everywhere when it all begins.
type Entry = (u8, Kind);

/// The state of the subject's request at a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Round {
    None,
    Begun { seq: u8, read: u8 },
    Confirmed { seq: u8, read: u8 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Node {
    term: u8,
    leads: bool,
    log: InlineVec<Entry, 5>,
    commit: u8,
    /// For the subject: the index that it has applied. For the others: the index up to which they know the members.
    applied: u8,
    /// As a leader: the entries that the voters have.
    matched: [u8; 3],
    /// As a leader: ticks left of the wait for its predecessors' grants.
    wait: u8,
    /// As a leader: ticks left of the subject's lease.
    recorded: u8,
    /// As a leader: the applied index that the subject reported.
    reported: u8,
    round: Round,
    /// Ticks left since the node saw the subject removed.
    removed: u8,
}

/// A lease that the subject was given.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
struct Lease {
    left: u8,
    min_applied: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct State {
    nodes: [Node; NODES],
    elections: u8,
    subject_restarts: u8,
    other_restarts: u8,
    /// The subject's requests so far, all of which are in flight.
    asked: u8,
    /// Count of request numbers issued. Lower than the count of requests if numbers are reused.
    next_seq: u8,
    /// Ticks left of each request that the subject remembers.
    asks: InlineVec<(u8, u8), 2>,
    /// Grants in flight: the request's number, and the index that must be applied.
    grants: InlineVec<(u8, u8), 10>,
    leases: InlineVec<Lease, 8>,
    /// The highest index that the subject has ever applied, and so may have reported.
    reported: u8,
    proposed: bool,
    removing: bool,
    /// The index of the acknowledged purge.
    acknowledged: Option<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Tick,
    Elect { node: usize, voter: usize },
    Replicate { from: usize, to: usize },
    Commit { leader: usize },
    Apply { node: usize },
    Propose { leader: usize },
    Remove { leader: usize },
    Ask,
    AskArrives { leader: usize, seq: u8 },
    Confirm { leader: usize, voter: usize },
    Grant { leader: usize },
    GrantArrives { seq: u8, min_applied: u8 },
    ReportArrives { leader: usize },
    Acknowledge { leader: usize },
    RestartSubject,
    Restart { node: usize },
}

impl ExplorationSetup {
    /// Whether messages of `from` can reach `to`.
    fn hears(&self, from: usize, to: usize) -> bool {
        from != to && (!self.chain || to == LEARNER || matches!((from, to), (0, 1) | (1, 2)))
    }
}

impl Model for ExplorationSetup {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        let mut log = InlineVec::new();
        log.push((1, Kind::Noop));
        let node = Node {
            term: 1,
            leads: false,
            log,
            commit: 0,
            applied: 0,
            matched: [0; 3],
            wait: 0,
            recorded: 0,
            reported: 0,
            round: Round::None,
            removed: 0,
        };
        let mut nodes = [node; NODES];
        nodes[0].leads = true;
        State {
            nodes,
            elections: 0,
            subject_restarts: 0,
            other_restarts: 0,
            asked: 0,
            next_seq: 0,
            asks: InlineVec::new(),
            grants: InlineVec::new(),
            leases: InlineVec::new(),
            reported: 0,
            proposed: false,
            removing: false,
            acknowledged: None,
        }
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if self.over(state) {
            return;
        }
        actions.push(Action::Tick);
        self.raft_actions(state, actions);
        self.lease_actions(state, actions);
    }

    fn step(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        let possible = match action {
            Action::Tick => next.tick(),
            Action::Elect { node, voter } => next.elect(node, voter),
            Action::Replicate { from, to } => next.replicate(from, to),
            Action::Commit { leader } => next.commit(leader),
            Action::Apply { node } => next.apply(node, self.subject),
            Action::Propose { leader } => next.propose(leader),
            Action::Remove { leader } => next.remove(leader),
            Action::RestartSubject => next.restart_subject(self),
            Action::Restart { node } => next.restart(node, self),
            other => next.lease_step(self, other),
        };
        next.forget(self);
        next.tidy(self);
        (possible && next != *state).then_some(next)
    }

    fn sound(&self, state: &State) -> bool {
        let applied = state.nodes[self.subject].applied;
        let serves = state.leases.iter().any(|lease| applied >= lease.min_applied);
        !(serves && state.acknowledged.is_some_and(|purge| applied < purge))
    }
}
