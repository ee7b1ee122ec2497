//! Schedules Raft's ticks. An idle follower sleeps through ticks that would only advance a counter, and runs them when it wakes up.
use std::time::Instant;

use super::{Driver, TICK};
use crate::error::ClusterError;

/// When the next ticks are due.
#[derive(Debug)]
pub(super) struct TickSchedule {
    next: Instant,
    /// Number of upcoming ticks that the thread sleeps through. They are run late, when the thread next wakes up.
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

    /// Consumes one tick that the thread has slept through. Returns `false` if no such tick is due at `now`.
    fn take_deferred(&mut self, now: Instant) -> bool {
        let is_due = self.deferred > 0 && now >= self.next;
        if is_due {
            self.deferred -= 1;
            self.next += TICK;
        }
        is_due
    }

    /// Returns whether a tick is due at `now`. If so, also schedules the following tick.
    fn take(&mut self, now: Instant) -> bool {
        let is_due = now >= self.next;
        if is_due {
            // Skip the ticks that were missed during a stall, because a burst of ticks would trigger needless elections.
            self.next = (self.next + TICK).max(now);
        }
        is_due
    }
}

impl Driver {
    /// Returns the number of Raft ticks that the idle thread may sleep through. It is zero while a snapshot is being fetched, and until the
    /// whole log is applied and the resulting state is published to other threads.
    pub(super) fn deferrable_ticks(&self) -> u32 {
        let is_idle = self.state.published == self.core.last_index() && !self.state.fetching;
        if is_idle { self.core.deferrable_ticks() } else { 0 }
    }

    /// Feeds Raft the queued messages from peers, and any ticks that are due at `now`.
    pub(super) fn advance(
        &mut self,
        ticks: &mut TickSchedule,
        now: Instant,
    ) -> Result<(), ClusterError> {
        let mut has_ticked = false;
        // Run the deferred ticks before handling messages. If they ran after a heartbeat, Raft would count them as time without a
        // heartbeat.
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
