//! [`Log`]: the state of a cluster, with the promises of the real one. An entry is committed only with a majority, and is answered
//! once each member has applied it or has no serve lease.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use straightway_artifacts::LocalMember;
use straightway_cache::Purge;
use straightway_proxy::PeerMember;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::world::wall_clock;

/// How long the others still take a member for present that has died or is cut off.
const SILENCE_LIMIT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Log {
    /// Tells this cluster from an earlier one at the site.
    pub(super) cluster_id: String,
    pub(super) state: watch::Sender<LogState>,
}

#[derive(Debug)]
pub(super) struct LogState {
    /// By index. The first one is empty.
    pub(super) entries: Vec<Entry>,
    /// A member that has not applied the entry with this index gets a snapshot.
    pub(super) compacted: usize,
    /// Also those that were removed.
    pub(super) members: BTreeMap<u64, MemberState>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Entry {
    pub(super) event: Option<Event>,
    /// The state after this entry.
    pub(super) agreed: Arc<Agreed>,
}

/// What each member is given for an entry.
#[derive(Debug, Clone)]
pub(super) enum Event {
    Purge(Purge),
    SoftPurge(Purge),
    Ledger(Arc<[u8]>),
}

#[derive(Debug, Clone, Default)]
pub(super) struct Agreed {
    pub(super) voters: Vec<u64>,
}

#[derive(Debug)]
pub(super) struct MemberState {
    pub(super) peer: PeerMember,
    /// The index of the last entry that it has applied. It outlasts a restart.
    pub(super) applied: usize,
    pub(super) has_lease: bool,
    /// `None`: it does not run.
    pub(super) process: Option<(Handle, Arc<LocalMember>)>,
    is_cut_off: bool,
    /// The simulated time until which its last heartbeat counts.
    heard_until: Duration,
}

impl Log {
    pub(crate) fn new(cluster_id: String) -> Arc<Self> {
        let state =
            LogState { entries: vec![Entry::default()], compacted: 0, members: BTreeMap::new() };
        Arc::new(Self { cluster_id, state: watch::Sender::new(state) })
    }

    /// Adds a voter, which begins with a snapshot. Returns its number.
    pub(crate) fn join(&self, name: &str, port: u16) -> u64 {
        let id = self.state.borrow().members.len() as u64 + 1;
        self.state.send_modify(|state| {
            let joined = state.commit(None, |agreed| agreed.voters.push(id)) as u64;
            let peer = PeerMember {
                id,
                name: name.to_owned(),
                http: format!("http://127.0.0.1:{port}"),
                cluster_ip: Some([127, 0, 0, 1].into()),
                joined,
            };
            let member = MemberState {
                peer,
                applied: 0,
                has_lease: false,
                process: None,
                is_cut_off: false,
                heard_until: Duration::ZERO,
            };
            state.members.insert(id, member);
        });
        id
    }

    pub(crate) fn remove(&self, member: u64) {
        self.state.send_modify(|state| {
            state.commit(None, |agreed| agreed.voters.retain(|voter| *voter != member));
        });
    }

    /// Drops the entries that the members with a lease have applied.
    pub(crate) fn compact(&self) {
        self.state.send_modify(|state| {
            let following = state.members.values().filter(|member| member.has_lease);
            state.compacted = following.map(|member| member.applied).min().unwrap_or_default();
        });
    }

    pub(crate) fn note_killed(&self, member: u64) {
        self.disconnect(member, |member| member.process = None);
    }

    pub(crate) fn cut_off(&self, member: u64) {
        self.disconnect(member, |member| member.is_cut_off = true);
    }

    pub(crate) fn reconnect(&self, member: u64) {
        self.change(member, |member| member.is_cut_off = false);
    }

    /// Whether messages pass between two members.
    pub(crate) fn connects(&self, member: u64, other: u64) -> bool {
        self.state.borrow().connects(member, other)
    }

    pub(super) fn change(&self, member: u64, change: impl FnOnce(&mut MemberState)) {
        self.state.send_modify(|state| change(state.members.get_mut(&member).expect("a member")));
    }

    /// Waits until a condition holds.
    pub(super) async fn until(&self, holds: impl Fn(&LogState) -> bool) {
        drop(self.state.subscribe().wait_for(holds).await);
    }

    fn disconnect(&self, member: u64, how: impl FnOnce(&mut MemberState)) {
        self.change(member, |member| {
            if member.is_connected() {
                member.heard_until = wall_clock::simulated() + SILENCE_LIMIT;
            }
            member.has_lease = false;
            how(member);
        });
    }
}

impl LogState {
    pub(super) fn last_index(&self) -> usize {
        self.entries.len() - 1
    }

    pub(super) fn committed(&self) -> &Agreed {
        &self.entries[self.last_index()].agreed
    }

    /// The state as far as a member has applied the log.
    pub(super) fn applied_by(&self, member: u64) -> &Agreed {
        &self.entries[self.members[&member].applied].agreed
    }

    /// Appends an entry, and returns its index.
    pub(super) fn commit(
        &mut self,
        event: Option<Event>,
        change: impl FnOnce(&mut Agreed),
    ) -> usize {
        let mut agreed = self.committed().clone();
        change(&mut agreed);
        self.entries.push(Entry { event, agreed: Arc::new(agreed) });
        self.last_index()
    }

    pub(super) fn connects(&self, member: u64, other: u64) -> bool {
        member == other || [member, other].iter().all(|member| self.members[member].is_connected())
    }

    /// Whether one member takes another one for present.
    pub(super) fn hears(&self, member: u64, other: u64) -> bool {
        let now = wall_clock::simulated();
        let is_heard = |member: &MemberState| member.is_connected() || now < member.heard_until;
        member == other || [member, other].iter().all(|member| is_heard(&self.members[member]))
    }

    pub(super) fn has_majority(&self, member: u64) -> bool {
        let voters = &self.committed().voters;
        let reached = voters.iter().filter(|voter| self.connects(member, **voter)).count();
        voters.contains(&member) && 2 * reached > voters.len()
    }
}

impl MemberState {
    fn is_connected(&self) -> bool {
        self.process.is_some() && !self.is_cut_off
    }
}
