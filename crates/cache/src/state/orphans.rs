//! The cleanup queue for orphans: stored parts of a large body whose object no longer exists.
use std::cmp::Reverse;
use std::collections::{HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Condvar, Mutex};

use crate::format::location::Location;
use crate::meta::Version;

/// A cleanup task for body parts that no longer belong to any object.
#[derive(Debug)]
pub(crate) enum Orphan {
    /// All parts of a body.
    Body { body: u64, parts: u64 },
    /// The parts of a removed object, as listed in the object's metadata record on disk. The segment that holds the record is pinned, so
    /// that the record can still be read.
    Record { leader: u32, version: Version },
    /// The search for body parts that a crash left without an object.
    Search(OrphanSearch),
}

/// The search for body parts that a crash left without an object. It examines the index entries recovered at startup.
#[derive(Debug, Default)]
pub(crate) struct OrphanSearch {
    /// The key hash and location of each multi-part object whose header the search has yet to read.
    pub(crate) records: Vec<(u64, Location)>,
    pub(crate) parts: Vec<(u64, Location)>,
    /// Hashes of the parts known to belong to an object, according to the records read so far.
    pub(crate) owned_parts: HashSet<u64>,
}

/// The queue of body parts to delete because their object is gone. Holds at most one entry per removed object.
#[derive(Debug, Default)]
pub(crate) struct OrphanQueue {
    state: Mutex<OrphanQueueState>,
    state_changed: Condvar,
    /// Whether the post-crash search for orphaned body parts is unfinished.
    is_searching: AtomicBool,
    /// Number of uploads that may have parts in the index while the object itself is uncommitted.
    indexed_upload_count: AtomicU64,
}

#[derive(Debug, Default)]
struct OrphanQueueState {
    queue: VecDeque<Orphan>,
    is_stopped: bool,
}

/// The cleanup queue length above which bulk removals pause, so that the cleanup can catch up.
const MAX_BACKLOG: usize = 10_000;

impl OrphanQueue {
    pub(crate) fn push(&self, orphan: Orphan) {
        self.state.lock().queue.push_back(orphan);
        self.state_changed.notify_all();
    }

    /// Starts the post-crash search for orphaned body parts.
    pub(crate) fn start_search(&self, mut search: OrphanSearch) {
        // Sort by descending file position, because the search takes records from the end. It then reads them in file order, which benefits
        // from read-ahead.
        search.records.sort_unstable_by_key(|(_, location)| Reverse(location.offset_units()));
        self.is_searching.store(true, Ordering::Release);
        self.push(Orphan::Search(search));
    }

    /// Counts the running uploads whose body parts may already be in the index. Call it with `true` to add an upload, and with `false` once
    /// that upload is committed or aborted.
    pub(crate) fn count_indexed_upload(&self, is_added: bool) {
        if is_added {
            self.indexed_upload_count.fetch_add(1, Ordering::AcqRel);
        } else {
            self.indexed_upload_count.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Whether orphaned body parts may remain, so that the next startup must search for them even after a clean shutdown.
    pub(crate) fn may_have_orphans(&self) -> bool {
        // Check `indexed_upload_count` before the queue. An aborted upload queues its orphan before it decrements `indexed_upload_count`,
        // so this order cannot miss it.
        self.indexed_upload_count.load(Ordering::Acquire) > 0
            || self.is_searching.load(Ordering::Acquire)
            || self.has_waiting()
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.state.lock().queue.is_empty()
    }

    /// Ends the post-crash search for orphaned parts. If `is_done` is false, the next startup repeats the search.
    pub(crate) fn end_search(&self, is_done: bool) {
        self.is_searching.store(!is_done, Ordering::Release);
    }

    /// Takes all queued orphans.
    pub(crate) fn take_all(&self) -> VecDeque<Orphan> {
        std::mem::take(&mut self.state.lock().queue)
    }

    pub(crate) fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.state_changed.notify_all();
    }

    /// Blocks while more than `MAX_BACKLOG` cleanup tasks are queued, so that the cleanup can catch up. Returns early on shutdown.
    pub(crate) fn wait_while_backlogged(&self) {
        let mut state = self.state.lock();
        while state.queue.len() > MAX_BACKLOG && !state.is_stopped {
            self.state_changed.wait(&mut state);
        }
    }

    /// Waits for the next cleanup task and returns it. Returns `None` on shutdown.
    pub(crate) fn next(&self) -> Option<Orphan> {
        let mut state = self.state.lock();
        loop {
            if state.is_stopped {
                return None;
            }
            if let Some(orphan) = state.queue.pop_front() {
                if state.queue.len() == MAX_BACKLOG {
                    self.state_changed.notify_all();
                }
                return Some(orphan);
            }
            self.state_changed.wait(&mut state);
        }
    }
}
