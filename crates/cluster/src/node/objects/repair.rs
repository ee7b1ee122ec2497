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
use crate::node::threads::health::Health;
use crate::store::ObjectInfo;

/// Maximum number of objects that are checked without a pause.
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

/// Makes missing copies.
pub(crate) struct Repairer {
    pub(crate) peers: Arc<Peers>,
    pub(crate) progress: Arc<RepairProgress>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) health: Arc<Health>,
}

/// The repair task's wake-up signal and counters.
#[derive(Debug, Default)]
pub(crate) struct RepairProgress {
    news: Notify,
    made: AtomicU64,
    failed: AtomicU64,
}

impl RepairProgress {
    /// Wakes the repair task after a membership change.
    pub(crate) fn notify_members_changed(&self) {
        self.news.notify_one();
    }

    /// Returns `(copies made, copies failed)` for this member's repairs.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.made.load(Ordering::Relaxed), self.failed.load(Ordering::Relaxed))
    }
}

/// Recreates missing copies until the node stops. A member that is unreachable for `patience` counts as lost. A zero `patience` disables
/// all repair.
pub(crate) async fn run(repairer: Weak<Repairer>, patience: Duration) {
    if patience.is_zero() {
        return;
    }
    let Some(progress) = upgrade_if_running(&repairer).map(|running| running.progress.clone())
    else {
        return;
    };
    let gather = (patience / REPAIR_DELAY_DIVISOR).clamp(MIN_REPAIR_DELAY, LATE_COPY_TIMEOUT);
    let mut watch = Watch::new(patience);
    loop {
        tokio::select! {
            () = progress.news.notified() => {}
            () = sleep(CHECK_INTERVAL.min(gather)) => {}
        }
        let Some(running) = upgrade_if_running(&repairer) else { return };
        watch.check_members(&running.peers);
        let known = running.peers.catalogue.applied().index;
        let due = watch.is_repair_due(&running.peers.catalogue);
        drop(running);
        if !due {
            continue;
        }
        // Wait before repairing, so that a restarting node can return and copies in progress can finish.
        sleep(gather).await;
        let Some(running) = upgrade_if_running(&repairer) else { return };
        watch.check_members(&running.peers);
        drop(running);
        if run_repair_pass(&repairer, &mut watch, known).await.is_none() {
            return;
        }
    }
}

/// The repairer, unless the node is stopping.
fn upgrade_if_running(repairer: &Weak<Repairer>) -> Option<Arc<Repairer>> {
    repairer.upgrade().filter(|repairer| !repairer.health.is_stopping())
}

/// Repairs the under-replicated objects that were put at or before log index `known`. If a member has been unreachable for too long, also
/// scans the whole catalogue for its copies. Returns `None` if the node is stopping.
async fn run_repair_pass(repairer: &Weak<Repairer>, watch: &mut Watch, known: u64) -> Option<()> {
    let mut after = watch.begin_pass();
    // Leave objects newer than `known` to the next pass, so that continuous puts cannot keep this pass running forever.
    while after < known && !watch.is_interrupted() {
        let running = upgrade_if_running(repairer)?;
        let range = (Bound::Excluded(after), Bound::Included(known));
        let page = running.peers.catalogue.short(range, MAX_BATCH);
        after = page.get(MAX_BATCH - 1).map_or(known, |last| last.index);
        running.repair_all(page, watch).await;
        drop(running);
        sleep(BATCH_DELAY).await;
    }
    watch.seen = watch.seen.max(after);
    while let Walk::Due(key) = &watch.walk
        && !watch.news
    {
        let running = upgrade_if_running(repairer)?;
        let page = running.peers.catalogue.list("", key.as_deref(), MAX_BATCH);
        let last = page.get(MAX_BATCH - 1).map(|last| last.key.clone());
        watch.walk = last.map_or(Walk::Done, |last| Walk::Due(Some(last)));
        watch.again |= running.repair_all(page, watch).await;
        drop(running);
        sleep(BATCH_DELAY).await;
    }
    let left = !upgrade_if_running(repairer)?.peers.catalogue.short(..=known, 1).is_empty();
    watch.finish_pass(left);
    Some(())
}

/// The progress of a full catalogue scan for missing copies.
#[derive(Debug, PartialEq, Eq)]
enum Walk {
    Done,
    /// The scan continues after this key, or starts from the beginning if `None`.
    Due(Option<Arc<str>>),
}

/// Tracks the members' reachability and decides when to run a repair.
struct Watch {
    patience: Duration,
    others: Vec<RaftId>,
    answering: BTreeSet<RaftId>,
    /// Members that do not answer, and since when.
    silent: HashMap<RaftId, Instant>,
    /// Members that have been unreachable for so long that their copies are recreated elsewhere.
    lost: BTreeSet<RaftId>,
    /// The last seen value of [`Catalogue::fell_short`], a counter that grows when copies are damaged or their members are removed.
    fell_short: u64,
    /// Whether members or their reachability have changed, or more copies have gone missing, since the last repair run began.
    news: bool,
    /// The progress of the full catalogue scan that follows the loss of a member.
    walk: Walk,
    /// Whether the last full scan failed to repair some objects and must be repeated.
    again: bool,
    /// The log index up to which objects have been checked for missing copies.
    seen: u64,
    /// Whether the current repair run retries earlier failures.
    retried: bool,
    /// When failed repairs were last retried.
    tried: Instant,
    wait: Duration,
}

impl Watch {
    fn new(patience: Duration) -> Self {
        Self {
            patience,
            others: Vec::new(),
            answering: BTreeSet::new(),
            silent: HashMap::new(),
            lost: BTreeSet::new(),
            fell_short: 0,
            news: true,
            walk: Walk::Done,
            again: false,
            seen: 0,
            retried: false,
            tried: Instant::now(),
            wait: Duration::ZERO,
        }
    }

    fn check_members(&mut self, peers: &Peers) {
        let mut others = peers.by_distance();
        others.sort_unstable();
        let answering = others.iter().copied().filter(|id| peers.mesh.is_reachable(*id)).collect();
        let fell_short = peers.catalogue.fell_short();
        self.silent.retain(|id, _| others.contains(id));
        for id in &others {
            if BTreeSet::contains(&answering, id) {
                self.silent.remove(id);
            } else {
                self.silent.entry(*id).or_insert_with(Instant::now);
            }
        }
        let lost = self.silent.iter().filter(|(_, since)| since.elapsed() >= self.patience);
        let lost: BTreeSet<_> = lost.map(|(id, _)| *id).collect();
        // Restart the full scan if another member is now lost, or if a new or returning member can take over a lost member's copies.
        let takes = |id: &RaftId| {
            !lost.contains(id) && (self.lost.contains(id) || !self.others.contains(id))
        };
        if !lost.is_subset(&self.lost) || !lost.is_empty() && others.iter().any(takes) {
            self.walk = Walk::Due(None);
        }
        self.lost = lost;
        self.news |=
            (&others, &answering, fell_short) != (&self.others, &self.answering, self.fell_short);
        self.others = others;
        self.answering = answering;
        self.fell_short = fell_short;
    }

    /// Whether failed repairs should be retried now, because the cluster's state has changed or the backoff has elapsed.
    fn should_retry(&self) -> bool {
        self.news || self.tried.elapsed() >= self.wait
    }

    /// Whether a repair run is due: copies are missing or a full scan is pending, and at least one other member is reachable.
    fn is_repair_due(&mut self, catalogue: &Catalogue) -> bool {
        if self.again && self.should_retry() && self.walk == Walk::Done {
            self.walk = Walk::Due(None);
        }
        let from = if self.should_retry() { 0 } else { self.seen + 1 };
        !self.answering.is_empty()
            && (self.walk != Walk::Done || !catalogue.short(from.., 1).is_empty())
    }

    /// Starts a repair run, and returns a log index. The run checks only objects stored after that index. It is normally the index at which
    /// the previous run ended. If failed repairs are due for a retry, it is 0.
    fn begin_pass(&mut self) -> u64 {
        self.retried = self.should_retry();
        if std::mem::take(&mut self.news) {
            self.wait = Duration::ZERO;
        }
        if self.walk == Walk::Due(None) {
            self.again = false;
        }
        if self.retried { 0 } else { self.seen }
    }

    /// Whether a change among the members requires the current repair run to stop early.
    fn is_interrupted(&self) -> bool {
        self.news || self.walk != Walk::Done
    }

    /// Finishes a repair run. `left` is true if copies are still missing.
    fn finish_pass(&mut self, left: bool) {
        // Restart the backoff only if this run retried earlier failures. Otherwise new failures would keep postponing that retry.
        if self.retried {
            self.tried = Instant::now();
            let longer = (self.wait * 2).max(INITIAL_RETRY_DELAY).min(self.patience);
            self.wait = if left || self.again { longer } else { Duration::ZERO };
        }
    }
}

/// The result of repairing one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mended {
    /// Copies are missing, but every reachable member already holds the object.
    Nowhere,
    /// The object needs no copy, or another member repairs it.
    Nothing,
    /// All missing copies were made.
    Made,
    /// Copies are still missing.
    Failed,
}

impl Repairer {
    /// Repairs these objects. Returns whether a repair failed.
    async fn repair_all(
        self: &Arc<Self>,
        entries: Vec<Arc<ObjectEntry>>,
        watch: &mut Watch,
    ) -> bool {
        let mut failed = false;
        for entry in entries {
            let mended = self.repair_object(entry.object, watch).await;
            failed |= matches!(mended, Mended::Failed | Mended::Nowhere);
            if matches!(mended, Mended::Failed | Mended::Made) {
                // The members may have changed during the copy.
                watch.check_members(&self.peers);
                if self.health.is_stopping() {
                    break;
                }
            }
        }
        failed
    }

    /// Makes the missing copies of an object, if this member has the lowest ID among the reachable members that hold it.
    async fn repair_object(self: &Arc<Self>, object: ObjectId, watch: &Watch) -> Mended {
        // Look up the entry again, because it may have changed while earlier objects were being repaired.
        let Replicas { peers, store, holdings, .. } = &*self.replicas;
        let Some(entry) = peers.catalogue.by_object(object) else { return Mended::Nothing };
        let members: Vec<_> = peers.catalogue.members().iter().map(|member| member.id).collect();
        let answers = |id: RaftId| id == peers.id || peers.mesh.is_reachable(id);
        let there = |id: &RaftId| members.contains(id) && !watch.lost.contains(id);
        let holders: Vec<_> = entry.holders.iter().copied().filter(there).collect();
        let available = members.iter().filter(|id| there(id)).count();
        let missing = entry.due().min(available).saturating_sub(holders.len());
        let mine = holders.iter().copied().find(|id| answers(*id)) == Some(peers.id);
        if missing == 0 || !mine || !entry.live(now_ms().saturating_add(MIN_REMAINING_TTL_MS)) {
            return Mended::Nothing;
        }
        let mut targets: Vec<_> = members
            .into_iter()
            .filter(|id| *id != peers.id && !entry.holders.contains(id) && answers(*id))
            .collect();
        if targets.is_empty() {
            return Mended::Nowhere;
        }
        match store.open(object).await {
            Ok(Some(_)) => {}
            // The local copy was evicted, but the catalogue still lists it. Report the loss, so that another member with a copy takes over
            // the repair.
            Ok(None) => {
                holdings.report_lost(peers.id, object);
                return Mended::Failed;
            }
            // Do not report the copy as lost, because it may still exist despite the error.
            Err(error) => {
                tracing::debug!(key = %entry.key, %error, "the local copy of an object could not be opened for repair");
                self.count_copy(false);
                return Mended::Failed;
            }
        }
        targets.sort_unstable_by_key(|id| {
            (peers.is_learner(*id), Reverse(rendezvous_hash(object, *id)))
        });
        self.copy_to_some(&targets, &entry, missing).await
    }

    /// Tries the `targets` in order until `wanted` new copies of the object are stored.
    async fn copy_to_some(
        self: &Arc<Self>,
        targets: &[RaftId],
        entry: &ObjectEntry,
        mut wanted: usize,
    ) -> Mended {
        let info = ObjectInfo::from(entry);
        for target in targets {
            if wanted == 0 {
                break;
            }
            let copied = self.replicas.copy_to(*target, entry.object, &info).await;
            self.count_copy(copied.is_ok());
            match copied {
                Ok(()) => {
                    self.replicas.holdings.report_gained(*target, entry.object);
                    wanted -= 1;
                }
                Err(error) => {
                    tracing::debug!(key = %entry.key, target, %error, "a missing copy could not be made");
                }
            }
            pace(entry.len).await;
        }
        if wanted == 0 { Mended::Made } else { Mended::Failed }
    }

    fn count_copy(&self, made: bool) {
        let RepairProgress { made: good, failed, .. } = &*self.progress;
        if made { good } else { failed }.fetch_add(1, Ordering::Relaxed);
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
        let mut watch = Watch::new(Duration::from_secs(18));
        let waits: Vec<_> = [true, true, true, false, true]
            .into_iter()
            .map(|left| {
                watch.retried = true;
                watch.finish_pass(left);
                watch.wait.as_secs()
            })
            .collect();
        assert_eq!(waits, [5, 10, 18, 0, 5]);
        watch.seen = 7;
        watch.news = false;
        watch.wait = Duration::from_hours(1);
        let tried = watch.tried;
        assert_eq!(watch.begin_pass(), 7, "only what is new");
        watch.finish_pass(true);
        assert_eq!(watch.tried, tried, "which puts nothing off");
        watch.news = true;
        assert_eq!((watch.begin_pass(), watch.wait), (0, Duration::ZERO), "everything, at once");
    }

    #[test]
    fn failures_are_remembered_until_a_new_walk_begins() {
        let mut watch = Watch::new(Duration::from_secs(18));
        watch.again = true;
        watch.walk = Walk::Due(Some("k".into()));
        watch.begin_pass();
        assert!(watch.again, "it goes on where it was interrupted");
        watch.walk = Walk::Due(None);
        watch.begin_pass();
        assert!(!watch.again, "it begins anew");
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
