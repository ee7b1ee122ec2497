//! [`PullCoverage`]: the periods for which a node's download statistics are complete, so that missing data does not make an artifact look
//! unused. No I/O.
use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

/// Maximum number of uptime periods that are remembered.
const MAX_RUNS: usize = 512;
/// Maximum number of former members whose departure times are tracked individually. Beyond this, only the latest time is retained.
const MAX_FORMER_MEMBERS: usize = 256;
/// If the wall clock drifts from the monotonic clock by more than this, it is treated as having jumped.
const CLOCK_JUMP_MS: u64 = 2000;
/// Maximum gap between the last saved timestamp and a restart for the uptime to count as continuous. This limit must exceed an hour,
/// because an idle node saves only hourly.
const MAX_RESTART_MS: u64 = 2 * 3_600_000;

/// The periods for which a node's pull statistics are complete. Times are Unix milliseconds on that node's clock. The default value has no
/// periods.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PullCoverage {
    /// The node's uptime periods as `(start, end)`, oldest first. A jump of the wall clock starts a new period.
    runs: VecDeque<(u64, u64)>,
    /// Whether `runs` goes back to the node's very first start, so that no earlier pulls can be missing.
    pub(super) has_first_run: bool,
    /// The time of the most recent pull that was evicted because the statistics table was full. The statistics up to this time are
    /// incomplete.
    forgotten_ms: Option<u64>,
    /// Maps each known member's ID to the time when it left the cluster, or to `None` if it was present at the last check. A member's pull
    /// counts are lost when it leaves.
    members: BTreeMap<u64, Option<u64>>,
}

impl PullCoverage {
    /// Goes back through `uptime_ms` of the node's uptime, and returns the timestamp reached. A pull with an earlier timestamp is at least
    /// `uptime_ms` old. If the wall clock jumped during that period, returns the period's lowest clock reading.
    ///
    /// Returns `None` if pulls since then may be missing from the statistics. `members` holds the current cluster members' IDs.
    pub fn cutoff_ms(&self, uptime_ms: u64, members: &[u64]) -> Option<u64> {
        let cutoff_ms = self.earliest_within(uptime_ms)?;
        let former_members = self.members.iter().filter(|(id, _)| !members.contains(id));
        let mut loss_times = former_members
            .map(|(_, departed_ms)| departed_ms.unwrap_or(u64::MAX))
            .chain(self.forgotten_ms);
        loss_times.all(|lost_ms| lost_ms < cutoff_ms).then_some(cutoff_ms)
    }

    fn earliest_within(&self, mut uptime_ms: u64) -> Option<u64> {
        let mut earliest_ms = u64::MAX;
        for &(from_ms, to_ms) in self.runs.iter().rev() {
            let run_ms = to_ms.saturating_sub(from_ms);
            if uptime_ms <= run_ms {
                return Some(earliest_ms.min(to_ms - uptime_ms));
            }
            uptime_ms -= run_ms;
            earliest_ms = earliest_ms.min(from_ms);
        }
        self.has_first_run.then(|| earliest_ms.saturating_sub(uptime_ms))
    }

    /// Records a restart at `time_ms`. Extends the last uptime period if the downtime was short, and otherwise starts a new period.
    pub(super) fn resume(&mut self, time_ms: u64) {
        let restart_window = time_ms.saturating_sub(MAX_RESTART_MS)..=time_ms;
        match self.runs.back_mut() {
            Some((_, to_ms)) if restart_window.contains(&*to_ms) => *to_ms = time_ms,
            _ => self.begin_run(time_ms),
        }
    }

    pub(super) fn begin_run(&mut self, time_ms: u64) {
        if self.runs.len() >= MAX_RUNS {
            self.runs.pop_front();
            self.has_first_run = false;
        }
        self.runs.push_back((time_ms, time_ms));
    }

    /// Extends the current uptime period by `elapsed_ms`. Starts a new period if `time_ms` shows that the wall clock has jumped.
    pub(super) fn advance(&mut self, time_ms: u64, elapsed_ms: u64) {
        let Some((_, to_ms)) = self.runs.back_mut() else { return };
        *to_ms = to_ms.saturating_add(elapsed_ms);
        if to_ms.abs_diff(time_ms) <= CLOCK_JUMP_MS {
            *to_ms = time_ms;
        } else {
            self.begin_run(time_ms);
        }
    }

    pub(super) fn forget_until(&mut self, time_ms: Option<u64>) {
        self.forgotten_ms = self.forgotten_ms.max(time_ms);
    }

    /// Records the IDs of the current cluster `members`, and marks members that are newly absent as having left at `time_ms`. Returns
    /// whether anything changed.
    pub(super) fn record_members(&mut self, members: &[u64], time_ms: u64) -> bool {
        let mut is_changed = false;
        for (id, departed_ms) in &mut self.members {
            if departed_ms.is_none() && !members.contains(id) {
                *departed_ms = Some(time_ms);
                is_changed = true;
            }
        }
        for id in members {
            is_changed |= self.members.insert(*id, None) != Some(None);
        }
        let last_departure_ms = self.members.values().copied().max().flatten();
        if self.members.len() > members.len() + MAX_FORMER_MEMBERS {
            self.forget_until(last_departure_ms);
            self.members.retain(|_, departed_ms| departed_ms.is_none());
        }
        is_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    #[test]
    fn only_counted_running_time_makes_a_version_old() {
        type Event = fn(&mut PullCoverage);
        let table: [(&str, Event, u64, Option<u64>); 10] = [
            ("a steady clock", |_| {}, 30, Some(170)),
            ("too short a run", |_| {}, 101, None),
            ("a jump ahead", |coverage| coverage.advance(900 * DAY, DAY), 30, Some(171)),
            ("a jump back", |coverage| coverage.advance(150 * DAY, DAY), 30, Some(150)),
            ("a jump to before a member left", |coverage| coverage.advance(5 * DAY, DAY), 30, None),
            ("a late start", |coverage| coverage.resume(900 * DAY), 30, Some(170)),
            ("an early overflow", |coverage| coverage.forget_until(Some(169 * DAY)), 30, Some(170)),
            ("a late overflow", |coverage| coverage.forget_until(Some(171 * DAY)), 30, None),
            (
                "a member has just left",
                |coverage| _ = coverage.record_members(&[1, 3], 199 * DAY),
                30,
                None,
            ),
            ("a member has left in that time", |_| {}, 95, None),
        ];
        for (what, event, days, cutoff) in table {
            let mut coverage = PullCoverage::default();
            coverage.begin_run(100 * DAY);
            coverage.record_members(&[1, 2], 100 * DAY);
            coverage.record_members(&[1], 110 * DAY);
            coverage.advance(200 * DAY, 100 * DAY);
            event(&mut coverage);
            assert_eq!(coverage.cutoff_ms(days * DAY, &[1]), cutoff.map(|day| day * DAY), "{what}");
        }
        assert_eq!(PullCoverage::default().cutoff_ms(0, &[]), None);
    }

    #[test]
    fn neither_a_restart_nor_a_new_member_leaves_a_gap() {
        let mut coverage = PullCoverage::default();
        coverage.begin_run(100 * DAY);
        coverage.resume(100 * DAY + 3000);
        assert_eq!(coverage.cutoff_ms(2000, &[]), Some(100 * DAY + 1000));
        coverage.has_first_run = true;
        assert_eq!(coverage.cutoff_ms(90 * DAY, &[]), Some(10 * DAY + 3000));
    }
}
