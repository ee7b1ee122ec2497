//! The rules in force, the generation of new objects, and the uploads that are older than a purge.
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, RwLock};
use tokio::sync::futures::Notified;
use tokio::sync::watch;

use crate::format::location::Location;
use crate::format::rule::PurgeRule;
use crate::state::description::Description;
use crate::state::overdue::{OverduePurges, PurgeTarget};

/// Limit on the purge rules in force at a time.
pub(crate) const MAX_RULES: usize = 1024;

/// How often the purge sweep checks whether the uploads that predate a purge have finished.
const RECHECK: Duration = Duration::from_secs(1);

/// The active purge rules, and the current generation: a counter that each purge increments and each new object records.
#[derive(Debug)]
pub(crate) struct PurgeRules {
    generation: AtomicU64,
    /// An object last checked at this purge generation can skip the rule check. Set to [`u64::MAX`] while failed purges await a retry,
    /// which forces the check. Written only while `overdue` is locked.
    to_judge: AtomicU64,
    changes: AtomicU64,
    overdue: RwLock<OverduePurges>,
    live: RwLock<Vec<Arc<LiveRule>>>,
    /// Bytes that the rules may take in a checkpoint.
    max_bytes: usize,
    uploads: Mutex<Uploads>,
    wake: Mutex<Wake>,
    changed: Condvar,
    /// Notified when rules were dropped.
    room: tokio::sync::Notify,
}

/// Uploads under way.
#[derive(Debug, Default)]
struct Uploads {
    by_generation: BTreeMap<u64, usize>,
    by_key: HashMap<u64, KeyUploads>,
}

/// Uploads of one key.
#[derive(Debug, Default)]
struct KeyUploads {
    under_way: usize,
    /// Number of purges of the key during these uploads.
    purges: u64,
}

#[derive(Debug, Default)]
struct Wake {
    stop: bool,
    pending: bool,
}

/// A purge rule in force.
#[derive(Debug)]
pub(crate) struct LiveRule {
    pub(crate) rule: PurgeRule,
    pub(crate) tally: Arc<PurgeTally>,
    /// Whether all objects that match the rule are removed, and no running upload can add another. Set only by [`PurgeRules::proved`].
    swept: AtomicBool,
}

/// The count of the objects that the sweep has removed for a purge rule.
#[derive(Debug, Default)]
pub(crate) struct PurgeTally {
    pub(crate) objects: AtomicU64,
    /// Turns true once all objects from before the purge are counted.
    pub(crate) counted: watch::Sender<bool>,
    /// Whether the rule repeats a purge that has failed. Observers are not notified of it, because its caller got an error.
    pub(crate) is_repeat: bool,
}

impl LiveRule {
    fn new(rule: PurgeRule, tally: Arc<PurgeTally>) -> Arc<Self> {
        Arc::new(Self { rule, tally, swept: AtomicBool::new(false) })
    }
}

/// Records which purges had happened when an upload began, so that later purges also apply to the upload. Held until the upload is
/// committed or aborted.
#[derive(Debug)]
pub(crate) struct UploadTicket {
    rules: Arc<PurgeRules>,
    pub(crate) generation: u64,
    /// Whether the upload changes a stored object's tags. If so, any purge rule added meanwhile rejects the upload, because that rule might
    /// match only the old tags.
    pub(crate) retags: bool,
    hash: u64,
    /// The count of the key's purges when the upload began.
    purges: u64,
}

impl UploadTicket {
    /// Whether any prefix or tag purge was applied since the upload began, or a failed purge is waiting to be retried.
    pub(crate) fn has_met_a_rule(&self) -> bool {
        self.rules.generation() != self.generation || self.rules.has_overdue()
    }

    /// Whether the key was purged since the upload began.
    pub(crate) fn is_purged(&self) -> bool {
        let uploads = self.rules.uploads.lock();
        uploads.by_key.get(&self.hash).is_some_and(|key| key.purges != self.purges)
    }
}

impl Drop for UploadTicket {
    fn drop(&mut self) {
        let mut uploads = self.rules.uploads.lock();
        if let Some(count) = uploads.by_generation.get_mut(&self.generation) {
            *count -= 1;
            if *count == 0 {
                uploads.by_generation.remove(&self.generation);
            }
        }
        if let Some(key) = uploads.by_key.get_mut(&self.hash) {
            key.under_way -= 1;
            if key.under_way == 0 {
                uploads.by_key.remove(&self.hash);
            }
        }
    }
}

impl PurgeRules {
    /// Creates the rule set from the purge counter (`generation`) and the rules recovered at startup.
    pub(crate) fn new(generation: u64, mut rules: Vec<PurgeRule>, max_bytes: usize) -> Arc<Self> {
        rules.sort_by_key(|rule| rule.generation);
        let pending = !rules.is_empty();
        Arc::new(Self {
            generation: AtomicU64::new(generation),
            to_judge: AtomicU64::new(generation),
            changes: AtomicU64::new(0),
            overdue: RwLock::default(),
            live: RwLock::new(
                rules.into_iter().map(|rule| LiveRule::new(rule, Arc::default())).collect(),
            ),
            max_bytes,
            uploads: Mutex::default(),
            wake: Mutex::new(Wake { stop: false, pending }),
            changed: Condvar::new(),
            room: tokio::sync::Notify::new(),
        })
    }

    /// A counter that rises whenever the set of objects that purges hide changes.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Registers an upload that begins now.
    pub(crate) fn begin(self: &Arc<Self>, hash: u64) -> UploadTicket {
        let mut uploads = self.uploads.lock();
        let generation = self.generation();
        *uploads.by_generation.entry(generation).or_default() += 1;
        let key = uploads.by_key.entry(hash).or_default();
        key.under_way += 1;
        UploadTicket { rules: self.clone(), generation, retags: false, hash, purges: key.purges }
    }

    /// Makes the current uploads of a key fail at their commit.
    pub(crate) fn purge_uploads(&self, hash: u64) {
        if let Some(key) = self.uploads.lock().by_key.get_mut(&hash) {
            key.purges += 1;
        }
    }

    /// The purge generation at which the oldest running upload began, or `u64::MAX` if there is no upload.
    fn oldest_upload(&self) -> u64 {
        self.uploads.lock().by_generation.keys().next().copied().unwrap_or(u64::MAX)
    }

    /// Whether an upload of a key is under way.
    pub(crate) fn has_upload(&self, hash: u64) -> bool {
        self.uploads.lock().by_key.contains_key(&hash)
    }

    /// Whether the object was purged, even if the purge is not durable yet. Every reader must call either this or
    /// [`Self::is_removal_overdue`] before its index lookup, because a pending removal is forgotten once the object leaves the index.
    #[inline]
    pub(crate) fn is_purged(&self, description: &Description) -> bool {
        description.judged() < self.to_judge.load(Ordering::Acquire) && self.judge(description)
    }

    fn judge(&self, description: &Description) -> bool {
        if self.has_overdue() {
            let overdue = self.overdue.read();
            let meta = &description.meta;
            if overdue.covers_key(description.hash, Some(description.location()))
                || overdue.covers_name(&meta.key, &meta.tags)
            {
                return true;
            }
        }
        let now = self.generation();
        let purged = self.covering(description).is_some();
        if !purged {
            description.set_judged(now);
        }
        purged
    }

    pub(crate) fn has_overdue(&self) -> bool {
        self.to_judge.load(Ordering::Acquire) == u64::MAX
    }

    /// Whether an unconditional removal of this key hash is waiting to be retried.
    #[inline]
    pub(crate) fn is_removal_overdue(&self, hash: u64) -> bool {
        self.has_overdue() && self.overdue.read().covers_anywhere(hash)
    }

    /// Whether a removal that is waiting to be retried applies to the object with key hash `hash` at location `at`.
    pub(crate) fn is_removal_overdue_at(&self, hash: u64, at: Location) -> bool {
        self.has_overdue() && self.overdue.read().covers_key(hash, Some(at))
    }

    /// Whether a removal or purge that is waiting to be retried would match a new object with this key and these tags.
    pub(crate) fn is_overdue_for(&self, hash: u64, key: &str, tags: &[String]) -> bool {
        self.has_overdue() && {
            let overdue = self.overdue.read();
            overdue.covers_key(hash, None) || overdue.covers_name(key, tags)
        }
    }

    pub(crate) fn count_overdue(&self) -> usize {
        self.overdue.read().len()
    }

    /// Hides the objects of a failed purge until the purge is retried. `is_present` is true if the target key has an object or a running
    /// upload.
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
        let to_judge = if overdue.len() > 0 { u64::MAX } else { self.generation() };
        self.to_judge.store(to_judge, Ordering::Release);
        self.changes.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn covering(&self, description: &Description) -> Option<Arc<LiveRule>> {
        let covers = |live: &&Arc<LiveRule>| {
            live.rule.covers(
                description.generation,
                &description.meta.key,
                description.meta.tags.iter(),
            )
        };
        let live = self.live.read();
        // The rules are in the order of their generations.
        let judged = live.partition_point(|live| live.rule.generation <= description.judged());
        live[judged..].iter().find(covers).cloned()
    }

    /// Whether `rule` fits within the limits on rule count and size. `pending` holds the encoded sizes of accepted rules that are not
    /// applied yet.
    pub(crate) fn fits(&self, rule: &PurgeRule, pending: &[usize]) -> bool {
        let live = self.live.read();
        let used: usize =
            live.iter().map(|live| live.rule.encoded_len()).chain(pending.iter().copied()).sum();
        live.len() + pending.len() < MAX_RULES && used + rule.encoded_len() <= self.max_bytes
    }

    /// Applies a durable rule.
    pub(crate) fn apply(&self, rule: PurgeRule, tally: Arc<PurgeTally>) {
        let generation = rule.generation;
        self.live.write().push(LiveRule::new(rule, tally));
        // Published after the rule, so that a reader that sees the generation also sees the rule.
        self.change_overdue(|_| self.generation.store(generation, Ordering::Release));
        self.wake.lock().pending = true;
        self.changed.notify_all();
    }

    /// The current generation and the rules in force, for a checkpoint.
    pub(crate) fn snapshot(&self) -> (u64, Vec<PurgeRule>) {
        let live = self.live.read();
        (self.generation(), live.iter().map(|live| live.rule.clone()).collect())
    }

    /// Returns the generations (IDs) of the rules whose objects are all removed. These rules can be dropped once a checkpoint started after
    /// this call is durable.
    pub(crate) fn swept(&self) -> Vec<u64> {
        let live = self.live.read();
        live.iter()
            .filter(|live| live.swept.load(Ordering::Acquire))
            .map(|live| live.rule.generation)
            .collect()
    }

    /// Completes when rules were dropped, so that there may be room for another one.
    pub(crate) fn room(&self) -> Notified<'_> {
        self.room.notified()
    }

    pub(crate) fn forget(&self, generations: &[u64]) {
        if !generations.is_empty() {
            self.live
                .write()
                .retain(|live| generations.binary_search(&live.rule.generation).is_err());
            self.room.notify_waiters();
        }
    }

    /// Whether the rule table is more than a quarter full, so that a full scan and a checkpoint should retire rules now.
    pub(crate) fn is_crowded(&self) -> bool {
        let live = self.live.read();
        let bytes: usize = live.iter().map(|live| live.rule.encoded_len()).sum();
        live.len() > MAX_RULES / 4 || bytes > self.max_bytes / 4
    }

    /// Returns the rules that no running upload predates. A full scan started now finds every object that these rules can ever match.
    pub(crate) fn provable(&self) -> Vec<Arc<LiveRule>> {
        // Rules first. An upload that begins after a rule was read is not older than that rule.
        let mut rules = self.unswept();
        let oldest = self.oldest_upload();
        rules.retain(|live| live.rule.generation <= oldest);
        rules
    }

    /// Marks `rules` as finished. They must come from [`Self::provable`], followed by a full scan that removed all of their objects.
    pub(crate) fn proved(rules: &[Arc<LiveRule>]) {
        for live in rules {
            live.swept.store(true, Ordering::Release);
        }
    }

    pub(crate) fn unswept(&self) -> Vec<Arc<LiveRule>> {
        let live = self.live.read();
        live.iter().filter(|live| !live.swept.load(Ordering::Acquire)).cloned().collect()
    }

    pub(crate) fn stop(&self) {
        self.wake.lock().stop = true;
        self.changed.notify_all();
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.wake.lock().stop
    }

    /// Waits for a new purge rule, or for at most [`RECHECK`] while older rules are unfinished. Returns `false` on shutdown.
    pub(crate) fn wait(&self) -> bool {
        let mut wake = self.wake.lock();
        while !wake.pending && !wake.stop {
            if self.unswept().is_empty() {
                self.changed.wait(&mut wake);
            } else if self.changed.wait_for(&mut wake, RECHECK).timed_out() {
                break;
            }
        }
        wake.pending = false;
        !wake.stop
    }
}
