//! A size-limited queue of Raft entries that are committed but not yet applied.
use std::collections::VecDeque;

use crate::consensus::Committed;

/// Maximum number of entries in one batch for the applying thread.
const MAX_BATCH_ENTRIES: usize = 4096;
/// Maximum size in bytes of one batch of entries to apply. A single entry may exceed it.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// Number of backlog entries at which further append messages are deferred.
const MAX_BACKLOG_ENTRIES: usize = 64 << 10;
/// The backlog size in bytes at which further append messages are deferred.
const MAX_BACKLOG_BYTES: usize = 64 << 20;

/// A queue of committed entries that have not yet been passed to the thread that applies them.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    entries: VecDeque<Committed>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn extend(&mut self, committed: Vec<Committed>) {
        self.bytes += committed.iter().map(bytes_of).sum::<usize>();
        self.entries.extend(committed);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether the backlog has reached its limit in entries or in bytes.
    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= MAX_BACKLOG_ENTRIES || self.bytes >= MAX_BACKLOG_BYTES
    }

    /// Removes and returns the oldest entries, up to the limits of one batch. The first entry is included even if it exceeds the size
    /// limit.
    pub(super) fn take(&mut self) -> Vec<Committed> {
        let mut count = 0;
        let mut bytes = 0;
        for entry in self.entries.iter().take(MAX_BATCH_ENTRIES) {
            bytes += bytes_of(entry);
            if count > 0 && bytes > MAX_BATCH_BYTES {
                break;
            }
            count += 1;
        }
        let batch: Vec<_> = self.entries.drain(..count).collect();
        self.bytes -= batch.iter().map(bytes_of).sum::<usize>();
        batch
    }

    pub(super) fn requeue(&mut self, batch: Vec<Committed>) {
        self.bytes += batch.iter().map(bytes_of).sum::<usize>();
        for entry in batch.into_iter().rev() {
            self.entries.push_front(entry);
        }
    }
}

fn bytes_of(entry: &Committed) -> usize {
    match entry {
        Committed::Command { data, .. } => data.len(),
        Committed::Members { .. } => 0,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn commands(indices: std::ops::Range<u64>, len: usize) -> Vec<Committed> {
        let data = Bytes::from(vec![1; len]);
        indices.map(|index| Committed::Command { index, term: 1, data: data.clone() }).collect()
    }

    fn index(entry: &Committed) -> u64 {
        match entry {
            Committed::Command { index, .. } | Committed::Members { index, .. } => *index,
        }
    }

    #[test]
    fn the_backlog_is_taken_in_order_in_bounded_batches() {
        let mut backlog = Backlog::default();
        backlog.extend(commands(1..10_001, 10));
        let mut next = 1;
        while !backlog.is_empty() {
            let part = backlog.take();
            assert!(part.len() <= MAX_BATCH_ENTRIES);
            for entry in &part {
                assert_eq!(index(entry), next);
                next += 1;
            }
        }
        assert_eq!((next, backlog.bytes), (10_001, 0));
        // One entry of any size goes.
        backlog.extend(commands(1..4, MAX_BATCH_BYTES));
        let first = backlog.take();
        assert_eq!(first.len(), 1);
        backlog.requeue(first);
        assert_eq!((index(&backlog.take()[0]), backlog.bytes), (1, 2 * MAX_BATCH_BYTES));
    }

    #[test]
    fn it_is_full_by_entries_or_by_bytes() {
        let mut backlog = Backlog::default();
        backlog.extend(commands(0..MAX_BACKLOG_ENTRIES as u64 - 1, 0));
        assert!(!backlog.is_full());
        backlog.extend(commands(0..1, 0));
        assert!(backlog.is_full());
        let mut backlog = Backlog::default();
        backlog.extend(commands(0..16, MAX_BACKLOG_BYTES / 16));
        assert!(backlog.is_full());
        backlog.take();
        assert!(!backlog.is_full());
    }
}
