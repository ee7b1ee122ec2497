//! Recreates missing copies of objects. Evicted copies are not recreated, on the assumption that if one member has no room, the others have
//! none either.
//!
//! The catalogue tracks missing copies ([`ObjectEntry::missing`]): copies that a put did not make, that were on a removed member, or that
//! are damaged. A member that stays unreachable counts as lost, and the whole catalogue is then scanned for that member's copies.
//!
//! Each object is repaired by the reachable member with the lowest ID that has a copy. That member copies one object at a time, no faster
//! than [`MAX_BYTES_PER_SEC`], to deterministically chosen targets. A failed repair is retried when the members or their reachability
//! change, or else after a backoff. The backoff starts at [`INITIAL_RETRY_DELAY`] and doubles, up to the time after which a member counts
//! as lost.
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::catalogue::{Catalogue, ObjectEntry};
use crate::ids::{ObjectId, RaftId};
use crate::node::clock::now_ms;
use crate::node::objects::copying::LATE_COPY_TIMEOUT;
use crate::node::objects::replicas::Replicas;
use crate::node::peers::directory::Peers;
use crate::node::threads::run_state::MemberRunState;
use crate::store::ObjectInfo;

/// Maximum number of catalogue entries that the repair task reads at a time.
const MAX_BATCH: usize = 256;
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// How often the reachability of the members is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The initial delay before a failed repair is retried.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Maximum repair rate in bytes per second, averaged over several objects.
const MAX_BYTES_PER_SEC: u64 = 64 << 20;
/// Objects that expire within this many milliseconds are not repaired.
const MIN_REMAINING_TTL_MS: u64 = 60_000;
/// The `repair_after` setting is divided by this value to get the delay before a repair starts. The delay lets restarting members return
/// and copies in progress finish. It is clamped between `MIN_REPAIR_DELAY` and [`LATE_COPY_TIMEOUT`].
const REPAIR_DELAY_DIVISOR: u32 = 10;
/// The minimum delay before newly missing copies are repaired.
const MIN_REPAIR_DELAY: Duration = Duration::from_secs(1);

/// Copies under-replicated objects to other members.
pub(crate) struct Repairer {
    pub(crate) peers: Arc<Peers>,
    pub(crate) progress: Arc<RepairProgress>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) run_state: Arc<MemberRunState>,
}

/// The repair task's wake-up signal and counters.
#[derive(Debug, Default)]
pub(crate) struct RepairProgress {
    members_changed: Notify,
    copies_made: AtomicU64,
    copies_failed: AtomicU64,
}

impl RepairProgress {
    /// Wakes the repair task after a membership change.
    pub(crate) fn notify_members_changed(&self) {
        self.members_changed.notify_one();
    }

    /// Returns `(copies made, copies failed)` for this member's repairs.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.copies_made.load(Ordering::Relaxed), self.copies_failed.load(Ordering::Relaxed))
    }
}

/// Recreates missing copies until the node stops. A member that is unreachable for `repair_after` counts as lost. A zero `repair_after`
/// disables all repair.
pub(crate) async fn run(repairer: Weak<Repairer>, repair_after: Duration) {
    if repair_after.is_zero() {
        return;
    }
    let Some(progress) =
        upgrade_if_running(&repairer).map(|live_repairer| live_repairer.progress.clone())
    else {
        return;
    };
    let repair_delay =
        (repair_after / REPAIR_DELAY_DIVISOR).clamp(MIN_REPAIR_DELAY, LATE_COPY_TIMEOUT);
    let mut scheduler = RepairScheduler::new(repair_after);
    loop {
        tokio::select! {
            () = progress.members_changed.notified() => {}
            () = sleep(CHECK_INTERVAL.min(repair_delay)) => {}
        }
        let Some(live_repairer) = upgrade_if_running(&repairer) else { return };
        scheduler.check_members(&live_repairer.peers);
        let applied_index = live_repairer.peers.catalogue.applied().index;
        let is_due = scheduler.is_repair_due(&live_repairer.peers.catalogue);
        drop(live_repairer);
        if !is_due {
            continue;
        }
        // Wait before repairing, so that a restarting node can return and copies in progress can finish.
        sleep(repair_delay).await;
        let Some(live_repairer) = upgrade_if_running(&repairer) else { return };
        scheduler.check_members(&live_repairer.peers);
        drop(live_repairer);
        if run_repair_pass(&repairer, &mut scheduler, applied_index).await.is_none() {
            return;
        }
    }
}

/// Upgrades the weak reference. Returns `None` if the node is stopping or was dropped.
fn upgrade_if_running(repairer: &Weak<Repairer>) -> Option<Arc<Repairer>> {
    repairer.upgrade().filter(|repairer| !repairer.run_state.is_stopping())
}

/// Repairs the under-replicated objects that were put at or before log index `end_index`. If a member has been unreachable for too long,
/// also scans the whole catalogue for its copies. Returns `None` if the node is stopping.
async fn run_repair_pass(
    repairer: &Weak<Repairer>,
    scheduler: &mut RepairScheduler,
    end_index: u64,
) -> Option<()> {
    let mut cursor = scheduler.begin_pass();
    // Leave objects newer than `end_index` to the next pass, so that continuous puts cannot keep this pass running forever.
    while cursor < end_index && !scheduler.is_interrupted() {
        let live_repairer = upgrade_if_running(repairer)?;
        let range = (Bound::Excluded(cursor), Bound::Included(end_index));
        let page = live_repairer.peers.catalogue.short(range, MAX_BATCH);
        cursor = page.get(MAX_BATCH - 1).map_or(end_index, |last| last.index);
        live_repairer.repair_all(page, scheduler).await;
        drop(live_repairer);
        sleep(BATCH_DELAY).await;
    }
    scheduler.checked_index = scheduler.checked_index.max(cursor);
    while let FullScanState::Due(key) = &scheduler.full_scan
        && !scheduler.has_changes
    {
        let live_repairer = upgrade_if_running(repairer)?;
        let page = live_repairer.peers.catalogue.list("", key.as_deref(), MAX_BATCH);
        let last = page.get(MAX_BATCH - 1).map(|last| last.key.clone());
        scheduler.full_scan =
            last.map_or(FullScanState::Done, |last| FullScanState::Due(Some(last)));
        scheduler.needs_rescan |= live_repairer.repair_all(page, scheduler).await;
        drop(live_repairer);
        sleep(BATCH_DELAY).await;
    }
    let has_missing_copies =
        !upgrade_if_running(repairer)?.peers.catalogue.short(..=end_index, 1).is_empty();
    scheduler.finish_pass(has_missing_copies);
    Some(())
}

/// The progress of a full catalogue scan for missing copies.
#[derive(Debug, PartialEq, Eq)]
enum FullScanState {
    Done,
    /// The scan continues after this key, or starts from the beginning if `None`.
    Due(Option<Arc<str>>),
}

/// Tracks the members' reachability and decides when to run a repair.
struct RepairScheduler {
    repair_after: Duration,
    other_members: Vec<RaftId>,
    reachable_members: BTreeSet<RaftId>,
    /// Members that do not answer, and since when.
    unreachable_since: HashMap<RaftId, Instant>,
    /// Members that have been unreachable for so long that their copies are recreated elsewhere.
    lost_members: BTreeSet<RaftId>,
    /// The last seen value of [`Catalogue::fell_short`], a counter that grows when copies are damaged or their members are removed.
    shortfall_count: u64,
    /// Whether members or their reachability have changed, or more copies have gone missing, since the last repair run began.
    has_changes: bool,
    /// The progress of the full catalogue scan that follows the loss of a member.
    full_scan: FullScanState,
    /// Whether the last full scan failed to repair some objects and must be repeated.
    needs_rescan: bool,
    /// The log index up to which objects have been checked for missing copies.
    checked_index: u64,
    /// Whether the current repair run retries earlier failures.
    is_retry_pass: bool,
    /// When failed repairs were last retried.
    last_retry: Instant,
    retry_delay: Duration,
}

impl RepairScheduler {
    fn new(repair_after: Duration) -> Self {
        Self {
            repair_after,
            other_members: Vec::new(),
            reachable_members: BTreeSet::new(),
            unreachable_since: HashMap::new(),
            lost_members: BTreeSet::new(),
            shortfall_count: 0,
            has_changes: true,
            full_scan: FullScanState::Done,
            needs_rescan: false,
            checked_index: 0,
            is_retry_pass: false,
            last_retry: Instant::now(),
            retry_delay: Duration::ZERO,
        }
    }

    fn check_members(&mut self, peers: &Peers) {
        let mut other_members = peers.by_distance();
        other_members.sort_unstable();
        let reachable_members =
            other_members.iter().copied().filter(|id| peers.mesh.is_reachable(*id)).collect();
        let shortfall_count = peers.catalogue.fell_short();
        self.unreachable_since.retain(|id, _| other_members.contains(id));
        for id in &other_members {
            if BTreeSet::contains(&reachable_members, id) {
                self.unreachable_since.remove(id);
            } else {
                self.unreachable_since.entry(*id).or_insert_with(Instant::now);
            }
        }
        let lost_members =
            self.unreachable_since.iter().filter(|(_, since)| since.elapsed() >= self.repair_after);
        let lost_members: BTreeSet<_> = lost_members.map(|(id, _)| *id).collect();
        // Restart the full scan if another member is now lost, or if a new or returning member can take over a lost member's copies.
        let can_take_over = |id: &RaftId| {
            !lost_members.contains(id)
                && (self.lost_members.contains(id) || !self.other_members.contains(id))
        };
        if !lost_members.is_subset(&self.lost_members)
            || !lost_members.is_empty() && other_members.iter().any(can_take_over)
        {
            self.full_scan = FullScanState::Due(None);
        }
        self.lost_members = lost_members;
        self.has_changes |= (&other_members, &reachable_members, shortfall_count)
            != (&self.other_members, &self.reachable_members, self.shortfall_count);
        self.other_members = other_members;
        self.reachable_members = reachable_members;
        self.shortfall_count = shortfall_count;
    }

    /// Whether failed repairs should be retried now, because the cluster's state has changed or the backoff has elapsed.
    fn should_retry(&self) -> bool {
        self.has_changes || self.last_retry.elapsed() >= self.retry_delay
    }

    /// Whether a repair run is due: copies are missing or a full scan is pending, and at least one other member is reachable.
    fn is_repair_due(&mut self, catalogue: &Catalogue) -> bool {
        if self.needs_rescan && self.should_retry() && self.full_scan == FullScanState::Done {
            self.full_scan = FullScanState::Due(None);
        }
        let start_index = if self.should_retry() { 0 } else { self.checked_index + 1 };
        !self.reachable_members.is_empty()
            && (self.full_scan != FullScanState::Done
                || !catalogue.short(start_index.., 1).is_empty())
    }

    /// Starts a repair run, and returns a log index. The run checks only objects stored after that index. It is normally the index at which
    /// the previous run ended. If failed repairs are due for a retry, it is 0.
    fn begin_pass(&mut self) -> u64 {
        self.is_retry_pass = self.should_retry();
        if std::mem::take(&mut self.has_changes) {
            self.retry_delay = Duration::ZERO;
        }
        if self.full_scan == FullScanState::Due(None) {
            self.needs_rescan = false;
        }
        if self.is_retry_pass { 0 } else { self.checked_index }
    }

    /// Whether a change among the members requires the current repair run to stop early.
    fn is_interrupted(&self) -> bool {
        self.has_changes || self.full_scan != FullScanState::Done
    }

    /// Finishes a repair run. `has_missing_copies` is true if copies are still missing.
    fn finish_pass(&mut self, has_missing_copies: bool) {
        // Restart the backoff only if this run retried earlier failures. Otherwise new failures would keep postponing that retry.
        if self.is_retry_pass {
            self.last_retry = Instant::now();
            let next_delay = (self.retry_delay * 2).max(INITIAL_RETRY_DELAY).min(self.repair_after);
            self.retry_delay =
                if has_missing_copies || self.needs_rescan { next_delay } else { Duration::ZERO };
        }
    }
}

/// The result of repairing one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RepairOutcome {
    /// Copies are missing, but every reachable member already holds the object.
    NoTarget,
    /// The object needs no copy, or another member repairs it.
    Skipped,
    /// All missing copies were made.
    Repaired,
    /// Copies are still missing.
    Failed,
}

impl Repairer {
    /// Repairs these objects. Returns whether a repair failed.
    async fn repair_all(
        self: &Arc<Self>,
        entries: Vec<Arc<ObjectEntry>>,
        scheduler: &mut RepairScheduler,
    ) -> bool {
        let mut any_failed = false;
        for entry in entries {
            let outcome = self.repair_object(entry.object, scheduler).await;
            any_failed |= matches!(outcome, RepairOutcome::Failed | RepairOutcome::NoTarget);
            if matches!(outcome, RepairOutcome::Failed | RepairOutcome::Repaired) {
                // The members may have changed during the copy.
                scheduler.check_members(&self.peers);
                if self.run_state.is_stopping() {
                    break;
                }
            }
        }
        any_failed
    }

    /// Makes the missing copies of an object, if this member has the lowest ID among the reachable members that hold it.
    async fn repair_object(
        self: &Arc<Self>,
        object: ObjectId,
        scheduler: &RepairScheduler,
    ) -> RepairOutcome {
        // Look up the entry again, because it may have changed while earlier objects were being repaired.
        let Replicas { peers, store, copy_reporter, .. } = &*self.replicas;
        let Some(entry) = peers.catalogue.by_object(object) else { return RepairOutcome::Skipped };
        let members: Vec<_> = peers.catalogue.members().iter().map(|member| member.id).collect();
        let is_reachable = |id: RaftId| id == peers.id || peers.mesh.is_reachable(id);
        let is_available =
            |id: &RaftId| members.contains(id) && !scheduler.lost_members.contains(id);
        let holders: Vec<_> = entry.holders.iter().copied().filter(is_available).collect();
        let available_members = members.iter().filter(|id| is_available(id)).count();
        let missing_copies = entry.due().min(available_members).saturating_sub(holders.len());
        let is_responsible = holders.iter().copied().find(|id| is_reachable(*id)) == Some(peers.id);
        if missing_copies == 0
            || !is_responsible
            || !entry.live(now_ms().saturating_add(MIN_REMAINING_TTL_MS))
        {
            return RepairOutcome::Skipped;
        }
        let mut targets: Vec<_> = members
            .into_iter()
            .filter(|id| *id != peers.id && !entry.holders.contains(id) && is_reachable(*id))
            .collect();
        if targets.is_empty() {
            return RepairOutcome::NoTarget;
        }
        match store.open(object).await {
            Ok(Some(_)) => {}
            // The local copy was evicted, but the catalogue still lists it. Report the loss, so that another member with a copy takes over
            // the repair.
            Ok(None) => {
                copy_reporter.report_lost(peers.id, object);
                return RepairOutcome::Failed;
            }
            // Do not report the copy as lost, because it may still exist despite the error.
            Err(error) => {
                tracing::debug!(key = %entry.key, %error, "the local copy of an object could not be opened for repair");
                self.count_copy(false);
                return RepairOutcome::Failed;
            }
        }
        targets.sort_unstable_by_key(|id| {
            (peers.is_learner(*id), Reverse(rendezvous_hash(object, *id)))
        });
        self.copy_to_some(&targets, &entry, missing_copies).await
    }

    /// Tries the `targets` in order until `missing_copies` new copies of the object are stored.
    async fn copy_to_some(
        self: &Arc<Self>,
        targets: &[RaftId],
        entry: &ObjectEntry,
        mut missing_copies: usize,
    ) -> RepairOutcome {
        let info = ObjectInfo::from(entry);
        for target in targets {
            if missing_copies == 0 {
                break;
            }
            let copy_result = self.replicas.copy_to(*target, entry.object, &info).await;
            self.count_copy(copy_result.is_ok());
            match copy_result {
                Ok(()) => {
                    self.replicas.copy_reporter.report_gained(*target, entry.object);
                    missing_copies -= 1;
                }
                Err(error) => {
                    tracing::debug!(key = %entry.key, target, %error, "a missing copy could not be made");
                }
            }
            pace(entry.len).await;
        }
        if missing_copies == 0 { RepairOutcome::Repaired } else { RepairOutcome::Failed }
    }

    fn count_copy(&self, succeeded: bool) {
        let RepairProgress { copies_made, copies_failed, .. } = &*self.progress;
        if succeeded { copies_made } else { copies_failed }.fetch_add(1, Ordering::Relaxed);
    }
}

/// Sleeps after a copy of `len` bytes, to limit repair traffic to [`MAX_BYTES_PER_SEC`].
async fn pace(len: u64) {
    sleep(Duration::from_millis(len.saturating_mul(1000) / MAX_BYTES_PER_SEC)).await;
}

/// Computes the rendezvous hash of `object` for `member`. Repair prefers the members with the highest values, which spreads copies evenly.
fn rendezvous_hash(object: ObjectId, member: RaftId) -> u64 {
    let mut hash = 0x9e37_79b9_7f4a_7c15_u64;
    for word in [object.node, object.serial, member] {
        hash = (hash ^ word).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        hash ^= hash >> 29;
    }
    hash.wrapping_mul(0x94d0_49bb_1331_11eb)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_repairs_are_retried_with_backoff() {
        let mut watch = RepairScheduler::new(Duration::from_secs(18));
        let waits: Vec<_> = [true, true, true, false, true]
            .into_iter()
            .map(|left| {
                watch.is_retry_pass = true;
                watch.finish_pass(left);
                watch.retry_delay.as_secs()
            })
            .collect();
        assert_eq!(waits, [5, 10, 18, 0, 5]);
        watch.checked_index = 7;
        watch.has_changes = false;
        watch.retry_delay = Duration::from_hours(1);
        let tried = watch.last_retry;
        assert_eq!(watch.begin_pass(), 7, "only what is new");
        watch.finish_pass(true);
        assert_eq!(watch.last_retry, tried, "which puts nothing off");
        watch.has_changes = true;
        assert_eq!(
            (watch.begin_pass(), watch.retry_delay),
            (0, Duration::ZERO),
            "everything, at once"
        );
    }

    #[test]
    fn failures_are_remembered_until_a_new_walk_begins() {
        let mut watch = RepairScheduler::new(Duration::from_secs(18));
        watch.needs_rescan = true;
        watch.full_scan = FullScanState::Due(Some("k".into()));
        watch.begin_pass();
        assert!(watch.needs_rescan, "it goes on where it was interrupted");
        watch.full_scan = FullScanState::Due(None);
        watch.begin_pass();
        assert!(!watch.needs_rescan, "it begins anew");
    }

    #[test]
    fn members_are_chosen_about_equally_often() {
        let mut chosen = [0_u32; 4];
        for serial in 0..4000 {
            let object = ObjectId { node: 1, serial };
            let best = (0..4).max_by_key(|member| rendezvous_hash(object, *member)).unwrap_or(0);
            chosen[usize::try_from(best).unwrap_or(0)] += 1;
        }
        assert!(chosen.iter().all(|count| (800..1200).contains(count)), "{chosen:?}");
    }
}
