//! The uncompacted part of the Raft log, kept in memory for raft-rs to read.
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::BytesMut;
use parking_lot::RwLock;
use raft::prelude::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use straightway_buffer::{Reason, count_copied};

use super::{LogMark, Recovered};
use crate::error::ClusterError;

/// In-memory storage for [`raft::RawNode`]: the uncompacted log entries, the hard state and the membership. Clones share the same storage.
///
/// Entry data is shared, not copied. Entries are added as soon as Raft produces them, before they are durable. Raft is notified separately
/// once they are on disk.
#[derive(Debug, Clone)]
pub struct RaftStorage(Arc<RwLock<Tail>>);

#[derive(Debug, Default)]
struct Tail {
    hard_state: HardState,
    conf_state: ConfState,
    /// The index of the last compacted entry. The log starts at `base + 1`.
    base: u64,
    /// The term of the last compacted entry.
    base_term: u64,
    entries: VecDeque<Entry>,
    memory_bytes: u64,
    snapshot: Option<Snapshot>,
    /// Whether Raft has requested a snapshot while no recent enough snapshot was available.
    needs_snapshot: bool,
}

impl RaftStorage {
    /// Creates storage for an empty log that starts after the position `mark`. The first member of a new cluster starts with such a log.
    pub fn new(mark: &LogMark) -> Self {
        let mut tail = Tail::default();
        tail.install(mark);
        Self(Arc::new(RwLock::new(tail)))
    }

    /// Creates storage from a recovered log. `applied_mark` is the state machine's last applied position and membership, or `None` if
    /// nothing was applied.
    ///
    /// Raises the commit index to at least the applied index. The stored commit index can lag, because it is not written at every change.
    pub fn recover(
        recovered: Recovered,
        applied_mark: Option<LogMark>,
    ) -> Result<Self, ClusterError> {
        let Recovered { hard_state, snapshot, entries, .. } = recovered;
        let mark = snapshot.unwrap_or_default();
        let storage = Self::new(&mark);
        storage.append(&entries)?;
        let mut tail = storage.0.write();
        tail.hard_state = hard_state;
        tail.hard_state.commit = tail.hard_state.commit.max(mark.index);
        tail.hard_state.term = tail.hard_state.term.max(mark.term);
        if let Some(LogMark { index, term, conf_state }) = applied_mark {
            let advice =
                "remove this node from the cluster, empty its data folder and let it join again";
            let last_index = tail.last_index();
            let reason = match tail.term(index) {
                None if index > last_index => {
                    format!(
                        "it ends with entry {last_index}, and entry {index} was applied; {advice}"
                    )
                }
                Some(log_term) if log_term != term => {
                    format!(
                        "its entry {index} is of term {log_term}, and the one of term {term} was applied; {advice}"
                    )
                }
                _ => String::new(),
            };
            if !reason.is_empty() {
                return Err(ClusterError::Invalid { what: "the log", reason });
            }
            tail.hard_state.commit = tail.hard_state.commit.max(index);
            tail.conf_state = conf_state;
        }
        drop(tail);
        Ok(storage)
    }

    /// Adds entries. Existing entries from the first new index on are replaced.
    pub fn append(&self, entries: &[Entry]) -> Result<(), ClusterError> {
        let Some(first) = entries.first() else { return Ok(()) };
        let mut tail = self.0.write();
        let invalid = |reason| ClusterError::Invalid { what: "entries for the log", reason };
        if first.index <= tail.base || first.index > tail.last_index() + 1 {
            let reason = format!(
                "entry {} does not follow on {} to {}",
                first.index,
                tail.base,
                tail.last_index()
            );
            return Err(invalid(reason));
        }
        if entries.iter().zip(first.index..).any(|(entry, index)| entry.index != index) {
            return Err(invalid("they are not in order".to_owned()));
        }
        tail.truncate(first.index);
        tail.memory_bytes += entries.iter().map(memory_of).sum::<u64>();
        tail.entries.extend(entries.iter().cloned());
        Ok(())
    }

    /// Sets the hard state.
    pub fn set_hard_state(&self, hard_state: HardState) {
        self.0.write().hard_state = hard_state;
    }

    /// Sets the Raft configuration (voters and learners).
    pub fn set_conf_state(&self, conf_state: ConfState) {
        self.0.write().conf_state = conf_state;
    }

    /// Discards all entries and adopts the position and membership of `snapshot`. Fails if the log is already compacted up to the
    /// snapshot's index.
    pub fn apply_snapshot(&self, snapshot: &Snapshot) -> Result<(), ClusterError> {
        let mark = &LogMark::of(snapshot);
        let mut tail = self.0.write();
        if mark.index <= tail.base {
            let reason = format!(
                "it ends with entry {}, and the log begins behind {}",
                mark.index, tail.base
            );
            return Err(ClusterError::Invalid { what: "a snapshot", reason });
        }
        tail.install(mark);
        Ok(())
    }

    /// Drops the entries up to and including index `through`. Returns the position to pass to [`super::LogStore::compact`], or `None` if
    /// nothing was dropped.
    pub fn cut(&self, through: u64) -> Option<LogMark> {
        let mut tail = self.0.write();
        let index = through.min(tail.last_index());
        let term = tail.term(index).filter(|_| index > tail.base)?;
        while tail.entries.front().is_some_and(|entry| entry.index <= index) {
            let entry = tail.entries.pop_front()?;
            tail.memory_bytes -= memory_of(&entry);
        }
        tail.base = index;
        tail.base_term = term;
        Some(LogMark { index, term, conf_state: tail.conf_state.clone() })
    }

    /// Returns whether Raft has asked for a snapshot that was not available, and clears that request.
    pub fn take_snapshot_request(&self) -> bool {
        std::mem::take(&mut self.0.write().needs_snapshot)
    }

    /// Sets the snapshot for followers that need entries which were already compacted. The snapshot is usable until the log is compacted
    /// past its index.
    pub fn set_snapshot(&self, snapshot: Snapshot) {
        self.0.write().snapshot = Some(snapshot);
    }

    /// The index of the first uncompacted entry. If the log is empty, this is the index that the next entry gets.
    pub fn first(&self) -> u64 {
        self.0.read().base + 1
    }

    /// The index of the last entry.
    pub fn last(&self) -> u64 {
        self.0.read().last_index()
    }

    /// Returns the term of the entry at `index`. Also works for the last compacted entry.
    #[cfg(test)]
    pub(crate) fn entry_term(&self, index: u64) -> Option<u64> {
        self.0.read().term(index)
    }

    /// Bytes of memory that the entries take.
    pub fn bytes(&self) -> u64 {
        self.0.read().memory_bytes
    }

    /// Returns Raft's current term, vote and commit index.
    pub fn hard_state(&self) -> HardState {
        self.0.read().hard_state.clone()
    }

    /// Returns the Raft configuration (voters and learners).
    pub fn conf_state(&self) -> ConfState {
        self.0.read().conf_state.clone()
    }
}

/// Bytes of memory that an entry takes.
fn memory_of(entry: &Entry) -> u64 {
    (size_of::<Entry>() + entry.data.len() + entry.context.len()) as u64
}

/// Returns the protobuf-encoded size of `entry`, which is the size that Raft's byte limits apply to.
fn encoded_len(entry: &Entry) -> u64 {
    let varint_len = |value: u64| u64::from((value | 1).ilog2() / 7 + 1);
    let int_field_len = |value: u64| if value == 0 { 0 } else { 1 + varint_len(value) };
    let bytes_field_len =
        |len: usize| if len == 0 { 0 } else { 1 + varint_len(len as u64) + len as u64 };
    int_field_len(entry.entry_type as u64)
        + int_field_len(entry.term)
        + int_field_len(entry.index)
        + bytes_field_len(entry.data.len())
        + bytes_field_len(entry.context.len())
        + int_field_len(u64::from(entry.sync_log))
}

impl Tail {
    fn last_index(&self) -> u64 {
        self.base + self.entries.len() as u64
    }

    /// Converts a log index to a position in the in-memory entries. Returns `None` for a compacted index.
    fn position_of(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.base)?.checked_sub(1)?).ok()
    }

    fn term(&self, index: u64) -> Option<u64> {
        if index == self.base {
            return Some(self.base_term);
        }
        self.entries.get(self.position_of(index)?).map(|entry| entry.term)
    }

    fn truncate(&mut self, from: u64) {
        while self.entries.back().is_some_and(|entry| entry.index >= from) {
            let removed_entry = self.entries.pop_back();
            self.memory_bytes -= removed_entry.as_ref().map_or(0, memory_of);
        }
    }

    fn install(&mut self, mark: &LogMark) {
        self.entries.clear();
        self.memory_bytes = 0;
        self.base = mark.index;
        self.base_term = mark.term;
        self.conf_state = mark.conf_state.clone();
        self.hard_state.commit = self.hard_state.commit.max(mark.index);
        self.hard_state.term = self.hard_state.term.max(mark.term);
    }

    fn slice(&self, range: Range<u64>, max_bytes: Option<u64>) -> Result<Vec<Entry>, StorageError> {
        if range.start <= self.base {
            return Err(StorageError::Compacted);
        }
        let (Some(low), Some(high)) = (self.position_of(range.start), self.position_of(range.end))
        else {
            return Err(StorageError::Unavailable);
        };
        if low > high || high > self.entries.len() {
            return Err(StorageError::Unavailable);
        }
        let limit = max_bytes.unwrap_or(u64::MAX);
        let mut size = 0_u64;
        let fits = |entry: &&Entry| {
            let is_first = size == 0;
            size = size.saturating_add(encoded_len(entry));
            is_first || size <= limit
        };
        Ok(self.entries.range(low..high).take_while(fits).cloned().collect())
    }
}

impl Storage for RaftStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let tail = self.0.read();
        Ok(RaftState::new(tail.hard_state.clone(), tail.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        Ok(self.0.read().slice(low..high, max_size.into())?)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let tail = self.0.read();
        let error =
            if index < tail.base { StorageError::Compacted } else { StorageError::Unavailable };
        Ok(tail.term(index).ok_or(error)?)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let mut tail = self.0.write();
        // A snapshot is usable only if the log still has all entries after it, so its index must be at least `base`.
        let min_index = request_index.max(tail.base);
        let is_usable = |snapshot: &&Snapshot| snapshot.get_metadata().index >= min_index;
        if let Some(snapshot) = tail.snapshot.as_ref().filter(is_usable) {
            return Ok(snapshot.clone());
        }
        tail.snapshot = None;
        tail.needs_snapshot = true;
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}

/// Copies small entries out of the network frame that they arrived in, so that they do not keep its large buffer alive. Copies only if
/// their data totals less than `frame_len / 8` bytes. Returns the number of bytes copied.
///
/// The threshold applies to the total, because entries from one frame are compacted at about the same time. The caller passes `frame_len`,
/// because `Bytes` does not expose the size of its underlying buffer.
pub fn detach(entries: &mut [Entry], frame_len: usize) -> usize {
    let payload_len = |entry: &Entry| entry.data.len() + entry.context.len();
    let len: usize = entries.iter().map(payload_len).sum();
    if len == 0 || len >= frame_len / 8 {
        return 0;
    }
    let mut buffer = BytesMut::with_capacity(len);
    for part in entries.iter().flat_map(|entry| [&entry.data, &entry.context]) {
        buffer.extend_from_slice(part);
    }
    count_copied(len, Reason::Gather);
    let mut buffer = buffer.freeze();
    for entry in entries {
        for part in [&mut entry.data, &mut entry.context] {
            *part = buffer.split_to(part.len());
        }
    }
    len
}
