//! The key index's shared state: its memtables, its sorted runs on disk, and whether entries are missing.
use std::collections::VecDeque;
use std::io;
use std::mem;
use std::sync::{Arc, Weak};

use super::blobs::BlobStore;
use super::fresh::{Memtable, MissingSince};
use super::list::{MAX_RETIRED, RunManifest, RunManifestEntry};
use super::run::{SortedRun, blob_of};

/// Maximum number of full memtables waiting to be written. Further memtables are dropped, and their entries are rebuilt later from the
/// object headers.
const MAX_FULL_MEMTABLES: usize = 2;
/// How many run IDs after the last listed one are checked at startup for leftover sorted runs. A crash can leave such runs, because a run
/// is written before the manifest lists it. There can be one from a merge, and one per memtable flushed at shutdown.
const MAX_UNLISTED_RUNS: u32 = 8;

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "four independent facts")]
pub(super) struct KeyIndexState {
    /// A counter that increases with each stored object. Its initial value is random.
    pub(super) stored_count: u64,
    pub(super) memtable: Arc<Memtable>,
    /// The full memtables that are waiting to be written to disk, oldest first.
    pub(super) full_memtables: VecDeque<Arc<Memtable>>,
    pub(super) runs: Vec<Arc<SortedRun>>,
    pub(super) retired_runs: Vec<RetiredRun>,
    /// The output of the merge in progress, if any. The manifest lists it as obsolete, so that it is deleted after a crash.
    pub(super) merge_output: Option<RetiredRun>,
    next_run_id: u32,
    /// The first stored object whose key may be missing from the key index. `None` if the key index is complete.
    pub(super) missing_since: Option<MissingSince>,
    /// Number of times that index entries were lost. If this changes during a rebuild, the rebuild is incomplete.
    pub(super) losses: u64,
    /// Whether the on-disk manifest, which lists the sorted runs, is out of date and must be rewritten.
    pub(super) is_manifest_dirty: bool,
    /// Whether the manifest, which lists the sorted runs, has been loaded from disk since startup. An empty cache has none to load.
    pub(super) is_loaded: bool,
    /// Whether the key index's worker thread has new work.
    pub(super) has_work: bool,
    pub(super) is_stopped: bool,
}

/// An obsolete sorted run of the key index. Its blobs are deleted once its last reader has finished.
#[derive(Debug)]
pub(super) struct RetiredRun {
    pub(super) id: u32,
    pub(super) part_count: u32,
    pub(super) readers: Weak<SortedRun>,
}

impl KeyIndexState {
    pub(super) fn new(stored_count: u64) -> Self {
        Self {
            stored_count,
            memtable: Memtable::new(MissingSince::Stored(stored_count)),
            full_memtables: VecDeque::new(),
            runs: Vec::new(),
            retired_runs: Vec::new(),
            merge_output: None,
            next_run_id: 1,
            missing_since: None,
            losses: 0,
            is_manifest_dirty: false,
            is_loaded: false,
            has_work: false,
            is_stopped: false,
        }
    }

    /// Installs the sorted runs loaded at startup. `stored_count` is the startup value of a counter that increases with each stored object.
    /// If the runs were saved at a different value, they may lack keys, so the key index is marked as incomplete.
    pub(super) fn load(&mut self, loaded: LoadedRuns, stored_count: u64) {
        if loaded.missing_since != MissingSince::Stored(stored_count) {
            // Assume that any object may be missing. The counter restarts at a random value after a crash, so the difference says nothing.
            self.mark_incomplete(MissingSince::Beginning);
        }
        self.runs = loaded.runs;
        self.retired_runs = loaded.retired_runs;
        self.next_run_id = loaded.next_run_id;
        self.is_loaded = true;
        self.is_manifest_dirty = true;
    }

    pub(super) fn allocate_run_id(&mut self) -> u32 {
        let id = self.next_run_id;
        self.next_run_id += 1;
        id
    }

    /// Queues the current memtable for writing, and starts an empty memtable. If the queue is full, drops the entries and schedules a
    /// rebuild instead, except at shutdown.
    pub(super) fn rotate_memtable(&mut self) {
        let new_memtable = Memtable::new(MissingSince::Stored(self.stored_count));
        let full_memtable = mem::replace(&mut self.memtable, new_memtable);
        if self.full_memtables.len() < MAX_FULL_MEMTABLES || self.is_stopped {
            self.full_memtables.push_back(full_memtable);
        } else {
            self.mark_incomplete(full_memtable.since());
        }
        self.has_work = true;
    }

    /// Records that the objects from `since` on may be missing from the key index, which triggers a rebuild.
    pub(super) fn mark_incomplete(&mut self, since: MissingSince) {
        self.missing_since = Some(self.missing_since.map_or(since, |missing| missing.min(since)));
        self.losses += 1;
        self.is_manifest_dirty = true;
        self.has_work = true;
    }

    /// Marks the sorted run with this `id` as obsolete, to be deleted later. Returns `false` if no active run has that ID.
    pub(super) fn retire(&mut self, id: u32) -> bool {
        let Some(index) = self.runs.iter().position(|run| run.id == id) else { return false };
        let run = self.runs.remove(index);
        self.retired_runs.push(RetiredRun::new(&run));
        self.is_manifest_dirty = true;
        true
    }

    /// Builds the manifest of the current sorted runs, from which the key index is loaded after a restart.
    pub(super) fn to_manifest(&self) -> RunManifest {
        let memtable_starts =
            self.full_memtables.iter().chain([&self.memtable]).map(|memtable| memtable.since());
        let missing_since =
            memtable_starts.chain(self.missing_since).min().unwrap_or(MissingSince::Beginning);
        let to_entry = |run: &Arc<SortedRun>| RunManifestEntry {
            id: run.id,
            part_count: saturate_u32(run.parts.len()),
            size: run.size,
        };
        RunManifest {
            missing_since,
            next_run_id: self.next_run_id,
            runs: self.runs.iter().map(to_entry).collect(),
            retired_runs: self
                .merge_output
                .iter()
                .chain(&self.retired_runs)
                .take(MAX_RETIRED)
                .map(|run| (run.id, run.part_count))
                .collect(),
        }
    }
}

impl RetiredRun {
    pub(super) fn new(run: &Arc<SortedRun>) -> Self {
        Self { id: run.id, part_count: saturate_u32(run.parts.len()), readers: Arc::downgrade(run) }
    }

    /// Creates an entry for deleting a merge's output run if a crash interrupts the merge. The output's size is not known yet, so the entry
    /// holds an upper bound on its number of parts.
    pub(super) fn for_merge_output(id: u32, inputs: &[Arc<SortedRun>]) -> Self {
        let input_parts: usize = inputs.iter().map(|run| run.parts.len()).sum();
        // Allow twice as many parts as the inputs have, because the output's blocks may be only half as full.
        Self::without_readers(id, saturate_u32(2 * input_parts + 1))
    }

    fn without_readers(id: u32, part_count: u32) -> Self {
        Self { id, part_count, readers: Weak::new() }
    }

    /// Deletes the run's blobs, ignoring blobs that are already gone.
    pub(super) fn remove(&self, blobs: &dyn BlobStore) -> io::Result<()> {
        (0..self.part_count as usize)
            .try_for_each(|part| blobs.remove(blob_of(self.id, part)).map(|_| ()))
    }
}

/// The sorted runs found on disk at startup.
#[derive(Debug)]
pub(super) struct LoadedRuns {
    missing_since: MissingSince,
    next_run_id: u32,
    runs: Vec<Arc<SortedRun>>,
    retired_runs: Vec<RetiredRun>,
}

impl LoadedRuns {
    /// Loads the manifest and opens each sorted run that it lists. A run is stored in parts, and only the first block of each part is read.
    /// If a run is damaged, it is marked for deletion, and the whole key index must be rebuilt.
    pub(super) fn read(blobs: &dyn BlobStore) -> Self {
        let manifest = RunManifest::read(blobs).unwrap_or_else(|error| {
            tracing::warn!(%error, "the list of key runs is damaged; the keys are collected again");
            None
        });
        let manifest = manifest.unwrap_or(RunManifest {
            missing_since: MissingSince::Beginning,
            next_run_id: 1,
            runs: Vec::new(),
            retired_runs: Vec::new(),
        });
        let retired_runs = manifest
            .retired_runs
            .iter()
            .map(|(run, part_count)| RetiredRun::without_readers(*run, *part_count));
        let mut loaded = Self {
            missing_since: manifest.missing_since,
            next_run_id: manifest.next_run_id.saturating_add(MAX_UNLISTED_RUNS),
            runs: Vec::new(),
            retired_runs: retired_runs.collect(),
        };
        for run in manifest.runs {
            match SortedRun::open(blobs, run.id, run.part_count, run.size) {
                Ok(sorted_run) => loaded.runs.push(Arc::new(sorted_run)),
                Err(error) => {
                    tracing::warn!(%error, run = run.id, "a run of keys is damaged; the keys are collected again");
                    loaded.missing_since = MissingSince::Beginning;
                    loaded.retired_runs.push(RetiredRun::without_readers(run.id, run.part_count));
                }
            }
        }
        // A crash may have left parts of runs that were never listed.
        for run_id in manifest.next_run_id..loaded.next_run_id {
            let exists =
                |part: &u32| blobs.read(blob_of(run_id, *part as usize), 0, &mut [0]).is_ok();
            let part_count = saturate_u32((0..u32::MAX).take_while(exists).count());
            if part_count > 0 {
                loaded.retired_runs.push(RetiredRun::without_readers(run_id, part_count));
            }
        }
        loaded
    }
}

fn saturate_u32(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}
