//! A log with a simulated disk, for simulations that crash it at any point.
use raft::prelude::{Entry, HardState};

use super::shape::LogOutline;
use super::{Batch, LogMark, LogStats, LogStore, Recovered, Synced};
use crate::error::ClusterError;

/// A batch that was written but not flushed.
#[derive(Debug, Clone)]
struct UnflushedBatch {
    entries: Vec<Entry>,
    hard_state: Option<HardState>,
    snapshot: Option<LogMark>,
}

impl UnflushedBatch {
    fn batch(&self) -> Batch<'_> {
        let Self { entries, hard_state, snapshot } = self;
        Batch { entries, hard_state: hard_state.as_ref(), snapshot: snapshot.as_ref() }
    }
}

/// An in-memory Raft log for simulations. It tracks which batches were flushed and would survive a crash.
///
/// A written batch that was not flushed survives a crash completely or not at all, as with [`super::SegmentLog`], and only if the batches
/// before it survive.
#[derive(Debug, Default)]
pub struct MemoryLog {
    durable_content: Recovered,
    unflushed_batches: Vec<UnflushedBatch>,
    outline: LogOutline,
    should_fail_sync: bool,
    stats: LogStats,
}

impl MemoryLog {
    /// An empty log.
    pub fn new() -> Self {
        Self::default()
    }

    /// Reopens the log from `image`, the content that survived a simulated crash. Returns the log and a copy of that content.
    pub fn reopen(image: Recovered) -> (Self, Recovered) {
        let recovered = image.clone();
        let mut outline = LogOutline::default();
        if let Some(mark) = &image.snapshot {
            outline.set_mark(mark, true);
        }
        for entry in &image.entries {
            outline.push(entry.term);
        }
        (Self { durable_content: image, outline, ..Self::default() }, recovered)
    }

    /// Writes `batch` without flushing it, so a simulated crash may lose it.
    pub fn write(&mut self, batch: Batch<'_>) -> Result<(), ClusterError> {
        self.check_usable()?;
        self.outline.check(&batch)?;
        if !batch.is_empty() {
            self.outline.apply_batch(&batch);
            self.stats.batches += 1;
            self.stats.writes += 1;
            self.stats.entries += batch.entries.len() as u64;
            self.unflushed_batches.push(UnflushedBatch {
                entries: batch.entries.to_vec(),
                hard_state: batch.hard_state.cloned(),
                snapshot: batch.snapshot.cloned(),
            });
        }
        Ok(())
    }

    /// Flushes all written batches.
    pub fn sync(&mut self) -> Result<Synced, ClusterError> {
        self.check_usable()?;
        if self.should_fail_sync {
            self.stats.poisoned = true;
            return self.check_usable().map(|()| Synced::through(0));
        }
        self.stats.syncs += u64::from(!self.unflushed_batches.is_empty());
        for staged in self.unflushed_batches.drain(..) {
            self.durable_content.apply(&staged.batch());
        }
        Ok(Synced::through(self.outline.last_index()))
    }

    /// Injects a fault: the next flush fails, and so do all writes and flushes after it.
    pub fn fail_sync(&mut self) {
        self.should_fail_sync = true;
    }

    /// Returns the number of batches that were written but not yet flushed.
    pub fn staged(&self) -> usize {
        self.unflushed_batches.len()
    }

    /// The flushed content of the log, which survives any simulated crash.
    pub fn synced(&self) -> &Recovered {
        &self.durable_content
    }

    /// Simulates a crash and returns the surviving content: all flushed batches and the first `surviving_batches` unflushed batches.
    pub fn crash(self, surviving_batches: usize) -> Recovered {
        let mut image = self.durable_content;
        for staged in self.unflushed_batches.iter().take(surviving_batches) {
            image.apply(&staged.batch());
        }
        image
    }

    fn check_usable(&self) -> Result<(), ClusterError> {
        if self.stats.poisoned {
            return Err(ClusterError::Poisoned {
                first: "a flush failed, as it was told to".to_owned(),
            });
        }
        Ok(())
    }
}

impl LogStore for MemoryLog {
    fn append(&mut self, batch: Batch<'_>) -> Result<Synced, ClusterError> {
        self.write(batch)?;
        self.sync()
    }

    fn compact(&mut self, mark: &LogMark) -> Result<(), ClusterError> {
        if self.outline.mark.as_ref().is_none_or(|last| mark.index > last.index) {
            if self.outline.is_replaced_by(mark) {
                let reason = format!("entry {} of term {} is not in it", mark.index, mark.term);
                return Err(ClusterError::Invalid { what: "a mark to cut the log at", reason });
            }
            let _synced = self.append(Batch { snapshot: Some(mark), ..Batch::default() })?;
        }
        Ok(())
    }

    fn stats(&self) -> LogStats {
        self.stats
    }
}
