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
            let pause = match worker.step() {
                Ok(StepOutcome::Worked) => Some(Duration::ZERO),
                Ok(StepOutcome::Idle { has_retired }) => has_retired.then_some(DELETE_RETRY_DELAY),
                Err(error) => {
                    tracing::warn!(%error, "keys could not be written or merged; it is tried again");
                    Some(RETRY_DELAY)
                }
            };
            if !self.wait_for_work(pause) {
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
    keys: &'a KeyIndex,
    blobs: &'a dyn BlobStore,
    objects: &'a dyn ObjectLookup,
    merging: Option<Merging<'a>>,
    /// Whether a merge has dropped the keys of removed objects. If so, those removals must be made durable before the key index's manifest
    /// is written. Otherwise a crash could undo a removal, and the restored object would be missing from the key index.
    is_unsettled: bool,
    /// The number of entries left after the last merge of all sorted runs, if that merge was not worthwhile, and 0 otherwise. A merge is
    /// worthwhile if it removes at least a quarter of the entries. [`next_merge`] uses this value to avoid repeating a useless merge.
    fruitless: u64,
}

/// The state of an unfinished merge of sorted runs.
struct Merging<'a> {
    inputs: Vec<Arc<SortedRun>>,
    merge: MergeCursor<'a>,
    writer: RunWriter,
    dropped: u64,
    is_of_all: bool,
}

impl<'a> KeyIndexWorker<'a> {
    /// Creates the worker, and loads the run list from disk.
    pub(super) fn start(
        keys: &'a KeyIndex,
        blobs: &'a dyn BlobStore,
        objects: &'a dyn ObjectLookup,
    ) -> Self {
        let loaded = LoadedRuns::read(blobs);
        keys.update_and_notify(|state| state.load(loaded, keys.stored_at_start));
        Self { keys, blobs, objects, merging: None, is_unsettled: false, fruitless: 0 }
    }

    /// Does one unit of work. In order of priority: writes the manifest, flushes a memtable, or deletes obsolete runs and advances a merge.
    /// Failed work is retried by the next call.
    pub(super) fn step(&mut self) -> io::Result<StepOutcome> {
        // Write the manifest before starting another run, because crash recovery checks for only a few unlisted runs.
        if self.write_list()? || self.write_full_set()? {
            return Ok(StepOutcome::Worked);
        }
        let has_retired = self.remove_retired()?;
        if let Some(merging) = self.merging.take() {
            self.continue_merge(merging)?;
        } else if !self.begin_merge() {
            return Ok(StepOutcome::Idle { has_retired });
        }
        Ok(StepOutcome::Worked)
    }

    /// Cancels any merge and flushes the in-memory entries, so that the key index needs no rebuild after a restart.
    pub(super) fn finish(mut self) -> io::Result<()> {
        if let Some(mut merging) = self.merging.take() {
            self.abandon(&mut merging.writer);
        }
        self.keys.update_and_notify(|state| {
            state.is_stopped = true;
            if !state.newest.is_empty() {
                state.rotate_memtable();
            }
        });
        while self.write_full_set()? {}
        self.write_list()?;
        self.remove_retired()?;
        Ok(())
    }

    fn write_full_set(&mut self) -> io::Result<bool> {
        let next = self.keys.update_and_notify(|state| {
            let set = state.full.front().filter(|_| state.runs.len() < MAX_RUNS)?.clone();
            Some((set, state.take_run_number()))
        });
        let Some((set, number)) = next else { return Ok(false) };
        let mut writer = RunWriter::new(number);
        let run = self.write_run(&mut writer, set).inspect_err(|_| self.abandon(&mut writer))?;
        self.keys.update_and_notify(|state| {
            state.full.pop_front();
            state.runs.extend(run.map(Arc::new));
            state.is_unlisted = true;
        });
        Ok(true)
    }

    /// Writes the memtable `set` to disk as a sorted run. Returns `None` if `set` is empty. Keys of removed objects are not filtered out,
    /// because few recently stored objects have been removed.
    fn write_run(
        &self,
        writer: &mut RunWriter,
        set: Arc<super::fresh::FreshNames>,
    ) -> io::Result<Option<SortedRun>> {
        let mut merge =
            MergeCursor::new(self.blobs, &[], vec![set], &[]).map_err(|none| none.error)?;
        let mut name = Vec::new();
        while merge.next(&mut name).map_err(|none| none.error)? {
            writer.push(self.blobs, &name)?;
        }
        writer.finish(self.blobs)
    }

    fn write_list(&mut self) -> io::Result<bool> {
        if !self.keys.state.lock().is_unlisted {
            return Ok(false);
        }
        if self.is_unsettled {
            self.objects.settle()?;
            self.is_unsettled = false;
        }
        let list = self.keys.update_and_notify(|state| {
            state.is_unlisted = false;
            state.to_run_list()
        });
        list.write(self.blobs)
            .inspect_err(|_| self.keys.update_and_notify(|state| state.is_unlisted = true))?;
        Ok(true)
    }

    /// Deletes the obsolete sorted runs that have no readers. Returns `true` if any obsolete runs remain.
    fn remove_retired(&self) -> io::Result<bool> {
        loop {
            let next = self.keys.update_and_notify(|state| {
                let unread = |run: &RetiredRun| run.readers.strong_count() == 0;
                state.retired.iter().position(unread).map(|at| state.retired.swap_remove(at))
            });
            let Some(run) = next else { break };
            if let Err(error) = run.remove(self.blobs) {
                self.keys.update_and_notify(|state| state.retired.push(run));
                return Err(error);
            }
        }
        Ok(!self.keys.state.lock().retired.is_empty())
    }

    fn begin_merge(&mut self) -> bool {
        let objects = self.objects.count();
        let next = self.keys.update_and_notify(|state| {
            if state.retired.len() > MAX_RUNS {
                return None;
            }
            let sizes: Vec<_> = state.runs.iter().map(|run| run.size).collect();
            let chosen = next_merge(&sizes, objects, self.fruitless)?;
            let inputs: Vec<_> = chosen.iter().map(|run| state.runs[*run].clone()).collect();
            let number = state.take_run_number();
            state.merging = Some(RetiredRun::for_merge_output(number, &inputs));
            Some((inputs, chosen.len() == sizes.len(), number))
        });
        let Some((inputs, is_of_all, number)) = next else { return false };
        match MergeCursor::new(self.blobs, &inputs, Vec::new(), &[]) {
            Ok(merge) => {
                let writer = RunWriter::new(number);
                self.merging = Some(Merging { inputs, merge, writer, dropped: 0, is_of_all });
            }
            Err(unreadable) => {
                self.keys.update_and_notify(|state| state.merging = None);
                drop(self.keys.retire_unreadable(unreadable));
            }
        }
        true
    }

    fn continue_merge(&mut self, mut merging: Merging<'a>) -> io::Result<()> {
        let mut name = Vec::new();
        for _ in 0..NAMES_PER_STEP {
            match merging.merge.next(&mut name) {
                Ok(true) if self.is_dead(&name) => merging.dropped += 1,
                Ok(true) => merging
                    .writer
                    .push(self.blobs, &name)
                    .inspect_err(|_| self.abandon(&mut merging.writer))?,
                Ok(false) => return self.end_merge(merging),
                Err(unreadable) => {
                    self.abandon(&mut merging.writer);
                    drop(self.keys.retire_unreadable(unreadable));
                    return Ok(());
                }
            }
        }
        self.merging = Some(merging);
        Ok(())
    }

    fn is_dead(&self, name: &[u8]) -> bool {
        match ParsedName::parse(name) {
            Some(ParsedName::Key(key)) => !self.objects.exists(self.objects.hash(key)),
            Some(ParsedName::Tagged(hash)) => !self.objects.exists(hash),
            None => true,
        }
    }

    fn end_merge(&mut self, merging: Merging<'a>) -> io::Result<()> {
        let Merging { inputs, merge, mut writer, dropped, is_of_all } = merging;
        let run = writer.finish(self.blobs).inspect_err(|_| self.abandon(&mut writer))?;
        drop(merge);
        let size = run.as_ref().map(|run| run.size).unwrap_or_default();
        let stale = has_stale_tags(size, self.objects.count());
        self.is_unsettled |= dropped > 0;
        if is_of_all {
            let names: u64 = inputs.iter().map(|run| run.size.names()).sum();
            self.fruitless = if size.names() > names / 4 * 3 { size.names() } else { 0 };
        }
        self.keys.update_and_notify(|state| {
            for input in &inputs {
                state.retire(input.number);
            }
            state.runs.extend(run.map(Arc::new));
            state.merging = None;
            state.is_unlisted = true;
            if stale {
                while let Some(number) = state.runs.first().map(|run| run.number) {
                    state.retire(number);
                }
                state.mark_incomplete(MissingSince::Ever);
            }
        });
        Ok(())
    }

    /// Deletes the blobs of a partly written sorted run, because a retry may need their space. If that fails, queues the run for later
    /// deletion.
    fn abandon(&self, writer: &mut RunWriter) {
        let unfinished = RetiredRun::new(&Arc::new(writer.abandon()));
        let is_left = unfinished.remove(self.blobs).is_err();
        self.keys.update_and_notify(|state| {
            state.merging.take_if(|merging| merging.number == unfinished.number);
            state.retired.extend(is_left.then_some(unfinished));
            // Rewrite the manifest to record that this run ID is used up. A retry takes a new ID.
            state.is_unlisted = true;
        });
    }
}
