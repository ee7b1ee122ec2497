//! [`KeyIndex`], and its operations for stores and checkpoints.
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::fresh::MissingSince;
use super::merge::UnreadableRun;
use super::state::KeyIndexState;
use super::{name, plan};

/// Maximum size in bytes of one in-memory set of names (keys and tag entries).
const MAX_MEMTABLE_BYTES: usize = 6 << 20;

/// The lowest valid value of `KeyIndex::stored_count`, the counter of stored objects. The counter starts at a random value at or above this
/// minimum, so a lower saved value comes from an older release. That release's key index may be incomplete, and must be rebuilt.
const MIN_STORED_COUNT: u64 = 1 << 62;

/// A sorted index of the keys and tags of all objects, for listing and purging by prefix or tag.
#[derive(Debug)]
pub(crate) struct KeyIndex {
    pub(super) state: Mutex<KeyIndexState>,
    pub(super) state_changed: Condvar,
    pub(super) stored_at_start: u64,
    /// The number of entries at which the memtable is full, and is queued to be written to disk.
    max_fresh_names: usize,
    change_count: AtomicU64,
}

impl KeyIndex {
    /// Creates an empty key index. `stored_count` is the stored-object counter ([`Self::stored_count`]) at the last shutdown, or `None` after a
    /// crash.
    ///
    /// The on-disk key index counts as complete only if it was saved with the same counter value. After a crash the counter restarts at a
    /// random value, so that the values differ and the index is rebuilt.
    pub(crate) fn new(stored_count: Option<u64>) -> Self {
        let random = || MIN_STORED_COUNT + RandomState::new().hash_one(()) % MIN_STORED_COUNT;
        let stored_count = stored_count
            .filter(|stored_count| *stored_count >= MIN_STORED_COUNT)
            .unwrap_or_else(random);
        Self::with_max_memtable_names(plan::MAX_MEMTABLE_NAMES, stored_count)
    }

    /// Creates the key index of a cache that holds neither objects nor sorted runs. There is nothing to load or rebuild, so scans work at
    /// once.
    pub(crate) fn for_empty_cache() -> Self {
        let mut key_index = Self::new(None);
        let state = key_index.state.get_mut();
        state.is_loaded = true;
        state.is_manifest_dirty = true;
        key_index
    }

    pub(super) fn with_max_memtable_names(max_fresh_names: usize, stored_count: u64) -> Self {
        let state = Mutex::new(KeyIndexState::new(stored_count));
        Self {
            state,
            state_changed: Condvar::new(),
            stored_at_start: stored_count,
            max_fresh_names,
            change_count: AtomicU64::new(0),
        }
    }

    /// Adds a stored object's key and tags. Call it after the object is in the cache's hash index, and before observers are notified. Does
    /// no I/O.
    pub(crate) fn add<'t>(&self, key: &str, tags: impl Iterator<Item = &'t str>, hash: u64) {
        if name::is_internal(key) {
            return;
        }
        let mut state = self.state.lock();
        let since = MissingSince::Stored(state.stored_count);
        state.stored_count += 1;
        self.add_names(&mut state, key, tags, hash, since);
        self.record_change();
    }

    /// A counter that rises whenever the result of a scan changes, or scans become possible or impossible.
    pub(crate) fn change_count(&self) -> u64 {
        self.change_count.load(Ordering::Acquire)
    }

    pub(super) fn record_change(&self) {
        self.change_count.fetch_add(1, Ordering::Release);
    }

    pub(super) fn add_names<'t>(
        &self,
        state: &mut KeyIndexState,
        key: &str,
        tags: impl Iterator<Item = &'t str>,
        hash: u64,
        since: MissingSince,
    ) {
        if name::is_internal(key) {
            return;
        }
        let tags =
            tags.filter_map(|tag| name::encode_tag_entry(tag, hash)).map(Vec::into_boxed_slice);
        let (name_count, bytes) = state.memtable.add(tags.chain([key.as_bytes().into()]), since);
        if name_count >= self.max_fresh_names || bytes >= MAX_MEMTABLE_BYTES {
            state.rotate_memtable();
            self.state_changed.notify_all();
        }
    }

    /// A counter that increases with each stored object. It continues across clean restarts, and starts at a random value otherwise.
    pub(crate) fn stored_count(&self) -> u64 {
        self.state.lock().stored_count
    }

    /// Asks the worker thread to flush the in-memory entries to disk, unless a flush is already pending. Called by checkpoints.
    pub(crate) fn request_flush(&self) {
        self.update_and_notify(|state| {
            if !state.memtable.is_empty() && state.full_memtables.is_empty() {
                state.rotate_memtable();
            }
        });
    }

    /// Drops all entries without marking the key index as incomplete.
    #[cfg(test)]
    pub(crate) fn forget_all(&self) {
        loop {
            let mut state = self.state.lock();
            if state.full_memtables.is_empty() && state.merge_output.is_none() {
                state.runs.clear();
                state.memtable = super::fresh::Memtable::new(MissingSince::Beginning);
                return;
            }
        }
    }

    /// Marks the key index as permanently incomplete, so that all later scans are refused.
    #[cfg(test)]
    pub(crate) fn lose_for_good(&self) {
        self.update_and_notify(|state| {
            state.is_stopped = true;
            state.mark_incomplete(MissingSince::Beginning);
        });
    }

    /// Stops [`Self::run`] and any rebuild of the key index.
    pub(crate) fn stop(&self) {
        self.update_and_notify(|state| state.is_stopped = true);
    }

    /// Waits for work, for at most `timeout` if one is given. Returns `false` on shutdown.
    pub(super) fn wait_for_work(&self, timeout: Option<Duration>) -> bool {
        let mut state = self.state.lock();
        while !state.has_work && !state.is_stopped {
            match timeout {
                None => self.state_changed.wait(&mut state),
                Some(duration) if duration.is_zero() => break,
                Some(duration) => {
                    if self.state_changed.wait_for(&mut state, duration).timed_out() {
                        break;
                    }
                }
            }
        }
        state.has_work = false;
        !state.is_stopped
    }

    /// Changes the state and wakes all waiting threads.
    pub(super) fn update_and_notify<T>(&self, change: impl FnOnce(&mut KeyIndexState) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.record_change();
        self.state_changed.notify_all();
        result
    }

    /// Retires an unreadable sorted run and schedules a rebuild of the key index. Returns the read error.
    pub(super) fn retire_unreadable(&self, unreadable: UnreadableRun) -> io::Error {
        let UnreadableRun { run, error } = unreadable;
        self.update_and_notify(|state| {
            if state.retire(run.id) {
                tracing::warn!(%error, run = run.id, "a run of keys cannot be read; the keys are collected again");
                state.mark_incomplete(MissingSince::Beginning);
            }
        });
        error
    }
}
