//! The key index's shared state: its memtables, its sorted runs on disk, and whether entries are missing.
use std::collections::VecDeque;
use std::io;
use std::mem;
use std::sync::{Arc, Weak};

use super::blobs::BlobStore;
use super::fresh::{FreshNames, MissingSince};
use super::list::{ListedRun, MAX_RETIRED, RunList};
use super::run::{SortedRun, blob_of};

/// Maximum number of full memtables waiting to be written. Further memtables are dropped, and their entries are rebuilt later from the
/// object headers.
const MAX_FULL_SETS: usize = 2;
/// The number of run IDs to probe at startup for sorted runs that the manifest does not list. A run is written before it is added to the
/// manifest, so a crash can leave unlisted runs after the last listed ID. There can be one from a merge, and one per memtable flushed at
/// shutdown.
const MAX_UNLISTED_RUNS: u32 = 8;

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "four independent facts")]
pub(super) struct KeyIndexState {
    /// A counter that increases with each stored object. Its initial value is random.
    pub(super) stored: u64,
    pub(super) newest: Arc<FreshNames>,
    /// The full memtables that are waiting to be written to disk, oldest first.
    pub(super) full: VecDeque<Arc<FreshNames>>,
    pub(super) runs: Vec<Arc<SortedRun>>,
    pub(super) retired: Vec<RetiredRun>,
    /// The output of the merge in progress, if any. The manifest lists it as obsolete, so that it is deleted after a crash.
    pub(super) merging: Option<RetiredRun>,
    next_run: u32,
    /// The point from which stored objects may be missing from the key index, both on disk and in the memtables. `None` if the key index is
    /// complete.
    pub(super) missing: Option<MissingSince>,
    /// Number of times that index entries were lost. If this changes during a rebuild, the rebuild is incomplete.
    pub(super) losses: u64,
    /// Whether the on-disk manifest, which lists the sorted runs, is out of date and must be rewritten.
    pub(super) is_unlisted: bool,
    /// Whether the manifest, which lists the sorted runs, has been loaded from disk since startup.
    pub(super) is_loaded: bool,
    /// Whether the key index's worker thread has new work.
    pub(super) is_pending: bool,
    pub(super) is_stopped: bool,
}

/// An obsolete sorted run of the key index. Its blobs are deleted once its last reader has finished.
#[derive(Debug)]
pub(super) struct RetiredRun {
    pub(super) number: u32,
    pub(super) parts: u32,
    pub(super) readers: Weak<SortedRun>,
}

impl KeyIndexState {
    pub(super) fn new(stored: u64) -> Self {
        Self {
            stored,
            newest: FreshNames::new(MissingSince::Stored(stored)),
            full: VecDeque::new(),
            runs: Vec::new(),
            retired: Vec::new(),
            merging: None,
            next_run: 1,
            missing: None,
            losses: 0,
            is_unlisted: false,
            is_loaded: false,
            is_pending: false,
            is_stopped: false,
        }
    }

    /// Installs the sorted runs loaded at startup. `stored` is the startup value of a counter that increases with each stored object. If
    /// the runs were saved at a different value, they may lack keys, so the key index is marked as incomplete.
    pub(super) fn load(&mut self, loaded: LoadedRuns, stored: u64) {
        if loaded.since != MissingSince::Stored(stored) {
            // Assume that any object may be missing. The counter restarts at a random value after a crash, so the difference says nothing.
            self.mark_incomplete(MissingSince::Ever);
        }
        self.runs = loaded.runs;
        self.retired = loaded.retired;
        self.next_run = loaded.next_run;
        self.is_loaded = true;
        self.is_unlisted = true;
    }

    pub(super) fn take_run_number(&mut self) -> u32 {
        let number = self.next_run;
        self.next_run += 1;
        number
    }

    /// Queues the current memtable for writing, and starts an empty memtable. If the queue is full, drops the entries and schedules a
    /// rebuild instead, except at shutdown.
    pub(super) fn rotate_memtable(&mut self) {
        let next = FreshNames::new(MissingSince::Stored(self.stored));
        let full = mem::replace(&mut self.newest, next);
        if self.full.len() < MAX_FULL_SETS || self.is_stopped {
            self.full.push_back(full);
        } else {
            self.mark_incomplete(full.since());
        }
        self.is_pending = true;
    }

    /// Records that the objects from `since` on may be missing from the key index, which triggers a rebuild.
    pub(super) fn mark_incomplete(&mut self, since: MissingSince) {
        self.missing = Some(self.missing.map_or(since, |missing| missing.min(since)));
        self.losses += 1;
        self.is_unlisted = true;
        self.is_pending = true;
    }

    /// Marks the sorted run with ID `number` as obsolete, to be deleted later. Returns `false` if no active run has that ID.
    pub(super) fn retire(&mut self, number: u32) -> bool {
        let Some(at) = self.runs.iter().position(|run| run.number == number) else { return false };
        let run = self.runs.remove(at);
        self.retired.push(RetiredRun::new(&run));
        self.is_unlisted = true;
        true
    }

    /// Builds the manifest of the current sorted runs, from which the key index is loaded after a restart.
    pub(super) fn to_run_list(&self) -> RunList {
        let sets = self.full.iter().chain([&self.newest]).map(|set| set.since());
        let since = sets.chain(self.missing).min().unwrap_or(MissingSince::Ever);
        let listed = |run: &Arc<SortedRun>| ListedRun {
            number: run.number,
            parts: saturate_u32(run.parts.len()),
            size: run.size,
        };
        RunList {
            since,
            next_run: self.next_run,
            runs: self.runs.iter().map(listed).collect(),
            retired: self
                .merging
                .iter()
                .chain(&self.retired)
                .take(MAX_RETIRED)
                .map(|run| (run.number, run.parts))
                .collect(),
        }
    }
}

impl RetiredRun {
    pub(super) fn new(run: &Arc<SortedRun>) -> Self {
        Self {
            number: run.number,
            parts: saturate_u32(run.parts.len()),
            readers: Arc::downgrade(run),
        }
    }

    /// Creates an entry for deleting a merge's output run if a crash interrupts the merge. The output's size is not known yet, so the entry
    /// holds an upper bound on its number of parts.
    pub(super) fn for_merge_output(number: u32, inputs: &[Arc<SortedRun>]) -> Self {
        let parts: usize = inputs.iter().map(|run| run.parts.len()).sum();
        // Allow twice as many parts as the inputs have, because the output's blocks may be only half as full.
        Self::without_readers(number, saturate_u32(2 * parts + 1))
    }

    fn without_readers(number: u32, parts: u32) -> Self {
        Self { number, parts, readers: Weak::new() }
    }

    /// Deletes the run's blobs, ignoring blobs that are already gone.
    pub(super) fn remove(&self, blobs: &dyn BlobStore) -> io::Result<()> {
        (0..self.parts as usize)
            .try_for_each(|part| blobs.remove(blob_of(self.number, part)).map(|_| ()))
    }
}

/// The sorted runs found on disk at startup.
#[derive(Debug)]
pub(super) struct LoadedRuns {
    since: MissingSince,
    next_run: u32,
    runs: Vec<Arc<SortedRun>>,
    retired: Vec<RetiredRun>,
}

impl LoadedRuns {
    /// Loads the manifest and opens each sorted run that it lists. A run is stored in parts, and only the first block of each part is read.
    /// If a run is damaged, it is marked for deletion, and the whole key index must be rebuilt.
    pub(super) fn read(blobs: &dyn BlobStore) -> Self {
        let list = RunList::read(blobs).unwrap_or_else(|error| {
            tracing::warn!(%error, "the list of key runs is damaged; the keys are collected again");
            None
        });
        let list = list.unwrap_or(RunList {
            since: MissingSince::Ever,
            next_run: 1,
            runs: Vec::new(),
            retired: Vec::new(),
        });
        let retired =
            list.retired.iter().map(|(run, parts)| RetiredRun::without_readers(*run, *parts));
        let mut loaded = Self {
            since: list.since,
            next_run: list.next_run.saturating_add(MAX_UNLISTED_RUNS),
            runs: Vec::new(),
            retired: retired.collect(),
        };
        for run in list.runs {
            match SortedRun::open(blobs, run.number, run.parts, run.size) {
                Ok(found) => loaded.runs.push(Arc::new(found)),
                Err(error) => {
                    tracing::warn!(%error, run = run.number, "a run of keys is damaged; the keys are collected again");
                    loaded.since = MissingSince::Ever;
                    loaded.retired.push(RetiredRun::without_readers(run.number, run.parts));
                }
            }
        }
        // A crash may have left parts of runs that were never listed.
        for number in list.next_run..loaded.next_run {
            let exists =
                |part: &u32| blobs.read(blob_of(number, *part as usize), 0, &mut [0]).is_ok();
            let parts = saturate_u32((0..u32::MAX).take_while(exists).count());
            if parts > 0 {
                loaded.retired.push(RetiredRun::without_readers(number, parts));
            }
        }
        loaded
    }
}

fn saturate_u32(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}
