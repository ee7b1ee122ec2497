//! Raft log storage: durable segment files, an in-memory tail that raft-rs reads, and a simulated log for tests.
//!
//! A batch is written with one flush, and survives a crash completely or not at all. `docs/internals/log-format.md` describes the bytes.
mod folder;
mod header;
mod memory;
mod prepare;
mod record;
mod recover;
mod shape;
mod storage;
mod wal;

use std::fmt::Debug;

use raft::prelude::{ConfState, Entry, HardState, Snapshot};

pub use memory::MemoryLog;
pub use storage::{RaftStorage, detach};
pub use wal::SegmentLog;

use crate::error::ClusterError;
use crate::ids::StorageId;

/// A durable log. One thread owns it.
pub trait LogStore: Send + Debug {
    /// Writes the batch durably with one flush. If an entry's index already exists, the log is first truncated from that index onward. An
    /// empty batch writes nothing.
    ///
    /// If the call fails with [`ClusterError::File`] or [`ClusterError::Invalid`], nothing was written and it can be retried. After
    /// [`ClusterError::Poisoned`], all further writes fail.
    fn append(&mut self, batch: Batch<'_>) -> Result<Synced, ClusterError>;

    /// Compacts the log: durably records `mark` as the compaction point, and frees the segments that hold no entries after it.
    fn compact(&mut self, mark: &LogMark) -> Result<(), ClusterError>;

    /// Counters since the log was opened.
    fn stats(&self) -> LogStats;
}

/// One write to the Raft log. The snapshot position is written first, then the entries, then the hard state.
#[derive(Debug, Clone, Copy, Default)]
pub struct Batch<'a> {
    /// The entries to append, without gaps. An entry whose index already exists first truncates the log from that index onward.
    pub entries: &'a [Entry],
    /// The new term, vote and commit index, if they are to be written.
    pub hard_state: Option<&'a HardState>,
    /// The position of a snapshot, up to which the log is compacted. If the log has an entry with the same index and term, later entries
    /// are kept. If not, the snapshot replaces the whole log.
    pub snapshot: Option<&'a LogMark>,
}

impl Batch<'_> {
    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.hard_state.is_none() && self.snapshot.is_none()
    }
}

/// A compaction point in the Raft log. The state machine has durably stored everything up to and including this entry, so the log can drop
/// those entries.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct LogMark {
    /// The index of the last entry that the log may drop.
    pub index: u64,
    /// The term of the last entry that the log may drop.
    pub term: u64,
    /// The Raft configuration at the compaction point, or a newer configuration.
    pub conf_state: ConfState,
}

impl LogMark {
    /// Returns the index, term and Raft configuration of `snapshot`.
    pub fn of(snapshot: &Snapshot) -> Self {
        let meta = snapshot.get_metadata();
        Self { index: meta.index, term: meta.term, conf_state: meta.get_conf_state().clone() }
    }

    /// Returns a Raft snapshot that has this index, term and configuration, but no data.
    pub fn to_snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot::default();
        let meta = snapshot.mut_metadata();
        meta.index = self.index;
        meta.term = self.term;
        meta.set_conf_state(self.conf_state.clone());
        snapshot
    }
}

/// Proof that a batch is on the disk. Only a flush creates it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "what is not known to be on the disk must not be acknowledged"]
pub struct Synced {
    last_index: u64,
}

impl Synced {
    fn through(last_index: u64) -> Self {
        Self { last_index }
    }

    /// The index of the log's last entry. All entries up to and including this index are durable.
    pub fn last_index(self) -> u64 {
        self.last_index
    }
}

/// Options to open a log.
#[derive(Debug, Clone, Copy)]
pub struct LogOptions {
    /// The expected ID of the log. Opening fails if the log on disk has a different ID.
    pub storage: StorageId,
    /// Length of a segment in bytes. A longer batch gets a segment of its own.
    pub segment_bytes: u64,
    /// Whether opening fails if the log is missing. A member that lost its log has forgotten its votes and entries, so it must not resume
    /// under the same ID.
    pub must_exist: bool,
}

impl LogOptions {
    /// Returns the default options for the log with ID `storage`: segments are 64 MiB, and a missing log is created.
    pub fn new(storage: StorageId) -> Self {
        Self { storage, segment_bytes: 64 << 20, must_exist: false }
    }

    /// Returns the options for a cluster member, with 8 MiB segments. Small segments speed up the first start, which must fill two segments
    /// with zeros. The size is sufficient because the log holds no object bodies.
    pub(crate) fn for_member(storage: StorageId) -> Self {
        Self { segment_bytes: 8 << 20, ..Self::new(storage) }
    }
}

/// The content of a log when it was opened.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Recovered {
    /// Raft's term, vote and commit index. All are 0 if they were never written.
    pub hard_state: HardState,
    /// The latest compaction point, if there is one.
    pub snapshot: Option<LogMark>,
    /// All entries after the compaction point, without gaps.
    pub entries: Vec<Entry>,
    /// The number of bytes that recovery discarded because a crash had interrupted their write.
    pub torn_bytes: u64,
}

impl Recovered {
    /// Updates the entries, hard state and compaction point as if `batch` had been appended to the log.
    pub fn apply(&mut self, batch: &Batch<'_>) {
        if let Some(mark) = batch.snapshot {
            let has_same_term = self.term(mark.index) == Some(mark.term);
            self.entries.retain(|entry| has_same_term && entry.index > mark.index);
            self.snapshot = Some(mark.clone());
        }
        for entry in batch.entries {
            self.entries.retain(|old| old.index < entry.index);
            self.entries.push(entry.clone());
        }
        if let Some(state) = batch.hard_state {
            self.hard_state = state.clone();
        }
    }

    /// Returns the term at `index`, which may be an entry or the compaction point.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        let base = self.snapshot.as_ref().map_or((0, 0), |mark| (mark.index, mark.term));
        if index == base.0 {
            return Some(base.1);
        }
        self.entries.iter().find(|entry| entry.index == index).map(|entry| entry.term)
    }
}

/// Counters of a log since it was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Batches written.
    pub batches: u64,
    /// Number of flushes to disk. Normally there is one per batch.
    pub syncs: u64,
    /// System calls that wrote the batches.
    pub writes: u64,
    /// Entries written.
    pub entries: u64,
    /// Bytes of entries, written without being copied.
    pub payload_bytes: u64,
    /// Bytes written, including the records' headers.
    pub file_bytes: u64,
    /// Number of segments that currently contain records.
    pub segments: u64,
    /// Number of times that a new segment was begun.
    pub rolled: u64,
    /// Number of new segments that reused the file of an old one.
    pub recycled: u64,
    /// Number of batches that had to wait for a new segment file to be prepared.
    pub waited: u64,
    /// Whether a write or flush has failed, so that the log refuses further writes.
    pub poisoned: bool,
}

#[cfg(test)]
mod tests;
