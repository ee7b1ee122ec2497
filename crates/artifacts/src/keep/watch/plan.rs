//! [`WatchPlan`]: decides which jobs are due.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use straightway_ledger::ItemId;
use tokio::time::Instant;

use super::census::{ItemDamage, LossScan, ScanStep};
use super::refetch::RefetchAttempts;
use crate::cluster::ReplicationPassReport;
use crate::keep::scrub::MAX_ROUND_TIME;
use crate::ledger::ItemSelection;
use crate::placement::Voter;

/// The polling interval of the loop that monitors kept files. Also the minimum pause between two scans for lost files.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum pause between two replication passes.
const MIN_PASS_DELAY: Duration = Duration::from_millis(500);
/// Minimum interval between periodic scans for lost files, and between periodic replication passes. A change can trigger either sooner.
const MIN_PERIODIC_INTERVAL: Duration = Duration::from_secs(10);
/// Limits periodic scans and replication passes to `1 / WORK_TIME_DIVISOR` of the elapsed time.
const WORK_TIME_DIVISOR: u32 = 100;
/// While a command runs, a scan pauses after each step for this multiple of its time.
const COMMAND_PAUSE_FACTOR: u32 = 3;
/// Estimated time per damaged item to build the health report.
const REPORT_TIME_PER_ITEM: Duration = Duration::from_micros(10);
/// How often a member asks the other members for their lists of lost files.
const MEMBER_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The average number of members that a periodic job may call per interval while the cluster is idle. If there are more members to call,
/// the job runs less often to stay within this rate.
const CALLS_PER_INTERVAL: usize = 4;
/// How long the set of reachable members must be stable before lost files are refetched. Long enough that a member's restart triggers no
/// downloads.
const MEMBERS_SETTLE_TIME: Duration = Duration::from_secs(3);
/// The initial backoff between attempts to refetch lost files. It doubles up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_secs(5);
/// Maximum backoff between attempts to refetch lost files.
const MAX_BACKOFF: Duration = Duration::from_hours(1);
/// The delay between startup and the first scrub round. Also the initial backoff after a failed round.
const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(15);

/// The node's current state, from which the background checks and repairs of kept files are scheduled. Collecting it needs no I/O.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct WatchInputs {
    pub(super) conditions: SiteConditions,
    /// A pair of counters that changes whenever the ledger does.
    pub(super) ledger_version: (u64, u64),
    /// Counts the objects that the cache has stored.
    pub(super) store_count: u64,
    pub(super) shortage_count: usize,
    pub(super) is_member: bool,
    pub(super) protects_any: bool,
    /// Whether a command is currently requesting replication passes and waiting for their results.
    pub(super) is_polled: bool,
    /// Whether a command is storing files.
    pub(super) has_leases: bool,
}

/// The state of the disks, routes and cluster members. A change to this state can affect the availability of any kept file, so it triggers
/// a full scan for lost files.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct SiteConditions {
    /// A number that changes whenever a disk is added or removed.
    pub(super) disk_mask: u64,
    pub(super) fault_count: u64,
    pub(super) reload_count: u64,
    /// The IDs of the reachable members. `None` if the node is standalone, or may itself be partitioned.
    pub(super) reachable_members: Option<Vec<u64>>,
    pub(super) voters: Vec<Voter>,
}

/// A background job for monitoring or repairing kept files. At most one job of each variant runs at a time.
#[derive(Debug, PartialEq)]
pub(super) enum WatchJob {
    LossScan(LossScan),
    Refetch(ItemId, Arc<ItemDamage>, RefetchAttempts),
    Replicate,
    PollMembers,
    Scrub,
    DropReplacedSlices,
}

/// The result of a finished or cancelled [`WatchJob`].
#[derive(Debug)]
pub(super) enum JobOutcome {
    /// A step of a scan for lost files has finished. `step` is `None` if the cache or the cluster could not be queried.
    LossScan {
        scan: LossScan,
        step: Option<ScanStep>,
        took: Duration,
    },
    Refetch(ItemId, RefetchAttempts),
    /// A refetch was aborted, because its ledger item or the set of reachable members changed.
    Cancelled,
    /// A replication pass has finished. `listing` is the time that it spent on planning and listing, excluding copying.
    Replicate {
        report: ReplicationPassReport,
        listing: Duration,
    },
    PollMembers,
    /// A scrub round has finished. `listing` is the time that it spent listing objects, or `None` if a disk error ended the round.
    Scrub {
        listing: Option<Duration>,
        took: Duration,
    },
    DropReplacedSlices,
}

#[derive(Debug)]
pub(super) struct WatchPlan {
    inputs: WatchInputs,
    scan_schedule: Schedule,
    /// The ledger items that the next scan for lost files must cover.
    items_to_scan: ItemSelection,
    /// The items that the next scan also requests as a client would. Time alone adds none, so that an idle node stays idle.
    items_to_try: ItemSelection,
    /// The scan that is between two steps. It ends before the next one begins, so that frequent changes keep no item from its turn.
    paused_scan: Option<LossScan>,
    /// Whether the cache has stored objects since the last scan for lost files. If so, a lost file may have been stored again, so the next
    /// scan rechecks the ledger items that were incomplete.
    has_new_stores: bool,
    damaged_items: BTreeMap<ItemId, RepairState>,
    /// The retry queue for refetching damaged items, ordered by time. An entry is stale unless its time equals `next_attempt` in the item's
    /// [`RepairState`].
    retry_queue: BTreeSet<(Instant, ItemId)>,
    /// The item whose lost files are being refetched, and a flag that is `true` if that refetch must be cancelled.
    running_refetch: Option<(ItemId, bool)>,
    /// The earliest time for a refetch, which is [`MEMBERS_SETTLE_TIME`] after the set of reachable members last changed.
    refetch_not_before: Instant,
    /// When the ledger, disks, routes or members last changed.
    last_change_at: Instant,
    pass_schedule: Schedule,
    is_pass_triggered: bool,
    pass_interval: Duration,
    poll_schedule: Schedule,
    scrub_schedule: Schedule,
    /// The backoff after a failed scrub round. It doubles up to [`MAX_ROUND_TIME`].
    scrub_backoff: Duration,
    /// The value of [`SiteConditions::disk_mask`] when obsolete body slices were last cleaned up. The cleanup runs again when that value
    /// changes, which means that a disk was added or removed.
    cleaned_disk_mask: Option<u64>,
    is_cleaning_up: bool,
}

/// The time window for the next run of a periodic job.
#[derive(Debug, Clone, Copy)]
struct Schedule {
    /// The earliest time at which a change may trigger the job, or `None` while the job is running.
    earliest: Option<Instant>,
    /// The time at which the job starts even if nothing has triggered it.
    latest: Instant,
}

/// The repair state of a kept item that has lost files.
#[derive(Debug)]
struct RepairState {
    damage: Arc<ItemDamage>,
    attempts: RefetchAttempts,
    next_attempt: Instant,
}

impl WatchPlan {
    pub(super) fn new(now: Instant, inputs: WatchInputs, has_had_one_disk: bool) -> Self {
        let due_now = Schedule { earliest: Some(now), latest: now };
        // Scrub soon after startup only if the node already protects files. Files that arrive later are freshly written, so reading them
        // right away would only test the disk's own cache.
        let first_scrub_at =
            now + if inputs.protects_any { FIRST_SCRUB_DELAY } else { MAX_ROUND_TIME };
        Self {
            scrub_schedule: Schedule { earliest: Some(now), latest: first_scrub_at },
            scrub_backoff: FIRST_SCRUB_DELAY,
            cleaned_disk_mask: has_had_one_disk.then_some(inputs.conditions.disk_mask),
            refetch_not_before: if inputs.is_member { now + MEMBERS_SETTLE_TIME } else { now },
            inputs,
            scan_schedule: due_now,
            items_to_scan: ItemSelection::All,
            items_to_try: ItemSelection::All,
            paused_scan: None,
            has_new_stores: false,
            damaged_items: BTreeMap::new(),
            retry_queue: BTreeSet::new(),
            running_refetch: None,
            last_change_at: now,
            pass_schedule: due_now,
            is_pass_triggered: false,
            pass_interval: MIN_PASS_DELAY,
            poll_schedule: due_now,
            is_cleaning_up: false,
        }
    }

    /// Updates the schedule from the node's current state. `edited_items` lists the ledger items that have changed since the last call.
    pub(super) fn observe(
        &mut self,
        now: Instant,
        inputs: WatchInputs,
        edited_items: ItemSelection,
    ) {
        let previous_inputs = std::mem::replace(&mut self.inputs, inputs);
        let has_new_conditions = previous_inputs.conditions != self.inputs.conditions;
        let has_new_members = previous_inputs.conditions.reachable_members
            != self.inputs.conditions.reachable_members;
        if let Some((id, is_cancelled)) = &mut self.running_refetch {
            // Cancel the running refetch if the members or its item have changed. The change may be a purge, and the refetch must not store
            // a purged file again.
            *is_cancelled |= has_new_members || edited_items.contains(id);
        }
        if has_new_members || !edited_items.is_empty() {
            for (id, repair) in self
                .damaged_items
                .iter_mut()
                .filter(|(id, _)| has_new_members || edited_items.contains(id))
            {
                self.retry_queue.remove(&(repair.next_attempt, id.clone()));
                self.retry_queue.insert((now, id.clone()));
                repair.attempts.count = 0;
                repair.next_attempt = now;
            }
        }
        if has_new_members {
            self.refetch_not_before = now + MEMBERS_SETTLE_TIME;
        }
        if has_new_conditions || previous_inputs.shortage_count != self.inputs.shortage_count {
            self.items_to_scan = ItemSelection::All;
        } else if previous_inputs.store_count != self.inputs.store_count {
            self.has_new_stores = true;
        }
        self.items_to_try.add(edited_items.clone());
        self.items_to_scan.add(edited_items);
        if has_new_conditions || previous_inputs.ledger_version != self.inputs.ledger_version {
            self.is_pass_triggered = true;
            self.last_change_at = now;
            self.poll_schedule.latest = self.poll_schedule.latest.min(now + MEMBER_POLL_INTERVAL);
        }
        if previous_inputs.conditions.reload_count != self.inputs.conditions.reload_count {
            self.items_to_try = ItemSelection::All;
        }
        if has_new_conditions {
            self.pass_schedule.latest = self.pass_schedule.latest.min(now);
        }
    }

    /// Whether this node is a cluster member with no lost files, no missing replicas and no recent changes.
    pub(super) fn is_idle_member(&self, now: Instant) -> bool {
        self.inputs.is_member
            && self.inputs.shortage_count == 0
            && self.damaged_items.is_empty()
            && now >= self.last_change_at + MIN_PERIODIC_INTERVAL
    }

    /// How long the loop may sleep without delaying a scrub round. The end of a running round wakes it anyway.
    pub(super) fn time_to_scrub(&self, now: Instant) -> Duration {
        let Schedule { earliest, latest } = self.scrub_schedule;
        earliest.map_or(MAX_ROUND_TIME, |_| latest.saturating_duration_since(now))
    }

    /// Lengthens the `interval` of a job that calls all members, to limit background traffic in a large cluster. Returns `interval`
    /// unchanged unless this member is idle.
    fn scale_interval(&self, now: Instant, interval: Duration) -> Duration {
        let member_count = self.inputs.conditions.reachable_members.as_ref().map_or(0, Vec::len);
        let factor = member_count.saturating_sub(1).div_ceil(CALLS_PER_INTERVAL).max(1);
        if self.is_idle_member(now) {
            interval * u32::try_from(factor).unwrap_or(1)
        } else {
            interval
        }
    }

    /// Whether the running refetch must be cancelled, because its ledger item or the set of reachable members has changed.
    pub(super) fn should_cancel_refetch(&self) -> bool {
        self.running_refetch.as_ref().is_some_and(|(_, is_cancelled)| *is_cancelled)
    }

    /// Returns the jobs to start now, and marks them as running.
    pub(super) fn start_due_jobs(&mut self, now: Instant) -> Vec<WatchJob> {
        let WatchInputs { is_member, protects_any, is_polled, .. } = self.inputs;
        let mut jobs = Vec::from_iter(self.begin_scan_step(now).map(WatchJob::LossScan));
        jobs.extend(self.begin_refetch(now));
        // A change triggers no replication pass while an operator's command requests its own passes (`is_polled`), because that would
        // duplicate their work.
        if is_member && self.pass_schedule.begin_if_due(now, self.is_pass_triggered && !is_polled) {
            if std::mem::take(&mut self.is_pass_triggered) {
                self.pass_interval = MIN_PASS_DELAY;
            }
            jobs.push(WatchJob::Replicate);
        }
        if is_member && protects_any && self.poll_schedule.begin_if_due(now, false) {
            jobs.push(WatchJob::PollMembers);
        }
        if self.scrub_schedule.begin_if_due(now, false) {
            jobs.push(WatchJob::Scrub);
        }
        let disk_mask = Some(self.inputs.conditions.disk_mask);
        let is_scan_done = self.scan_schedule.earliest.is_some()
            && self.paused_scan.is_none()
            && self.items_to_scan.is_empty();
        if is_scan_done
            && self.cleaned_disk_mask != disk_mask
            && !std::mem::replace(&mut self.is_cleaning_up, true)
        {
            self.cleaned_disk_mask = disk_mask;
            jobs.push(WatchJob::DropReplacedSlices);
        }
        jobs
    }

    /// Records the outcome of a job. Returns whether the health report must be updated.
    pub(super) fn finish(&mut self, now: Instant, outcome: JobOutcome) -> bool {
        match outcome {
            JobOutcome::LossScan { scan, step, took } => {
                return self.finish_scan_step(now, scan, step, took);
            }
            JobOutcome::Refetch(id, attempts) => {
                self.running_refetch = None;
                let Some(repair) = self.damaged_items.get_mut(&id) else { return false };
                repair.next_attempt =
                    now + MAX_BACKOFF.min(INITIAL_BACKOFF * (1 << repair.attempts.count.min(16)));
                repair.attempts = attempts;
                self.retry_queue.insert((repair.next_attempt, id.clone()));
                // Queue the item for the next scan, which updates the health report for many items at once.
                self.items_to_scan.add(ItemSelection::Only([id].into()));
            }
            JobOutcome::Cancelled => self.running_refetch = None,
            JobOutcome::Replicate { report, listing } => {
                let max_interval = MIN_PERIODIC_INTERVAL.max(listing * WORK_TIME_DIVISOR);
                self.pass_interval = match report {
                    ReplicationPassReport { has_changed: true, .. } => MIN_PASS_DELAY,
                    ReplicationPassReport { is_unsettled: true, .. } => {
                        max_interval.min(self.pass_interval * 2)
                    }
                    _ => max_interval.max(self.scale_interval(now, MIN_PERIODIC_INTERVAL)),
                };
                self.pass_schedule = Schedule {
                    earliest: Some(
                        now + (listing * 4).clamp(MIN_PASS_DELAY, MIN_PERIODIC_INTERVAL),
                    ),
                    latest: now + self.pass_interval,
                };
            }
            JobOutcome::PollMembers => {
                let latest = now + self.scale_interval(now, MEMBER_POLL_INTERVAL);
                self.poll_schedule = Schedule { earliest: Some(now), latest };
            }
            JobOutcome::Scrub { listing: Some(listing), took } => {
                self.scrub_backoff = FIRST_SCRUB_DELAY;
                let delay = MAX_ROUND_TIME.max(listing * WORK_TIME_DIVISOR).saturating_sub(took);
                self.scrub_schedule = Schedule { earliest: Some(now), latest: now + delay };
            }
            JobOutcome::Scrub { listing: None, .. } => {
                self.scrub_schedule =
                    Schedule { earliest: Some(now), latest: now + self.scrub_backoff };
                self.scrub_backoff = MAX_ROUND_TIME.min(self.scrub_backoff * 2);
            }
            JobOutcome::DropReplacedSlices => self.is_cleaning_up = false,
        }
        false
    }

    /// Iterates over the damaged items. The flag is `true` if the last attempt to refetch the item's files failed.
    pub(super) fn damaged(&self) -> impl Iterator<Item = (&ItemDamage, bool)> {
        self.damaged_items.values().map(|repair| (&*repair.damage, repair.attempts.has_failed))
    }

    fn begin_refetch(&mut self, now: Instant) -> Option<WatchJob> {
        let is_partitioned =
            self.inputs.is_member && self.inputs.conditions.reachable_members.is_none();
        if self.running_refetch.is_some() || now < self.refetch_not_before || is_partitioned {
            return None;
        }
        while self.retry_queue.first()?.0 <= now {
            let (due_at, id) = self.retry_queue.pop_first()?;
            if let Some(repair) = self.damaged_items.get(&id).filter(|repair| {
                repair.next_attempt == due_at && !repair.damage.lost_files.is_empty()
            }) {
                self.running_refetch = Some((id.clone(), false));
                return Some(WatchJob::Refetch(id, repair.damage.clone(), repair.attempts));
            }
        }
        None
    }

    fn begin_scan_step(&mut self, now: Instant) -> Option<LossScan> {
        let is_due = now >= self.scan_schedule.earliest?;
        let scan = if self.paused_scan.is_some() {
            self.paused_scan.take_if(|_| is_due)?
        } else if is_due || self.items_to_try == ItemSelection::All {
            // A reload ends the pause, because the operator waits for its effect.
            self.next_scan(now)?
        } else {
            return None;
        };
        self.scan_schedule.earliest = None;
        Some(scan)
    }

    fn next_scan(&mut self, now: Instant) -> Option<LossScan> {
        if self.inputs.protects_any && now >= self.scan_schedule.latest {
            self.items_to_scan = ItemSelection::All;
        }
        if std::mem::take(&mut self.has_new_stores) {
            let incomplete_items =
                self.damaged_items.iter().filter(|(_, repair)| !repair.damage.is_complete);
            self.items_to_scan
                .add(ItemSelection::Only(incomplete_items.map(|(id, _)| id.clone()).collect()));
        }
        if self.items_to_scan.is_empty()
            || !self.inputs.protects_any && self.damaged_items.is_empty()
        {
            return None;
        }
        let items = std::mem::take(&mut self.items_to_scan);
        let mut to_try = std::mem::take(&mut self.items_to_try);
        let damaged_ids = self.damaged_items.keys().filter(|id| items.contains(id));
        to_try.add(ItemSelection::Only(damaged_ids.cloned().collect()));
        Some(LossScan { items, to_try, ..LossScan::default() })
    }

    fn finish_scan_step(
        &mut self,
        now: Instant,
        mut scan: LossScan,
        step: Option<ScanStep>,
        elapsed: Duration,
    ) -> bool {
        let cost = elapsed
            + REPORT_TIME_PER_ITEM * u32::try_from(self.damaged_items.len()).unwrap_or(u32::MAX);
        let pause_after =
            |cost: Duration| (cost * 9).clamp(POLL_INTERVAL, MIN_PERIODIC_INTERVAL.max(cost));
        let Some(ScanStep { damaged, last }) = step else {
            self.scan_schedule.earliest = Some(now + pause_after(cost));
            self.paused_scan = Some(scan);
            return false;
        };
        self.damaged_items.retain(|id, _| {
            let is_in_step =
                Some(id) > scan.after.as_ref() && last.as_ref().is_none_or(|last| id <= last);
            !is_in_step || !scan.items.contains(id) || damaged.contains_key(id)
        });
        scan.took += cost;
        let pause = if last.is_some() {
            self.paused_scan = Some(LossScan { after: last, ..scan });
            if self.inputs.has_leases { cost * COMMAND_PAUSE_FACTOR } else { Duration::ZERO }
        } else {
            if scan.items == ItemSelection::All {
                self.scan_schedule.latest =
                    now + MIN_PERIODIC_INTERVAL.max(scan.took * WORK_TIME_DIVISOR);
            }
            pause_after(scan.took)
        };
        self.scan_schedule.earliest = Some(now + pause);
        for (id, damage) in damaged {
            let retry_state =
                self.damaged_items.remove(&id).map(|repair| (repair.attempts, repair.next_attempt));
            let (attempts, next_attempt) = retry_state.unwrap_or((RefetchAttempts::default(), now));
            self.retry_queue.insert((next_attempt, id.clone()));
            self.damaged_items
                .insert(id, RepairState { damage: Arc::new(damage), attempts, next_attempt });
        }
        true
    }
}

impl Schedule {
    /// If the job is due, marks it as running and returns `true`. The job is normally due at `latest`. If a change has triggered it
    /// (`is_triggered`), it is due at `earliest`.
    fn begin_if_due(&mut self, now: Instant, is_triggered: bool) -> bool {
        let should_run = is_triggered || now >= self.latest;
        self.earliest.take_if(|earliest| should_run && now >= *earliest).is_some()
    }
}

#[cfg(test)]
mod tests;
