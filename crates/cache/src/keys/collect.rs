//! Adds the names of objects that were stored earlier. Needed after a crash, after damage, or in a cache without runs.
use parking_lot::MutexGuard;

use super::fresh::MissingSince;
use super::index::KeyIndex;
use super::state::KeyIndexState;

impl KeyIndex {
    /// Waits until names are missing. For the thread that collects them. `None`: it is time to stop.
    pub(crate) fn wait_until_missing(&self) -> Option<NameCollection<'_>> {
        let mut state = self.state.lock();
        loop {
            if state.is_stopped {
                return None;
            }
            if let Some(since) = state.missing.filter(|_| state.is_loaded) {
                return Some(NameCollection::new(self, since, state.losses));
            }
            self.changed.wait(&mut state);
        }
    }
}

/// One pass that adds missing names to the key index. It waits for the thread that writes runs, so that memory stays bounded.
#[derive(Debug)]
pub(crate) struct NameCollection<'a> {
    keys: &'a KeyIndex,
    since: MissingSince,
    losses: u64,
}

impl<'a> NameCollection<'a> {
    fn new(keys: &'a KeyIndex, since: MissingSince, losses: u64) -> Self {
        Self { keys, since, losses }
    }

    /// The first object whose names are missing.
    #[cfg(test)]
    pub(crate) fn since(&self) -> MissingSince {
        self.since
    }

    /// Adds an object's names; `false`: it is time to stop.
    #[must_use]
    pub(crate) fn add<'t>(
        &self,
        key: &str,
        tags: impl Iterator<Item = &'t str>,
        hash: u64,
    ) -> bool {
        let mut state = self.wait_for_room();
        if !state.is_stopped {
            self.keys.add_names(&mut state, key, tags, hash, self.since);
        }
        !state.is_stopped
    }

    /// Ends a collection of all missing names, and allows scans. `false`: names were lost meanwhile, so another
    /// collection is needed.
    pub(crate) fn finish(self) -> bool {
        let mut state = self.wait_for_room();
        if state.losses != self.losses || state.is_stopped {
            return false;
        }
        state.missing = None;
        state.is_unlisted = true;
        state.is_pending = true;
        // The stored list reports these names as missing until they are written.
        if !state.newest.is_empty() {
            state.set_newest_aside();
        }
        drop(state);
        self.keys.count_change();
        self.keys.changed.notify_all();
        true
    }

    fn wait_for_room(&self) -> MutexGuard<'_, KeyIndexState> {
        let mut state = self.keys.state.lock();
        while !state.full.is_empty() && !state.is_stopped {
            self.keys.changed.wait(&mut state);
        }
        state
    }
}
