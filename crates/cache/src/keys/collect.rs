//! Rebuilds missing key index entries. Needed after a crash, after corruption, or if the cache has no stored key index.
use parking_lot::MutexGuard;

use super::fresh::MissingSince;
use super::index::KeyIndex;
use super::state::KeyIndexState;

impl KeyIndex {
    /// Blocks the rebuild thread until the key index is missing entries, and then starts a rebuild. Returns `None` on shutdown.
    pub(crate) fn next_rebuild_pass(&self) -> Option<RebuildPass<'_>> {
        let mut state = self.state.lock();
        loop {
            if state.is_stopped {
                return None;
            }
            if let Some(since) = state.missing_since.filter(|_| state.is_loaded) {
                return Some(RebuildPass::new(self, since, state.losses));
            }
            self.state_changed.wait(&mut state);
        }
    }
}

/// One rebuild pass, which adds missing keys and tags to the key index. To bound memory use, the pass pauses while a full memtable is
/// waiting to be written to disk.
#[derive(Debug)]
pub(crate) struct RebuildPass<'a> {
    key_index: &'a KeyIndex,
    since: MissingSince,
    losses_at_start: u64,
}

impl<'a> RebuildPass<'a> {
    fn new(key_index: &'a KeyIndex, since: MissingSince, losses_at_start: u64) -> Self {
        Self { key_index, since, losses_at_start }
    }

    /// The sequence number of the first object that may be missing from the key index.
    #[cfg(test)]
    pub(crate) fn since(&self) -> MissingSince {
        self.since
    }

    /// Adds an object's key and tags to the key index. Returns `false` on shutdown.
    #[must_use]
    pub(crate) fn add<'t>(
        &self,
        key: &str,
        tags: impl Iterator<Item = &'t str>,
        hash: u64,
    ) -> bool {
        let mut state = self.wait_for_flush();
        if !state.is_stopped {
            self.key_index.add_names(&mut state, key, tags, hash, self.since);
        }
        !state.is_stopped
    }

    /// Marks the key index as complete, which enables scans. Returns `false` on shutdown, or if more entries were lost during this pass, so
    /// that another pass is needed.
    pub(crate) fn finish(self) -> bool {
        let mut state = self.wait_for_flush();
        if state.losses != self.losses_at_start || state.is_stopped {
            return false;
        }
        state.missing_since = None;
        state.is_manifest_dirty = true;
        state.has_work = true;
        // Queue the memtable for writing. The on-disk manifest marks the index as incomplete until these entries are written.
        if !state.memtable.is_empty() {
            state.rotate_memtable();
        }
        drop(state);
        self.key_index.record_change();
        self.key_index.state_changed.notify_all();
        true
    }

    fn wait_for_flush(&self) -> MutexGuard<'_, KeyIndexState> {
        let mut state = self.key_index.state.lock();
        while !state.full_memtables.is_empty() && !state.is_stopped {
            self.key_index.state_changed.wait(&mut state);
        }
        state
    }
}
