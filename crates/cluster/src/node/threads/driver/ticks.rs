//! Raft's clock. An idle follower sleeps through the ticks that only advance a counter, and counts them when it wakes up.
use std::time::Instant;

use super::{Driver, TICK};
use crate::error::ClusterError;

/// When the next ticks are due.
#[derive(Debug)]
pub(super) struct TickSchedule {
    next: Instant,
    /// Number of ticks from `next` on for which the thread does not wake up.
    deferred: u32,
}

impl TickSchedule {
    pub(super) fn new(now: Instant) -> Self {
        Self { next: now + TICK, deferred: 0 }
    }

    /// Lets the thread sleep through the next `ticks`. Returns when it must wake up.
    pub(super) fn defer(&mut self, ticks: u32) -> Instant {
        self.deferred = ticks;
        self.next + TICK * ticks
    }

    /// Takes one deferred tick, if its time has passed.
    fn take_deferred(&mut self, now: Instant) -> bool {
        let is_due = self.deferred > 0 && now >= self.next;
        if is_due {
            self.deferred -= 1;
            self.next += TICK;
        }
        is_due
    }

    /// Takes the next tick, if its time has passed.
    fn take(&mut self, now: Instant) -> bool {
        let is_due = now >= self.next;
        if is_due {
            // After a delay, missed ticks are not made up, because that would cause elections.
            self.next = (self.next + TICK).max(now);
        }
        is_due
    }
}

impl Driver {
    /// Returns the number of ticks that the thread may sleep through. It is zero until the whole log has been applied and published.
    pub(super) fn deferrable_ticks(&self) -> u32 {
        let is_idle = self.state.published == self.core.last_index() && !self.state.fetching;
        if is_idle { self.core.deferrable_ticks() } else { 0 }
    }

    /// Passes the peers' messages and the ticks that are due to Raft.
    pub(super) fn advance(
        &mut self,
        ticks: &mut TickSchedule,
        now: Instant,
    ) -> Result<(), ClusterError> {
        let mut has_ticked = false;
        // Before the messages, or the time before a heartbeat would count as silence after it.
        while ticks.take_deferred(now) {
            self.core.tick();
            has_ticked = true;
        }
        self.handle_peer_inputs()?;
        if ticks.take(now) {
            self.core.tick();
            has_ticked = true;
        }
        if has_ticked { self.housekeeping() } else { Ok(()) }
    }
}
