//! Runs holders and tables of five nodes under random schedules: messages that are late, duplicated or lost, two leaders at a time,
//! restarts, removed members, and clocks that differ. Raft itself is replaced by a list of committed entries and a term.
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use straightway_testing::rounds;

use super::super::{Ask, BootTime, Grant, LeaseHolder, LeaseTable, Wait};
use crate::ids::RaftId;

const NODES: u64 = 5;
/// Average number of steps of a schedule.
const STEPS: usize = 1500;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Entry {
    Noop,
    Purge,
    Remove(RaftId),
}

/// A step of a schedule. Where a step names no leader, it means the newest one.
#[derive(Debug, Clone)]
enum Act {
    /// Nanoseconds pass.
    Pass(u64),
    Ask(RaftId),
    /// A leader receives the request that came before the `newer` latest ones.
    DeliverAsk {
        newer: usize,
        leader: Option<RaftId>,
    },
    /// A leader starts to confirm that it still leads.
    Confirm {
        leader: Option<RaftId>,
    },
    /// A majority answers all confirmations of the newest leader.
    AnswerConfirmations,
    /// A leader learns that a majority has answered one of its confirmations, and grants leases.
    Grant(prop::sample::Index),
    /// A member receives the grant that came before the `newer` latest ones.
    DeliverGrant {
        newer: usize,
    },
    Commit(Entry),
    /// A member learns of the newest leader, and what is committed.
    Follow(RaftId),
    /// A node processes the removals up to its commit index.
    Scan(RaftId),
    Apply {
        member: RaftId,
        entries: u64,
    },
    /// A node learns what a member has applied.
    TellApplied {
        member: RaftId,
        to: RaftId,
    },
    /// Without faults, a member catches up and asks, and the leader is confirmed. The grant is not delivered yet.
    Hurry {
        member: RaftId,
        leader_scans: bool,
    },
    /// Reports the purges that a leader finds released.
    Acknowledge(RaftId),
    Elect(RaftId),
    /// A node restarts with a part of what it had applied.
    Restart(RaftId, prop::sample::Index),
    Remove(RaftId),
    /// A member installs a snapshot instead of the entries that it lacks, so it does not see the removals in them.
    Install(RaftId),
}

fn act() -> impl Strategy<Value = Act> {
    // One tuple for all kinds, because `prop_oneof!` is slow with 21 alternatives.
    let drawn = (0..377, 1..=NODES, 1..=NODES, 0..u64::MAX, any::<prop::sample::Index>());
    drawn.prop_map(|(kind, member, other, number, which)| {
        let leader = (number % 5 >= 3).then_some(member);
        match kind {
            0..36 => Act::Pass(number % 40_000_000),
            36..47 => Act::Pass(number % 5_000_000),
            // Long enough that grants are about to end or have just ended.
            47 => Act::Pass(1_000_000_000 + number % 1_500_000_000),
            48..84 => Act::Ask(member),
            84..132 => Act::DeliverAsk { newer: which.index(6), leader },
            132..168 => Act::Confirm { leader },
            168..192 => Act::AnswerConfirmations,
            192..216 => Act::Grant(which),
            216..252 => Act::DeliverGrant { newer: which.index(8) },
            252..264 => Act::Commit(Entry::Noop),
            264..276 => Act::Commit(Entry::Purge),
            276..300 => Act::Follow(member),
            300..312 => Act::Scan(member),
            312..336 => Act::Apply { member, entries: number % 4 },
            336..348 => Act::TellApplied { member, to: other },
            348..360 => Act::Hurry { member, leader_scans: number % 2 == 1 },
            360..372 => Act::Acknowledge(member),
            372..374 => Act::Elect(member),
            374 => Act::Restart(member, which),
            375 => Act::Remove(member),
            _ => Act::Install(member),
        }
    })
}

/// The time of a node's clock at moment 0, and its rate in thousandths.
type Clock = (u64, u64);

/// The nodes' clocks, which run at 1000 to `fastest` thousandths, and the steps.
fn schedule(fastest: u64) -> impl Strategy<Value = ([Clock; 5], Vec<Act>)> {
    (prop::array::uniform5((0..1_u64 << 40, 1000..=fastest)), vec(act(), 0..2 * STEPS))
}

struct Node {
    id: RaftId,
    boot: u64,
    clock: Clock,
    holder: LeaseHolder,
    table: LeaseTable,
    leads: Option<u64>,
    /// The indices up to which the node knows commits, has processed removals, and has applied.
    commit: u64,
    scanned: u64,
    applied: u64,
}

/// A confirmation under way: the leader, its term, number and index, and whether a majority has answered.
#[derive(Clone)]
struct Confirmation {
    node: RaftId,
    term: u64,
    round: u64,
    read: u64,
    confirmed: bool,
}

struct World {
    now: u64,
    nodes: Vec<Node>,
    log: Vec<Entry>,
    /// The newest leader's term, and whether it has committed in it.
    term: u64,
    committed_in_term: bool,
    asks: Vec<(RaftId, Ask)>,
    confirmations: Vec<Confirmation>,
    grants: Vec<(RaftId, Grant)>,
    acknowledged: Vec<u64>,
    /// How often a node could serve while a purge was acknowledged. Shows that the schedules test something.
    served: u64,
    /// How often a snapshot was installed.
    installed: u64,
}

impl World {
    fn new(clocks: &[Clock; 5]) -> Self {
        let nodes = (1..=NODES)
            .zip(*clocks)
            .map(|(id, clock)| {
                let mut table = LeaseTable::new(BootTime(clock.0), false);
                table.members(&[1, 2, 3, 4, 5], 1, BootTime(clock.0));
                let holder = LeaseHolder::new(0);
                Node {
                    id,
                    boot: 0,
                    clock,
                    holder,
                    table,
                    leads: None,
                    commit: 1,
                    scanned: 1,
                    applied: 1,
                }
            })
            .collect();
        let mut world = Self {
            now: 0,
            nodes,
            log: vec![Entry::Noop],
            term: 0,
            committed_in_term: false,
            asks: Vec::new(),
            confirmations: Vec::new(),
            grants: Vec::new(),
            acknowledged: Vec::new(),
            served: 0,
            installed: 0,
        };
        world.elect(1);
        world
    }

    fn committed(&self) -> u64 {
        self.log.len() as u64
    }

    fn node(&mut self, id: RaftId) -> (&mut Node, BootTime) {
        let node = &mut self.nodes[usize::try_from(id - 1).unwrap()];
        let now = BootTime(
            node.clock.0
                + u64::try_from(u128::from(self.now) * u128::from(node.clock.1) / 1000).unwrap(),
        );
        (node, now)
    }

    fn members(&self, index: u64) -> Vec<RaftId> {
        let seen = &self.log[..usize::try_from(index).unwrap()];
        (1..=NODES).filter(|id| !seen.contains(&Entry::Remove(*id))).collect()
    }

    fn top(&mut self) -> Option<RaftId> {
        let term = self.term;
        self.nodes.iter().find(|node| node.leads == Some(term)).map(|node| node.id)
    }

    fn elect(&mut self, id: RaftId) {
        if !self.members(self.committed()).contains(&id) {
            return;
        }
        self.term += 1;
        self.committed_in_term = false;
        let term = self.term;
        let (node, now) = self.node(id);
        node.leads = Some(term);
        node.table.became_leader(term, now);
    }

    /// The newest leader commits an entry.
    fn commit(&mut self, entry: Entry) {
        let Some(top) = self.top() else { return };
        if !self.committed_in_term && entry != Entry::Noop {
            return;
        }
        self.log.push(entry);
        self.committed_in_term = true;
        let committed = self.committed();
        self.node(top).0.commit = committed;
    }

    fn scan(&mut self, id: RaftId) {
        let until = self.node(id).0.commit;
        for index in self.node(id).0.scanned + 1..=until {
            let members = self.members(index);
            let removal = matches!(self.log[usize::try_from(index - 1).unwrap()], Entry::Remove(_));
            let (node, now) = self.node(id);
            if removal {
                node.table.members(&members, index, now);
            }
            node.table.scanned(index);
            node.scanned = index;
        }
    }

    fn restart(&mut self, id: RaftId, applied: prop::sample::Index) {
        let max_applied = usize::try_from(self.node(id).0.applied).unwrap();
        let applied = 1 + applied.index(max_applied) as u64;
        let members = self.members(applied);
        let removed_before = members.len() < 5;
        let (node, now) = self.node(id);
        node.boot += 1;
        node.leads = None;
        node.applied = applied;
        node.scanned = applied;
        node.holder = LeaseHolder::new(node.boot);
        node.holder.applied(applied);
        node.table = LeaseTable::new(now, removed_before);
        node.table.members(&members, applied, now);
    }

    fn install(&mut self, id: RaftId) {
        let committed = self.committed();
        let members = self.members(committed);
        let (node, now) = self.node(id);
        if node.leads.is_some() || node.applied >= committed || !members.contains(&id) {
            return;
        }
        node.table.restored(&members, committed, now);
        node.commit = committed;
        node.scanned = committed;
        node.applied = committed;
        node.holder.applied(committed);
        self.installed += 1;
    }

    fn step(&mut self, act: &Act) {
        match *act {
            Act::Pass(nanos) => self.now += nanos,
            Act::Ask(member) => {
                let (node, now) = self.node(member);
                let ask = node.holder.ask(now);
                self.asks.push((member, ask));
            }
            Act::DeliverAsk { newer, leader } => {
                let Some(to) = leader.or_else(|| self.top()) else { return };
                let Some((member, ask)) = self.asks.iter().nth_back(newer).copied() else { return };
                self.node(to).0.table.asked(member, &ask);
            }
            Act::Confirm { leader } => self.confirm(leader),
            Act::AnswerConfirmations => {
                let term = self.term;
                for confirmation in self.confirmations.iter_mut().filter(|c| c.term == term) {
                    confirmation.confirmed = true;
                }
            }
            Act::Grant(which) => self.grant(which),
            Act::DeliverGrant { newer } => {
                let Some((member, grant)) = self.grants.iter().nth_back(newer).copied() else {
                    return;
                };
                let (node, now) = self.node(member);
                node.holder.granted(&grant, now);
            }
            Act::Commit(entry) => self.commit(entry),
            Act::Follow(id) => {
                let committed = self.committed();
                let term = self.term;
                let member = self.members(committed).contains(&id);
                let (node, _) = self.node(id);
                if node.leads != Some(term) && member {
                    node.leads = None;
                    node.table.stepped_down();
                    node.commit = committed;
                }
            }
            Act::Scan(id) => self.scan(id),
            Act::Apply { member, entries } => {
                let (node, _) = self.node(member);
                node.applied = node.commit.min(node.applied + entries);
                node.holder.applied(node.applied);
            }
            Act::TellApplied { member, to } => {
                let applied = self.node(member).0.applied;
                self.node(to).0.table.applied(member, applied);
            }
            Act::Hurry { member, leader_scans } => self.hurry(member, leader_scans),
            Act::Acknowledge(id) => self.acknowledge(id),
            Act::Elect(id) => self.elect(id),
            Act::Restart(id, applied) => self.restart(id, applied),
            Act::Remove(id) => {
                let members = self.members(self.committed());
                if self.top() != Some(id) && members.len() > 3 && members.contains(&id) {
                    self.commit(Entry::Remove(id));
                }
            }
            Act::Install(id) => self.install(id),
        }
    }

    fn confirm(&mut self, leader: Option<RaftId>) {
        let committed_in_term = self.committed_in_term;
        let newest = self.term;
        let Some(id) = leader.or_else(|| self.top()) else { return };
        let (node, now) = self.node(id);
        let Some(term) = node.leads else { return };
        let read = node.commit;
        let Some(round) = node.table.confirm_wanted(now) else { return };
        if committed_in_term || term < newest {
            self.confirmations.push(Confirmation { node: id, term, round, read, confirmed: false });
        }
    }

    fn grant(&mut self, which: prop::sample::Index) {
        let ready: Vec<_> = self.confirmations.iter().filter(|c| c.confirmed).cloned().collect();
        if ready.is_empty() {
            return;
        }
        let Confirmation { node: id, term, round, read, .. } = *which.get(&ready);
        let (node, now) = self.node(id);
        if node.leads == Some(term) {
            let grants = node.table.confirmed(round, read, node.commit, now);
            self.grants.extend(grants);
        }
        self.confirmations.retain(|c| !c.confirmed || (c.node, c.round) != (id, round));
    }

    fn hurry(&mut self, id: RaftId, leader_scans: bool) {
        let Some(top) = self.top().filter(|_| self.committed_in_term) else { return };
        let committed = self.committed();
        if leader_scans {
            self.scan(top);
        }
        let (node, now) = self.node(id);
        if node.leads.is_none() {
            node.commit = committed;
        }
        node.applied = node.commit;
        node.holder.applied(node.applied);
        let ask = node.holder.ask(now);
        let (leader, now) = self.node(top);
        leader.table.asked(id, &ask);
        let Some(round) = leader.table.confirm_wanted(now) else { return };
        let term = leader.leads.unwrap_or(0);
        let confirmed = true;
        self.confirmations.push(Confirmation {
            node: top,
            term,
            round,
            read: committed,
            confirmed,
        });
    }

    fn acknowledge(&mut self, id: RaftId) {
        let log = self.log.clone();
        let (node, now) = self.node(id);
        let purges = (1..)
            .zip(&log)
            .filter(|(index, entry)| **entry == Entry::Purge && *index <= node.commit);
        let purges = purges.filter(|(index, _)| node.table.wait_for(*index, now) == Wait::Released);
        let purges: Vec<u64> = purges.map(|(index, _)| index).collect();
        self.acknowledged.extend(purges);
        self.acknowledged.sort_unstable();
        self.acknowledged.dedup();
    }

    /// The nodes that could serve objects after their purge was acknowledged.
    fn liar(&mut self) -> Option<RaftId> {
        let last = *self.acknowledged.last()?;
        for id in 1..=NODES {
            let (node, now) = self.node(id);
            if node.holder.may_serve(now).is_ok() {
                if node.applied < last {
                    return Some(id);
                }
                self.served += 1;
            }
        }
        None
    }

    fn run(&mut self, acts: &[Act]) -> Result<(), String> {
        for (step, act) in acts.iter().enumerate() {
            self.step(act);
            if let Some(liar) = self.liar() {
                return Err(format!("member {liar} serves purged objects after step {step}"));
            }
        }
        Ok(())
    }
}

proptest! {
    // To shrink a failing schedule to a few steps takes more attempts than the default.
    #![proptest_config(ProptestConfig { cases: rounds(100, 400), max_shrink_iters: 20_000, ..ProptestConfig::default() })]
    #[test]
    fn purged_objects_are_never_served((clocks, acts) in schedule(1099)) {
        prop_assert_eq!(World::new(&clocks).run(&acts), Ok(()));
    }
}

/// Runs schedules that are the same each time.
fn worlds(fastest: u64, count: usize) -> impl Iterator<Item = (World, Result<(), String>)> {
    let mut runner = TestRunner::deterministic();
    (0..count).map(move |_| {
        let (clocks, acts) = schedule(fastest).new_tree(&mut runner).unwrap().current();
        let mut world = World::new(&clocks);
        let result = world.run(&acts);
        (world, result)
    })
}

#[test]
fn the_schedules_serve_and_acknowledge_and_notice_clocks_that_differ_too_much() {
    let seen: Vec<_> = worlds(1099, 40)
        .map(|(world, result)| (result, world.acknowledged.len(), world.served, world.installed))
        .collect();
    assert!(
        seen.iter().filter(|(_, purges, served, _)| *purges > 3 && *served > 20).count() > 20,
        "{seen:?}"
    );
    let installed: u64 = seen.iter().map(|(.., installed)| installed).sum();
    assert!(installed > 20, "snapshots are hardly ever installed");
    assert!(worlds(2500, 400).any(|(_, result)| result.is_err()), "the margin is never needed");
}
