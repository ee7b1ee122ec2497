//! Parts whose object is gone, until they are removed.
use std::cmp::Reverse;
use std::collections::{HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Condvar, Mutex};

use crate::format::location::Location;
use crate::meta::Version;

/// Parts without an object, or a way to find them.
#[derive(Debug)]
pub(crate) enum Orphan {
    /// All parts of a body.
    Body { body: u64, parts: u64 },
    /// A record that has left the index, and whose segment is pinned so that it can still be read.
    Record { leader: u32, version: Version },
    /// After a crash: the search for parts without a record.
    Search(OrphanSearch),
}

/// The search for parts that a crash has left without a record. It works on the index entries found at the start.
#[derive(Debug, Default)]
pub(crate) struct OrphanSearch {
    /// Records of large objects that were not read yet.
    pub(crate) records: Vec<(u64, Location)>,
    pub(crate) parts: Vec<(u64, Location)>,
    /// Hashes of the parts that the records read so far name.
    pub(crate) claimed: HashSet<u64>,
}

/// The queue of orphans. It has at most one entry for each removed object.
#[derive(Debug, Default)]
pub(crate) struct OrphanQueue {
    state: Mutex<State>,
    changed: Condvar,
    /// Whether the search after a crash has not ended yet.
    searching: AtomicBool,
    /// Number of bodies whose parts may be in the index while their record may not.
    claims: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<Orphan>,
    stop: bool,
}

/// A thread that removes many objects waits while the queue is longer than this.
const CROWDED: usize = 10_000;

impl OrphanQueue {
    pub(crate) fn push(&self, orphan: Orphan) {
        self.state.lock().waiting.push_back(orphan);
        self.changed.notify_all();
    }

    /// Begins the search after a crash.
    pub(crate) fn search(&self, mut search: OrphanSearch) {
        // Sorted backwards, because the last ones are taken first. They are then read in the order of the file, so that
        // the disk reads ahead.
        search.records.sort_unstable_by_key(|(_, location)| Reverse(location.unit()));
        self.searching.store(true, Ordering::Release);
        self.push(Orphan::Search(search));
    }

    /// Counts the bodies whose record is not committed yet: `true` adds one, `false` removes it when the record is committed or given
    /// up.
    pub(crate) fn claimed(&self, begins: bool) {
        if begins {
            self.claims.fetch_add(1, Ordering::AcqRel);
        } else {
            self.claims.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Whether the next start has to search for parts without a record, even if the cache is closed.
    pub(crate) fn may_be_left(&self) -> bool {
        // The order matters: a claim that is given up adds an orphan before it is subtracted.
        self.claims.load(Ordering::Acquire) > 0
            || self.searching.load(Ordering::Acquire)
            || self.has_waiting()
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.state.lock().waiting.is_empty()
    }

    /// Ends the search after a crash, or leaves it to the next start.
    pub(crate) fn end_search(&self, is_done: bool) {
        self.searching.store(!is_done, Ordering::Release);
    }

    /// Takes all queued orphans.
    pub(crate) fn take_all(&self) -> VecDeque<Orphan> {
        std::mem::take(&mut self.state.lock().waiting)
    }

    pub(crate) fn stop(&self) {
        self.state.lock().stop = true;
        self.changed.notify_all();
    }

    /// Waits while the queue is too long.
    pub(crate) fn wait_while_crowded(&self) {
        let mut state = self.state.lock();
        while state.waiting.len() > CROWDED && !state.stop {
            self.changed.wait(&mut state);
        }
    }

    /// The next orphan to remove; waits for one. `None`: it is time to stop.
    pub(crate) fn next(&self) -> Option<Orphan> {
        let mut state = self.state.lock();
        loop {
            if state.stop {
                return None;
            }
            if let Some(orphan) = state.waiting.pop_front() {
                if state.waiting.len() == CROWDED {
                    self.changed.notify_all();
                }
                return Some(orphan);
            }
            self.changed.wait(&mut state);
        }
    }
}
