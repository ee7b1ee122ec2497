//! Requests that wait for a majority or for all members: reads, serve leases and confirmed removals.
use super::{
    NotProposed, RaftDriver, ReadToken, ReadWaiter, ReplySender, Wait, boot_clock, members_of,
    reply,
};
use crate::consensus::Committed;
use crate::lease::BootTime;

impl RaftDriver {
    pub(super) fn read(&mut self, reply_tx: ReplySender<u64>) {
        let token = self.next_token();
        match self.core.read(token) {
            Ok(()) => {
                self.state.pending_reads.insert(token, ReadWaiter::Barrier(reply_tx));
            }
            Err(error) => reply(reply_tx, Err(error)),
        }
    }

    fn next_token(&mut self) -> ReadToken {
        self.state.last_token += 1;
        self.state.last_token
    }

    /// Asks a majority to confirm this node's leadership, which is required before granting the requested leases. Renewals that are not
    /// urgent wait for the next heartbeat, so that they share one confirmation.
    pub(super) fn begin_lease_round(&mut self) {
        let now = boot_clock();
        if !self.core.can_piggyback_read() && self.state.lease_table.can_wait(now) {
            return;
        }
        let Some(round) = self.state.lease_table.confirm_wanted(now) else { return };
        let token = self.next_token();
        if self.core.read(token).is_ok() {
            self.state.pending_reads.insert(token, ReadWaiter::Leases(round));
        } else {
            self.state.lease_table.failed(round);
        }
    }

    /// Records committed membership changes in the lease table, because a removed member may still hold a lease. Followers do this too,
    /// since any of them may become the leader.
    pub(super) fn note_members(&mut self, committed: &[Committed]) {
        let now = boot_clock();
        for entry in committed {
            match entry {
                Committed::Members { index, conf_state, .. } => {
                    self.state.lease_table.members(&members_of(conf_state), *index, now);
                }
                Committed::Command { index, .. } => self.state.lease_table.scanned(*index),
            }
        }
    }

    pub(super) fn answer_read(&mut self, token: ReadToken, index: Option<u64>, now: BootTime) {
        let not_leader = NotProposed::NotLeader(self.core.leadership().leader);
        match (self.state.pending_reads.remove(&token), index) {
            (Some(ReadWaiter::Barrier(reply_tx)), index) => {
                reply(reply_tx, index.ok_or(not_leader));
            }
            (Some(ReadWaiter::Leases(round)), None) => self.state.lease_table.failed(round),
            (Some(ReadWaiter::Leases(round)), Some(index)) => {
                // Make the lease require the current commit index, not only the confirmed read index. Purges may have been acknowledged
                // since that read index, and a member must apply them before it serves.
                let commit_index = self.core.commit_index();
                for (member, grant) in
                    self.state.lease_table.confirmed(round, index, commit_index, now)
                {
                    if let Some(reply_tx) = self.state.lease_requests.remove(&member) {
                        reply(reply_tx, Ok(grant));
                    }
                }
            }
            (None, _) => {}
        }
    }

    /// Answers the pending release requests that are ready. A release request waits until no member can still serve the objects that were
    /// removed up to a given log index.
    pub(super) fn answer_releases(&mut self) {
        if self.state.pending_releases.is_empty() {
            return;
        }
        let leader_check = self.require_leader();
        let lease_table = &self.state.lease_table;
        let now = boot_clock();
        for (index, reply_tx) in std::mem::take(&mut self.state.pending_releases) {
            if reply_tx.is_closed() {
                continue;
            }
            match leader_check {
                Err(error) => reply(reply_tx, Err(error)),
                Ok(()) => match lease_table.wait_for(index, now) {
                    Wait::Released => reply(reply_tx, Ok(())),
                    // Keep the request queued. It is checked again after every tick, and whenever a member reports its applied index.
                    Wait::Until(_) | Wait::NotLeader => {
                        self.state.pending_releases.push((index, reply_tx));
                    }
                },
            }
        }
    }
}
