//! Tracks the active purge rules, the purge counter (generation), and the running uploads that a purge must also apply to.
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, RwLock};
use tokio::sync::futures::Notified;
use tokio::sync::watch;

use crate::format::location::Location;
use crate::format::rule::PurgeRule;
use crate::state::description::ExtentDescription;
use crate::state::overdue::{OverduePurges, PurgeTarget};

/// Limit on the purge rules in force at a time.
pub(crate) const MAX_RULES: usize = 1024;

/// How often the purge sweep checks whether the uploads that predate a purge have finished.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The active prefix and tag purges, called rules. Adding a rule increments a counter, the generation. Each object records the generation
/// at which its upload began, so that a rule applies only to older objects.
#[derive(Debug)]
pub(crate) struct PurgeRules {
    generation: AtomicU64,
    /// A lookup checks an object against the purges only if the object was last checked at a generation (purge counter) below this value.
    /// Normally equal to `generation`. It is [`u64::MAX`] while failed purges await a retry, so that every object is checked. Written only
    /// while `overdue` is locked.
    recheck_threshold: AtomicU64,
    change_count: AtomicU64,
    overdue: RwLock<OverduePurges>,
    active: RwLock<Vec<Arc<ActivePurgeRule>>>,
    /// Maximum total encoded size of the purge rules, so that they fit in a checkpoint.
    max_bytes: usize,
    uploads: Mutex<RunningUploads>,
    sweeper_state: Mutex<SweeperState>,
    sweeper_wakeup: Condvar,
    /// Notified when finished purge rules are removed, which makes room for new rules.
    slot_freed: tokio::sync::Notify,
}

/// Counts the uploads in progress, by key hash and by the generation (purge counter) at which they began.
#[derive(Debug, Default)]
struct RunningUploads {
    by_generation: BTreeMap<u64, usize>,
    by_key: HashMap<u64, KeyUploads>,
}

/// Counts one key's uploads in progress, and the purges and other changes of that key while they run.
#[derive(Debug, Default)]
struct KeyUploads {
    running_count: usize,
    /// How many times the key has been purged while it had running uploads. An upload fails to commit if this count has changed since it
    /// began.
    purge_count: u64,
    /// How many times a caller has stored or removed the key while it had running uploads.
    changes: u64,
}

#[derive(Debug, Default)]
struct SweeperState {
    is_stopped: bool,
    has_work: bool,
}

/// A purge rule in force.
#[derive(Debug)]
pub(crate) struct ActivePurgeRule {
    pub(crate) rule: PurgeRule,
    pub(crate) tally: Arc<PurgeTally>,
    /// Whether all objects that match the rule are removed, and no running upload can add another. Set only by [`PurgeRules::mark_swept`].
    is_swept: AtomicBool,
}

/// Counts the objects that the background scan removes for one prefix or tag purge.
#[derive(Debug, Default)]
pub(crate) struct PurgeTally {
    pub(crate) objects: AtomicU64,
    /// Turns true once all objects from before the purge are counted.
    pub(crate) is_counted: watch::Sender<bool>,
    /// Whether this is an automatic retry of a failed purge. Observers are not notified of a retry, because the purge was already reported
    /// as failed.
    pub(crate) is_retry: bool,
}

impl ActivePurgeRule {
    fn new(rule: PurgeRule, tally: Arc<PurgeTally>) -> Arc<Self> {
        Arc::new(Self { rule, tally, is_swept: AtomicBool::new(false) })
    }
}

/// Records which purges had happened when an upload began, so that later purges also apply to the upload. Held until the upload is
/// committed or aborted.
#[derive(Debug)]
pub(crate) struct UploadPurgeGuard {
    rules: Arc<PurgeRules>,
    pub(crate) generation: u64,
    /// Whether the upload changes a stored object's tags. Such an upload fails if any purge rule is added while it runs. Otherwise the
    /// object could escape a purge that matches only its old tags.
    pub(crate) changes_tags: bool,
    /// Whether a store or removal of the key cancels the upload, as a purge does.
    pub(crate) yields_to_changes: bool,
    hash: u64,
    /// The value of the key's purge counter when the upload began. A different value later means that the key was purged during the upload.
    purges_at_start: u64,
    /// The value of the key's change counter when the upload began.
    changes_at_start: u64,
}

impl UploadPurgeGuard {
    /// Whether any prefix or tag purge was applied since the upload began, or a failed purge is waiting to be retried.
    pub(crate) fn overlaps_purge_rule(&self) -> bool {
        self.rules.generation() != self.generation || self.rules.has_overdue()
    }

    /// Whether the key was purged since the upload began, or changed in another way if the upload yields to that.
    pub(crate) fn is_cancelled(&self) -> bool {
        let uploads = self.rules.uploads.lock();
        uploads.by_key.get(&self.hash).is_some_and(|key_uploads| {
            key_uploads.purge_count != self.purges_at_start
                || self.yields_to_changes && key_uploads.changes != self.changes_at_start
        })
    }

    /// Whether the upload is cancelled, or a later or pending purge covers it. `key` is the key of the upload, which has no tags.
    pub(crate) fn is_outdated(&self, key: &str) -> bool {
        let tags: &[String] = &[];
        let covers =
            |active: &Arc<ActivePurgeRule>| active.rule.covers(self.generation, key, tags.iter());
        // Pending purges come first, because they leave their list only after they have taken effect.
        self.rules.is_overdue_for(self.hash, key, tags)
            || self.is_cancelled()
            || self.rules.active.read().iter().any(covers)
    }
}

impl Drop for UploadPurgeGuard {
    fn drop(&mut self) {
        let mut uploads = self.rules.uploads.lock();
        if let Some(count) = uploads.by_generation.get_mut(&self.generation) {
            *count -= 1;
            if *count == 0 {
                uploads.by_generation.remove(&self.generation);
            }
        }
        if let Some(key_uploads) = uploads.by_key.get_mut(&self.hash) {
            key_uploads.running_count -= 1;
            if key_uploads.running_count == 0 {
                uploads.by_key.remove(&self.hash);
            }
        }
    }
}

impl PurgeRules {
    /// Creates the rule set from the purge counter (`generation`) and the rules recovered at startup.
    pub(crate) fn new(generation: u64, mut rules: Vec<PurgeRule>, max_bytes: usize) -> Arc<Self> {
        rules.sort_by_key(|rule| rule.generation);
        let has_work = !rules.is_empty();
        Arc::new(Self {
            generation: AtomicU64::new(generation),
            recheck_threshold: AtomicU64::new(generation),
            change_count: AtomicU64::new(0),
            overdue: RwLock::default(),
            active: RwLock::new(
                rules.into_iter().map(|rule| ActivePurgeRule::new(rule, Arc::default())).collect(),
            ),
            max_bytes,
            uploads: Mutex::default(),
            sweeper_state: Mutex::new(SweeperState { is_stopped: false, has_work }),
            sweeper_wakeup: Condvar::new(),
            slot_freed: tokio::sync::Notify::new(),
        })
    }

    /// Returns a counter that increases whenever a purge rule is added or the list of failed purges changes.
    pub(crate) fn change_count(&self) -> u64 {
        self.change_count.load(Ordering::Acquire)
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Registers a new upload of the key with this hash, so that later purges also apply to it. Dropping the returned guard unregisters the
    /// upload.
    pub(crate) fn begin_upload(self: &Arc<Self>, hash: u64) -> UploadPurgeGuard {
        let mut uploads = self.uploads.lock();
        let generation = self.generation();
        *uploads.by_generation.entry(generation).or_default() += 1;
        let key_uploads = uploads.by_key.entry(hash).or_default();
        key_uploads.running_count += 1;
        UploadPurgeGuard {
            rules: self.clone(),
            generation,
            changes_tags: false,
            yields_to_changes: false,
            hash,
            purges_at_start: key_uploads.purge_count,
            changes_at_start: key_uploads.changes,
        }
    }

    /// Makes the current uploads of a key fail at their commit.
    pub(crate) fn purge_uploads(&self, hash: u64) {
        if let Some(key_uploads) = self.uploads.lock().by_key.get_mut(&hash) {
            key_uploads.purge_count += 1;
        }
    }

    /// Records that a caller has stored or removed a key, which cancels the uploads that yield to changes.
    pub(crate) fn record_change(&self, hash: u64) {
        if let Some(key_uploads) = self.uploads.lock().by_key.get_mut(&hash) {
            key_uploads.changes += 1;
        }
    }

    /// Returns the generation (purge counter) at which the oldest running upload began, or `u64::MAX` if no upload is running.
    fn oldest_upload_generation(&self) -> u64 {
        self.uploads.lock().by_generation.keys().next().copied().unwrap_or(u64::MAX)
    }

    /// Whether an upload of a key is under way.
    pub(crate) fn has_upload(&self, hash: u64) -> bool {
        self.uploads.lock().by_key.contains_key(&hash)
    }

    /// Whether the object was purged, even if the purge is not durable yet.
    ///
    /// A reader must call this method or [`Self::is_removal_overdue`] first, and look up the index second. In the opposite order, a pending
    /// removal could complete between the two steps. The reader would then find the object in the index, see no pending removal, and serve
    /// a removed object.
    #[inline]
    pub(crate) fn is_purged(&self, description: &ExtentDescription) -> bool {
        description.checked_generation() < self.recheck_threshold.load(Ordering::Acquire)
            && self.matches_any_purge(description)
    }

    fn matches_any_purge(&self, description: &ExtentDescription) -> bool {
        if self.has_overdue() {
            let overdue = self.overdue.read();
            let meta = &description.meta;
            if overdue.covers_key(description.hash, Some(description.location()))
                || overdue.covers_by_prefix_or_tag(&meta.key, &meta.tags)
            {
                return true;
            }
        }
        let generation = self.generation();
        let is_purged = self.covering_rule(description).is_some();
        if !is_purged {
            description.set_checked_generation(generation);
        }
        is_purged
    }

    pub(crate) fn has_overdue(&self) -> bool {
        self.recheck_threshold.load(Ordering::Acquire) == u64::MAX
    }

    /// Whether an unconditional removal of this key hash is waiting to be retried.
    #[inline]
    pub(crate) fn is_removal_overdue(&self, hash: u64) -> bool {
        self.has_overdue() && self.overdue.read().covers_anywhere(hash)
    }

    /// Whether a removal that is waiting to be retried applies to the object at `location` whose key has this `hash`.
    pub(crate) fn is_removal_overdue_at(&self, hash: u64, location: Location) -> bool {
        self.has_overdue() && self.overdue.read().covers_key(hash, Some(location))
    }

    /// Whether a removal or purge that is waiting to be retried would match a new object with this key and these tags.
    pub(crate) fn is_overdue_for(&self, hash: u64, key: &str, tags: &[String]) -> bool {
        self.has_overdue() && {
            let overdue = self.overdue.read();
            overdue.covers_key(hash, None) || overdue.covers_by_prefix_or_tag(key, tags)
        }
    }

    pub(crate) fn overdue_count(&self) -> usize {
        self.overdue.read().len()
    }

    /// Queues a failed purge for a retry, and hides its objects until then. Pass `true` for `is_present` if the purged key has an object or
    /// a running upload. The queue's size limit does not apply to such a purge.
    pub(crate) fn add_overdue(&self, target: PurgeTarget, is_present: bool) {
        self.change_overdue(|overdue| overdue.add(target, is_present));
    }

    /// Returns the failed removals and purges to retry in the next commit batch.
    pub(crate) fn next_overdue(&self) -> Vec<PurgeTarget> {
        if self.has_overdue() { self.overdue.read().next_batch() } else { Vec::new() }
    }

    /// Removes `targets` from the retry list, now that they are durable and applied.
    pub(crate) fn remove_overdue(&self, targets: &[PurgeTarget]) {
        if !targets.is_empty() {
            self.change_overdue(|overdue| targets.iter().for_each(|target| overdue.remove(target)));
        }
    }

    fn change_overdue(&self, change: impl FnOnce(&mut OverduePurges)) {
        let mut overdue = self.overdue.write();
        change(&mut overdue);
        let recheck_threshold = if overdue.len() > 0 { u64::MAX } else { self.generation() };
        self.recheck_threshold.store(recheck_threshold, Ordering::Release);
        self.change_count.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn covering_rule(
        &self,
        description: &ExtentDescription,
    ) -> Option<Arc<ActivePurgeRule>> {
        let covers = |active: &&Arc<ActivePurgeRule>| {
            active.rule.covers(
                description.generation,
                &description.meta.key,
                description.meta.tags.iter(),
            )
        };
        let active = self.active.read();
        // Skip the rules that this object was already checked against. The rules are sorted by generation.
        let first_unchecked = active
            .partition_point(|active| active.rule.generation <= description.checked_generation());
        active[first_unchecked..].iter().find(covers).cloned()
    }

    /// Whether `rule` fits within the limits on rule count and size. `pending_sizes` holds the encoded sizes of accepted rules that are not
    /// applied yet.
    pub(crate) fn fits(&self, rule: &PurgeRule, pending_sizes: &[usize]) -> bool {
        let active = self.active.read();
        let used_bytes: usize = active
            .iter()
            .map(|active| active.rule.encoded_len())
            .chain(pending_sizes.iter().copied())
            .sum();
        active.len() + pending_sizes.len() < MAX_RULES
            && used_bytes + rule.encoded_len() <= self.max_bytes
    }

    /// Activates a purge rule that is already on disk, and wakes the thread that removes the matching objects.
    pub(crate) fn apply(&self, rule: PurgeRule, tally: Arc<PurgeTally>) {
        let generation = rule.generation;
        self.active.write().push(ActivePurgeRule::new(rule, tally));
        // Publish the generation after the rule, so that a reader that sees the new generation also sees the rule.
        self.change_overdue(|_| self.generation.store(generation, Ordering::Release));
        self.sweeper_state.lock().has_work = true;
        self.sweeper_wakeup.notify_all();
    }

    /// Returns the current generation (purge counter) and the active purge rules, for writing to a checkpoint.
    pub(crate) fn snapshot(&self) -> (u64, Vec<PurgeRule>) {
        let active = self.active.read();
        (self.generation(), active.iter().map(|active| active.rule.clone()).collect())
    }

    /// Returns the generations (IDs) of the rules whose objects are all removed. These rules can be dropped once a checkpoint started after
    /// this call is durable.
    pub(crate) fn swept_generations(&self) -> Vec<u64> {
        let active = self.active.read();
        active
            .iter()
            .filter(|active| active.is_swept.load(Ordering::Acquire))
            .map(|active| active.rule.generation)
            .collect()
    }

    /// Returns a future that completes when finished purge rules are removed, which may make room for a new rule.
    pub(crate) fn slot_freed(&self) -> Notified<'_> {
        self.slot_freed.notified()
    }

    pub(crate) fn remove_rules(&self, generations: &[u64]) {
        if !generations.is_empty() {
            self.active
                .write()
                .retain(|live_rule| generations.binary_search(&live_rule.rule.generation).is_err());
            self.slot_freed.notify_waiters();
        }
    }

    /// Whether the rule table is more than a quarter full, so that a full scan and a checkpoint should retire rules now.
    pub(crate) fn is_filling_up(&self) -> bool {
        let active = self.active.read();
        let bytes: usize = active.iter().map(|active| active.rule.encoded_len()).sum();
        active.len() > MAX_RULES / 4 || bytes > self.max_bytes / 4
    }

    /// Returns the unfinished purge rules that one full scan of the cache can finish. These are the rules that are older than all running
    /// uploads. A newer rule must wait, because a running upload could still add a matching object after the scan.
    pub(crate) fn sweepable_rules(&self) -> Vec<Arc<ActivePurgeRule>> {
        // Read the rules before the uploads. Any upload that this misses began after all of these rules, so they do not apply to it.
        let mut rules = self.unswept_rules();
        let oldest_upload = self.oldest_upload_generation();
        rules.retain(|live_rule| live_rule.rule.generation <= oldest_upload);
        rules
    }

    /// Marks the purge rules as finished. The caller must have obtained them from [`Self::sweepable_rules`], and then removed all matching
    /// objects in a full scan.
    pub(crate) fn mark_swept(rules: &[Arc<ActivePurgeRule>]) {
        for live_rule in rules {
            live_rule.is_swept.store(true, Ordering::Release);
        }
    }

    pub(crate) fn unswept_rules(&self) -> Vec<Arc<ActivePurgeRule>> {
        let active = self.active.read();
        active.iter().filter(|active| !active.is_swept.load(Ordering::Acquire)).cloned().collect()
    }

    pub(crate) fn stop(&self) {
        self.sweeper_state.lock().is_stopped = true;
        self.sweeper_wakeup.notify_all();
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.sweeper_state.lock().is_stopped
    }

    /// Waits for a new purge rule, or for at most [`RECHECK_INTERVAL`] while older rules are unfinished. Returns `false` on shutdown.
    pub(crate) fn wait(&self) -> bool {
        let mut state = self.sweeper_state.lock();
        while !state.has_work && !state.is_stopped {
            if self.unswept_rules().is_empty() {
                self.sweeper_wakeup.wait(&mut state);
            } else if self.sweeper_wakeup.wait_for(&mut state, RECHECK_INTERVAL).timed_out() {
                break;
            }
        }
        state.has_work = false;
        !state.is_stopped
    }
}
