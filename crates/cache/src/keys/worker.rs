//! The background thread of [`KeyIndex`]. It writes full memtables to disk as sorted runs, merges runs, and deletes obsolete runs.
//!
//! The thread works in small steps, so that a full memtable never waits for a merge of millions of keys. For crash safety, it first writes
//! a new run, then the manifest that lists the run, and only then deletes the replaced runs.
use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::blobs::{BlobStore, ObjectLookup};
use super::fresh::MissingSince;
use super::index::KeyIndex;
use super::merge::MergeCursor;
use super::name::ParsedName;
use super::plan::{MAX_RUNS, has_stale_tags, next_merge};
use super::run::{RunWriter, SortedRun};
use super::state::{LoadedRuns, RetiredRun};

/// Number of key index entries that a merge processes before the worker checks for more urgent work.
const NAMES_PER_STEP: usize = 1 << 14;

/// Delay before a failed write is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Delay before retrying to delete obsolete sorted runs that still have readers.
const DELETE_RETRY_DELAY: Duration = Duration::from_secs(1);

impl KeyIndex {
    /// Runs the worker thread, which flushes and merges the key index. After [`Self::stop`], flushes the remaining entries and returns.
    pub(crate) fn run(&self, blobs: &dyn BlobStore, objects: &dyn ObjectLookup) {
        let mut worker = KeyIndexWorker::start(self, blobs, objects);
        loop {
            let timeout = match worker.step() {
                Ok(StepOutcome::Worked) => Some(Duration::ZERO),
                Ok(StepOutcome::Idle { has_retired }) => has_retired.then_some(DELETE_RETRY_DELAY),
                Err(error) => {
                    tracing::warn!(%error, "keys could not be written or merged; it is tried again");
                    Some(RETRY_DELAY)
                }
            };
            if !self.wait_for_work(timeout) {
                break;
            }
        }
        if let Err(error) = worker.finish() {
            tracing::warn!(%error, "the newest keys could not be written; the next start collects them");
        }
    }
}

/// Whether a call of [`KeyIndexWorker::step`] found work to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StepOutcome {
    Worked,
    /// No work is due. `has_retired` is true if obsolete sorted runs still have readers, and must be deleted later.
    Idle {
        has_retired: bool,
    },
}

/// The state of the thread that flushes the key index to disk and merges its sorted runs.
pub(super) struct KeyIndexWorker<'a> {
    key_index: &'a KeyIndex,
    blobs: &'a dyn BlobStore,
    objects: &'a dyn ObjectLookup,
    active_merge: Option<ActiveMerge<'a>>,
    /// Whether a merge has dropped the keys of removed objects. If so, those removals must be made durable before the key index's manifest
    /// is written. Otherwise a crash could undo a removal, and the restored object would be missing from the key index.
    has_unsynced_removals: bool,
    /// The number of entries left by the last merge of all sorted runs, if that merge removed less than a quarter of them. Otherwise 0.
    /// [`next_merge`] uses it to avoid repeating a useless merge.
    futile_merge_names: u64,
}

/// The state of an unfinished merge of sorted runs.
struct ActiveMerge<'a> {
    inputs: Vec<Arc<SortedRun>>,
    cursor: MergeCursor<'a>,
    writer: RunWriter,
    dropped_names: u64,
    is_full_merge: bool,
}

impl<'a> KeyIndexWorker<'a> {
    /// Creates the worker, and loads the run list from disk unless the cache was empty.
    pub(super) fn start(
        key_index: &'a KeyIndex,
        blobs: &'a dyn BlobStore,
        objects: &'a dyn ObjectLookup,
    ) -> Self {
        if !key_index.state.lock().is_loaded {
            let loaded = LoadedRuns::read(blobs);
            key_index.update_and_notify(|state| state.load(loaded, key_index.stored_at_start));
        }
        Self {
            key_index,
            blobs,
            objects,
            active_merge: None,
            has_unsynced_removals: false,
            futile_merge_names: 0,
        }
    }

    /// Does one unit of work. In order of priority: writes the manifest, flushes a memtable, or deletes obsolete runs and advances a merge.
    /// Failed work is retried by the next call.
    pub(super) fn step(&mut self) -> io::Result<StepOutcome> {
        // Write the manifest before starting another run, because crash recovery checks for only a few unlisted runs.
        if self.write_manifest()? || self.flush_full_memtable()? {
            return Ok(StepOutcome::Worked);
        }
        let has_retired = self.remove_retired()?;
        if let Some(active_merge) = self.active_merge.take() {
            self.continue_merge(active_merge)?;
        } else if !self.begin_merge() {
            return Ok(StepOutcome::Idle { has_retired });
        }
        Ok(StepOutcome::Worked)
    }

    /// Cancels any merge and flushes the in-memory entries, so that the key index needs no rebuild after a restart.
    pub(super) fn finish(mut self) -> io::Result<()> {
        if let Some(mut active_merge) = self.active_merge.take() {
            self.abandon(&mut active_merge.writer);
        }
        self.key_index.update_and_notify(|state| {
            state.is_stopped = true;
            if !state.memtable.is_empty() {
                state.rotate_memtable();
            }
        });
        while self.flush_full_memtable()? {}
        self.write_manifest()?;
        self.remove_retired()?;
        Ok(())
    }

    fn flush_full_memtable(&mut self) -> io::Result<bool> {
        let next = self.key_index.update_and_notify(|state| {
            let memtable =
                state.full_memtables.front().filter(|_| state.runs.len() < MAX_RUNS)?.clone();
            Some((memtable, state.allocate_run_id()))
        });
        let Some((memtable, run_id)) = next else { return Ok(false) };
        let mut writer = RunWriter::new(run_id);
        let run =
            self.write_run(&mut writer, memtable).inspect_err(|_| self.abandon(&mut writer))?;
        self.key_index.update_and_notify(|state| {
            state.full_memtables.pop_front();
            state.runs.extend(run.map(Arc::new));
            state.is_manifest_dirty = true;
        });
        Ok(true)
    }

    /// Writes the memtable `memtable` to disk as a sorted run. Returns `None` if `memtable` is empty. Keys of removed objects are not
    /// filtered out, because few recently stored objects have been removed.
    fn write_run(
        &self,
        writer: &mut RunWriter,
        memtable: Arc<super::fresh::Memtable>,
    ) -> io::Result<Option<SortedRun>> {
        let mut cursor = MergeCursor::new(self.blobs, &[], vec![memtable], &[])
            .map_err(|unreadable| unreadable.error)?;
        let mut name = Vec::new();
        while cursor.next(&mut name).map_err(|unreadable| unreadable.error)? {
            writer.push(self.blobs, &name)?;
        }
        writer.finish(self.blobs)
    }

    fn write_manifest(&mut self) -> io::Result<bool> {
        if !self.key_index.state.lock().is_manifest_dirty {
            return Ok(false);
        }
        if self.has_unsynced_removals {
            self.objects.settle()?;
            self.has_unsynced_removals = false;
        }
        let manifest = self.key_index.update_and_notify(|state| {
            state.is_manifest_dirty = false;
            state.to_manifest()
        });
        manifest.write(self.blobs).inspect_err(|_| {
            self.key_index.update_and_notify(|state| state.is_manifest_dirty = true);
        })?;
        Ok(true)
    }

    /// Deletes the obsolete sorted runs that have no readers. Returns `true` if any obsolete runs remain.
    fn remove_retired(&self) -> io::Result<bool> {
        loop {
            let next = self.key_index.update_and_notify(|state| {
                let has_no_readers = |run: &RetiredRun| run.readers.strong_count() == 0;
                state
                    .retired_runs
                    .iter()
                    .position(has_no_readers)
                    .map(|index| state.retired_runs.swap_remove(index))
            });
            let Some(run) = next else { break };
            if let Err(error) = run.remove(self.blobs) {
                self.key_index.update_and_notify(|state| state.retired_runs.push(run));
                return Err(error);
            }
        }
        Ok(!self.key_index.state.lock().retired_runs.is_empty())
    }

    fn begin_merge(&mut self) -> bool {
        let object_count = self.objects.count();
        let plan = self.key_index.update_and_notify(|state| {
            if state.retired_runs.len() > MAX_RUNS {
                return None;
            }
            let sizes: Vec<_> = state.runs.iter().map(|run| run.size).collect();
            let run_indices = next_merge(&sizes, object_count, self.futile_merge_names)?;
            let inputs: Vec<_> = run_indices.iter().map(|run| state.runs[*run].clone()).collect();
            let run_id = state.allocate_run_id();
            state.merge_output = Some(RetiredRun::for_merge_output(run_id, &inputs));
            Some((inputs, run_indices.len() == sizes.len(), run_id))
        });
        let Some((inputs, is_full_merge, run_id)) = plan else { return false };
        match MergeCursor::new(self.blobs, &inputs, Vec::new(), &[]) {
            Ok(cursor) => {
                let writer = RunWriter::new(run_id);
                self.active_merge =
                    Some(ActiveMerge { inputs, cursor, writer, dropped_names: 0, is_full_merge });
            }
            Err(unreadable) => {
                self.key_index.update_and_notify(|state| state.merge_output = None);
                drop(self.key_index.retire_unreadable(unreadable));
            }
        }
        true
    }

    fn continue_merge(&mut self, mut active_merge: ActiveMerge<'a>) -> io::Result<()> {
        let mut name = Vec::new();
        for _ in 0..NAMES_PER_STEP {
            match active_merge.cursor.next(&mut name) {
                Ok(true) if self.is_dead(&name) => active_merge.dropped_names += 1,
                Ok(true) => active_merge
                    .writer
                    .push(self.blobs, &name)
                    .inspect_err(|_| self.abandon(&mut active_merge.writer))?,
                Ok(false) => return self.end_merge(active_merge),
                Err(unreadable) => {
                    self.abandon(&mut active_merge.writer);
                    drop(self.key_index.retire_unreadable(unreadable));
                    return Ok(());
                }
            }
        }
        self.active_merge = Some(active_merge);
        Ok(())
    }

    fn is_dead(&self, name: &[u8]) -> bool {
        match ParsedName::parse(name) {
            Some(ParsedName::Key(key)) => !self.objects.exists(self.objects.hash(key)),
            Some(ParsedName::Tagged(hash)) => !self.objects.exists(hash),
            None => true,
        }
    }

    fn end_merge(&mut self, active_merge: ActiveMerge<'a>) -> io::Result<()> {
        let ActiveMerge { inputs, cursor, mut writer, dropped_names, is_full_merge } = active_merge;
        let run = writer.finish(self.blobs).inspect_err(|_| self.abandon(&mut writer))?;
        drop(cursor);
        let size = run.as_ref().map_or_default(|run| run.size);
        let needs_rebuild = has_stale_tags(size, self.objects.count());
        self.has_unsynced_removals |= dropped_names > 0;
        if is_full_merge {
            let input_names: u64 = inputs.iter().map(|run| run.size.names()).sum();
            self.futile_merge_names =
                if size.names() > input_names / 4 * 3 { size.names() } else { 0 };
        }
        self.key_index.update_and_notify(|state| {
            for input in &inputs {
                state.retire(input.id);
            }
            state.runs.extend(run.map(Arc::new));
            state.merge_output = None;
            state.is_manifest_dirty = true;
            if needs_rebuild {
                while let Some(run_id) = state.runs.first().map(|run| run.id) {
                    state.retire(run_id);
                }
                state.mark_incomplete(MissingSince::Beginning);
            }
        });
        Ok(())
    }

    /// Deletes the blobs of a partly written sorted run, because a retry may need their space. If that fails, queues the run for later
    /// deletion.
    fn abandon(&self, writer: &mut RunWriter) {
        let partial_run = RetiredRun::new(&Arc::new(writer.abandon()));
        let removal_failed = partial_run.remove(self.blobs).is_err();
        self.key_index.update_and_notify(|state| {
            state.merge_output.take_if(|output| output.id == partial_run.id);
            state.retired_runs.extend(removal_failed.then_some(partial_run));
            // Rewrite the manifest to record that this run ID is used up. A retry takes a new ID.
            state.is_manifest_dirty = true;
        });
    }
}
