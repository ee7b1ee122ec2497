//! Schedules Raft's ticks. An idle follower sleeps through ticks that would only advance a counter, and runs them when it wakes up.
//!
//! A leader also sends heartbeats in step with the [other timers](crate::timer). While it is idle, it counts its ticks only then, so the
//! heartbeats of those ticks merge with them. Ticks are not aligned, because members that tick together would split their votes more often.
use std::time::{Duration, Instant};

use super::{RaftDriver, TICK};
use crate::error::ClusterError;
use crate::timer::{rest_of_period, steady_time};

/// The interval between the heartbeats of an idle leader.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// How long the leader's heartbeats are delayed after the members' periodic timers fire. Those timers send lease requests, so the delay
/// lets the same heartbeat confirm leadership for them.
const HEARTBEAT_DELAY: Duration = Duration::from_millis(5);

/// The times at which the next Raft tick and the leader's next heartbeat are due.
#[derive(Debug)]
pub(super) struct TickSchedule {
    next_tick: Instant,
    /// Number of upcoming ticks that the thread sleeps through. They are run late, when the thread next wakes up.
    deferred_ticks: u32,
    next_heartbeat: Instant,
}

impl TickSchedule {
    pub(super) fn new(now: Instant) -> Self {
        Self { next_tick: now + TICK, deferred_ticks: 0, next_heartbeat: now }
    }

    /// Postpones the next `ticks` Raft ticks, so that the idle thread can sleep longer. Returns when the thread must wake up.
    pub(super) fn defer(&mut self, ticks: u32) -> Instant {
        self.deferred_ticks = ticks;
        self.wake_up_time()
    }

    /// The time of the first tick that is not deferred.
    fn wake_up_time(&self) -> Instant {
        self.next_tick + TICK * self.deferred_ticks
    }

    /// Consumes one tick that the thread has slept through. Returns `false` if no such tick is due at `now`.
    fn take_deferred(&mut self, now: Instant) -> bool {
        let is_due = self.deferred_ticks > 0 && now >= self.next_tick;
        if is_due {
            self.deferred_ticks -= 1;
            self.next_tick += TICK;
        }
        is_due
    }

    /// Returns whether heartbeats are due at `now`. If so, also schedules the following ones.
    fn take_heartbeat(&mut self, now: Instant) -> bool {
        let is_due = now >= self.next_heartbeat;
        if is_due {
            let time = steady_time(now.into()).saturating_sub(HEARTBEAT_DELAY);
            self.next_heartbeat = now + rest_of_period(time, HEARTBEAT_INTERVAL);
        }
        is_due
    }

    /// Returns whether a tick is due at `now`. If so, also schedules the following tick.
    fn take(&mut self, now: Instant) -> bool {
        let is_due = now >= self.next_tick;
        if is_due {
            // Skip the ticks that were missed during a stall, because a burst of ticks would trigger needless elections.
            self.next_tick = (self.next_tick + TICK).max(now);
        }
        is_due
    }
}

impl RaftDriver {
    /// Postpones as many Raft ticks as is safe, so that the idle thread can sleep longer. Returns when the thread must wake up.
    pub(super) fn plan_wake_up(&self, ticks: &mut TickSchedule) -> Instant {
        let next_tick = ticks.defer(self.deferrable_ticks());
        if self.core.is_leader() { next_tick.min(ticks.next_heartbeat) } else { next_tick }
    }

    /// Returns the number of Raft ticks that the idle thread may sleep through. It is zero while a snapshot is being fetched or a purge
    /// waits for leases, and until the whole log is applied and the resulting state is published to other threads.
    pub(super) fn deferrable_ticks(&self) -> u32 {
        let is_idle = self.state.published_index == self.core.last_index()
            && !self.state.is_fetching_snapshot
            && self.state.pending_releases.is_empty();
        if is_idle { self.core.deferrable_ticks() } else { 0 }
    }

    /// Feeds Raft the queued messages from peers, and any ticks that are due at `now`.
    pub(super) fn advance(
        &mut self,
        ticks: &mut TickSchedule,
        now: Instant,
    ) -> Result<(), ClusterError> {
        let is_heartbeat_due = self.core.is_leader() && ticks.take_heartbeat(now);
        let is_idle_leader = self.core.is_leader() && ticks.deferred_ticks > 0;
        if is_idle_leader && !is_heartbeat_due && now < ticks.wake_up_time() {
            self.handle_peer_inputs()?;
            // A check of the quorum marks all members as inactive, so their answers are published without waiting for a tick.
            return self.housekeeping();
        }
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
        if is_heartbeat_due {
            self.core.send_heartbeats();
        }
        if has_ticked { self.housekeeping() } else { Ok(()) }
    }
}
