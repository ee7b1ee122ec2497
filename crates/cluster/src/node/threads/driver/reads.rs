//! Requests that wait for a majority or for all members: reads, serve leases and confirmed removals.
use super::{
    Driver, NotProposed, ReadToken, Reader, ReplySender, Wait, boot_clock, members_of, reply,
};
use crate::consensus::Committed;
use crate::lease::BootTime;

impl Driver {
    pub(super) fn read(&mut self, answer: ReplySender<u64>) {
        let token = self.next_token();
        match self.core.read(token) {
            Ok(()) => {
                self.state.reads.insert(token, Reader::Barrier(answer));
            }
            Err(refused) => reply(answer, Err(refused)),
        }
    }

    fn next_token(&mut self) -> ReadToken {
        self.state.last_token += 1;
        self.state.last_token
    }

    /// Asks a majority to confirm this node's leadership, which is required before granting the requested leases. Renewals that are not
    /// urgent wait for the next heartbeat, so that they share one confirmation.
    pub(super) fn begin_leases(&mut self) {
        let now = boot_clock();
        if !self.core.can_piggyback_read() && self.state.lease.can_wait(now) {
            return;
        }
        let Some(round) = self.state.lease.confirm_wanted(now) else { return };
        let token = self.next_token();
        if self.core.read(token).is_ok() {
            self.state.reads.insert(token, Reader::Leases(round));
        } else {
            self.state.lease.failed(round);
        }
    }

    /// Records committed membership changes in the lease table, because a removed member may still hold a lease. Followers do this too,
    /// since any of them may become the leader.
    pub(super) fn note_members(&mut self, committed: &[Committed]) {
        let now = boot_clock();
        for entry in committed {
            match entry {
                Committed::Members { index, conf_state, .. } => {
                    self.state.lease.members(&members_of(conf_state), *index, now);
                }
                Committed::Command { index, .. } => self.state.lease.scanned(*index),
            }
        }
    }

    pub(super) fn answer_read(&mut self, token: ReadToken, index: Option<u64>, now: BootTime) {
        let not_leader = NotProposed::NotLeader(self.core.leadership().leader);
        match (self.state.reads.remove(&token), index) {
            (Some(Reader::Barrier(answer)), index) => reply(answer, index.ok_or(not_leader)),
            (Some(Reader::Leases(round)), None) => self.state.lease.failed(round),
            (Some(Reader::Leases(round)), Some(index)) => {
                // Make the lease require the current commit index, not only the confirmed read index. Purges may have been acknowledged
                // since that read index, and a member must apply them before it serves.
                let commit = self.core.commit_index();
                for (member, grant) in self.state.lease.confirmed(round, index, commit, now) {
                    if let Some(answer) = self.state.asks.remove(&member) {
                        reply(answer, Ok(grant));
                    }
                }
            }
            (None, _) => {}
        }
    }

    /// Answers the pending release requests that are ready. A release request waits until no member can still serve the objects that were
    /// removed up to a given log index.
    pub(super) fn answer_releases(&mut self) {
        if self.state.releases.is_empty() {
            return;
        }
        let leading = self.require_leader();
        let lease = &self.state.lease;
        let now = boot_clock();
        for (index, answer) in std::mem::take(&mut self.state.releases) {
            if answer.is_closed() {
                continue;
            }
            match leading {
                Err(refused) => reply(answer, Err(refused)),
                Ok(()) => match lease.wait_for(index, now) {
                    Wait::Released => reply(answer, Ok(())),
                    // Keep the request queued. It is checked again after every tick, and whenever a member reports its applied index.
                    Wait::Until(_) | Wait::NotLeader => self.state.releases.push((index, answer)),
                },
            }
        }
    }
}
