//! The log of a cluster, with the promise of the real one: a purge is answered once each member has applied it or has no serve lease.
use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use straightway_cache::Purge;
use straightway_proxy::{Membership, PeerMember, PurgeScope};
use tokio::sync::watch;

use crate::scenario::ClusterEvent;

#[derive(Debug)]
pub(crate) struct Log {
    members: Vec<PeerMember>,
    state: watch::Sender<State>,
    /// Each change breaks the connections between the members.
    pub(super) severed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct State {
    /// The purges, and whether each is soft. The first one has the index 1.
    entries: Vec<(Purge, bool)>,
    /// The index of the last purge that was answered.
    answered: usize,
    owner: usize,
    members: Vec<Progress>,
}

#[derive(Debug, Default, Clone)]
struct Progress {
    applied: usize,
    is_held: bool,
    lacks_lease: bool,
    /// The owner that it knows of.
    owner: usize,
}

/// One member's view of the log.
#[derive(Debug)]
struct View {
    log: Arc<Log>,
    member: usize,
}

impl Log {
    /// Creates the log for members with these data listeners.
    pub(crate) fn new(listeners: impl Iterator<Item = SocketAddr>) -> Self {
        let member = |(id, address): (u64, SocketAddr)| PeerMember {
            id,
            name: format!("member{id}"),
            http: format!("http://{address}"),
            cluster_ip: Some(address.ip()),
            joined: 0,
        };
        let members: Vec<_> = (1..).zip(listeners).map(member).collect();
        let state = State { members: vec![Progress::default(); members.len()], ..State::default() };
        Self { members, state: watch::Sender::new(state), severed: watch::Sender::new(()) }
    }

    pub(crate) fn membership(self: &Arc<Self>, member: usize) -> Arc<dyn Membership> {
        Arc::new(View { log: self.clone(), member })
    }

    pub(crate) async fn purge(&self, what: Purge, is_soft: bool) {
        self.change(|state| state.entries.push((what, is_soft)));
        let index = self.state.borrow().entries.len();
        let holds = |member: &Progress| member.applied >= index || member.lacks_lease;
        drop(self.state.subscribe().wait_for(|state| state.members.iter().all(holds)).await);
        self.change(|state| state.answered = state.answered.max(index));
    }

    pub(crate) fn disturb(&self, event: ClusterEvent) {
        self.change(|State { members, owner, .. }| match event {
            ClusterEvent::Lag(member) => members[member].is_held = true,
            ClusterEvent::CutOff(member) => {
                members[member].is_held = true;
                members[member].lacks_lease = true;
            }
            ClusterEvent::CatchUp => members.iter_mut().for_each(|member| member.is_held = false),
            ClusterEvent::Own(member) => *owner = member,
            ClusterEvent::Sever => self.severed.send_replace(()),
        });
    }

    /// Whether a member has purges to apply, and is free to.
    pub(crate) fn is_being_applied(&self) -> bool {
        let state = self.state.borrow();
        (0..state.members.len()).any(|member| state.next_for(member).is_some())
    }

    pub(crate) fn has_missed_purge(&self, member: usize) -> bool {
        let state = self.state.borrow();
        state.members[member].applied < state.answered
    }

    pub(super) fn is_behind_others(&self, member: usize) -> bool {
        let members = &self.state.borrow().members;
        members.iter().any(|other| other.applied > members[member].applied)
    }

    /// Waits for the next entry that a member has to apply. Returns its index too.
    pub(super) async fn next_for(&self, member: usize) -> (u64, Purge, bool) {
        let mut changes = self.state.subscribe();
        let state =
            changes.wait_for(|state| state.next_for(member).is_some()).await.expect("a log");
        let (what, is_soft) = state.next_for(member).cloned().expect("an entry");
        (state.members[member].applied as u64 + 1, what, is_soft)
    }

    pub(super) fn note_applied(&self, member: usize) {
        self.change(|state| state.members[member].applied += 1);
    }

    /// After each change, the members that follow the log learn the owner, and get their lease once they have caught up.
    fn change(&self, change: impl FnOnce(&mut State)) {
        self.state.send_modify(|state| {
            change(state);
            for member in state.members.iter_mut().filter(|member| !member.is_held) {
                member.owner = state.owner;
                member.lacks_lease &= member.applied < state.entries.len();
            }
        });
    }
}

impl State {
    fn next_for(&self, member: usize) -> Option<&(Purge, bool)> {
        let member = &self.members[member];
        self.entries.get(member.applied).filter(|_| !member.is_held)
    }
}

impl View {
    fn progress(&self) -> Progress {
        self.log.state.borrow().members[self.member].clone()
    }
}

impl Membership for View {
    fn applied(&self) -> u64 {
        self.progress().applied as u64
    }

    fn may_serve(&self) -> bool {
        !self.progress().lacks_lease
    }

    /// Gives up at once, because the clock stands still while a member is cut off.
    fn ready(&self, _timeout: Duration) -> BoxFuture<'_, bool> {
        Box::pin(ready(self.may_serve()))
    }

    fn keeper(&self, _key: &str) -> Option<PeerMember> {
        let owner = self.progress().owner;
        (owner != self.member).then(|| self.log.members[owner].clone())
    }

    fn proof_for(&self, _member: u64) -> Option<String> {
        Some(self.member.to_string())
    }

    fn others_may_keep<'a>(&'a self, _key: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(ready(true))
    }

    fn purge<'a>(&'a self, scope: PurgeScope, key: &'a str) -> BoxFuture<'a, bool> {
        let what = match scope {
            PurgeScope::Key => Purge::Key(key.to_owned()),
            PurgeScope::Prefix => Purge::Prefix(key.to_owned()),
        };
        Box::pin(async move {
            self.log.purge(what, false).await;
            true
        })
    }
}
