//! Tracks a log's index range and the term of each entry, without storing the entries' data.
use std::collections::VecDeque;

use raft::prelude::{Entry, HardState};

use super::{Batch, LogMark};
use crate::error::ClusterError;

/// The log's index range, terms and hard state, without the entries' data.
#[derive(Debug, Clone, Default)]
pub(super) struct LogOutline {
    /// The index of the last compacted entry. The log starts at `base + 1`.
    base: u64,
    base_term: u64,
    last_index: u64,
    /// The `(first index, term)` of each term in the log, in order.
    term_starts: VecDeque<(u64, u64)>,
    pub(super) hard_state: Option<HardState>,
    pub(super) mark: Option<LogMark>,
}

impl LogOutline {
    /// Creates the outline of an empty log that was compacted through index `base`. `base_term` is the term at that index.
    pub(super) fn with_base(base: u64, base_term: u64) -> Self {
        Self { base, base_term, last_index: base, ..Self::default() }
    }

    pub(super) fn base(&self) -> u64 {
        self.base
    }

    pub(super) fn last_index(&self) -> u64 {
        self.last_index
    }

    pub(super) fn last_term(&self) -> u64 {
        self.term_starts.back().map_or(self.base_term, |(_, term)| *term)
    }

    /// The term of an entry, if it is known.
    pub(super) fn term(&self, index: u64) -> Option<u64> {
        if index == self.base {
            return Some(self.base_term);
        }
        if index < self.base || index > self.last_index {
            return None;
        }
        let run = self.term_starts.partition_point(|(first_index, _)| *first_index <= index);
        self.term_starts.get(run.checked_sub(1)?).map(|(_, term)| *term)
    }

    /// Whether a snapshot at `mark` replaces the whole log. That is the case if the log does not have the snapshot's term at the snapshot's
    /// index.
    pub(super) fn is_replaced_by(&self, mark: &LogMark) -> bool {
        self.term(mark.index) != Some(mark.term)
    }

    /// Adds an entry after the last one.
    pub(super) fn push(&mut self, term: u64) {
        self.last_index += 1;
        if self.term_starts.back().is_none_or(|(_, last_term)| *last_term != term) {
            self.term_starts.push_back((self.last_index, term));
        }
    }

    /// Removes the entries at index `from` and above.
    pub(super) fn truncate(&mut self, from: u64) {
        let last_kept = from.saturating_sub(1);
        while self.term_starts.back().is_some_and(|(first_index, _)| *first_index > last_kept) {
            self.term_starts.pop_back();
        }
        self.last_index = self.last_index.min(last_kept);
        if self.base > last_kept {
            // The term at the new base is unknown, so use 0. The value is never read, because the compaction point must end up beyond this
            // base.
            self.base = last_kept;
            self.base_term = 0;
        }
    }

    /// Moves the compaction point to `mark`. If `replaces_log` is true, all entries are discarded.
    pub(super) fn set_mark(&mut self, mark: &LogMark, replaces_log: bool) {
        if replaces_log {
            self.term_starts.clear();
            self.base = mark.index;
            self.base_term = mark.term;
            self.last_index = mark.index;
        } else if mark.index > self.base && mark.index <= self.last_index {
            while self.term_starts.get(1).is_some_and(|(first_index, _)| *first_index <= mark.index)
            {
                self.term_starts.pop_front();
            }
            self.base = mark.index;
            self.base_term = mark.term;
        }
        self.mark = Some(mark.clone());
    }

    /// Updates the index range, terms and hard state after `batch` was written to the log.
    pub(super) fn apply_batch(&mut self, batch: &Batch<'_>) {
        if let Some(mark) = batch.snapshot {
            let replaces_log = self.is_replaced_by(mark);
            self.set_mark(mark, replaces_log);
        }
        for entry in batch.entries {
            if entry.index <= self.last_index {
                self.truncate(entry.index);
            }
            self.push(entry.term);
        }
        if let Some(state) = batch.hard_state {
            self.hard_state = Some(state.clone());
        }
    }

    /// Checks that `batch` leaves no gap in the log, overwrites no compacted entry, and does not move the compaction point backwards.
    pub(super) fn check(&self, batch: &Batch<'_>) -> Result<(), ClusterError> {
        let invalid =
            |reason: String| ClusterError::Invalid { what: "a batch for the log", reason };
        let mut base = self.base;
        let mut last_index = self.last_index;
        if let Some(mark) = batch.snapshot {
            let compacted_index = self.mark.as_ref().map_or(0, |mark| mark.index);
            if mark.index == 0 || mark.index < compacted_index {
                let reason = format!(
                    "its mark at {} is older than the one at {compacted_index}",
                    mark.index
                );
                return Err(invalid(reason));
            }
            base = mark.index;
            if self.is_replaced_by(mark) {
                last_index = mark.index;
            }
        }
        for Entry { index, .. } in batch.entries {
            if *index <= base || *index > last_index.saturating_add(1) {
                let reason = format!(
                    "entry {index} does not follow on {last_index}, with {base} being settled"
                );
                return Err(invalid(reason));
            }
            last_index = *index;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_of_entries_are_found_after_cuts_from_both_ends() {
        let mut shape = LogOutline::with_base(10, 2);
        for term in [2, 2, 3, 5, 5] {
            shape.push(term);
        }
        let terms: Vec<_> = (9..=16).map(|index| shape.term(index)).collect();
        assert_eq!(terms, [None, Some(2), Some(2), Some(2), Some(3), Some(5), Some(5), None]);
        shape.truncate(15);
        assert_eq!((shape.last_index(), shape.last_term()), (14, 5));
        let mark = LogMark { index: 13, term: 3, ..LogMark::default() };
        assert!(!shape.is_replaced_by(&mark));
        shape.set_mark(&mark, false);
        assert_eq!((shape.term(12), shape.term(13), shape.term(14)), (None, Some(3), Some(5)));
        let foreign = LogMark { index: 14, term: 4, ..LogMark::default() };
        assert!(shape.is_replaced_by(&foreign));
        shape.set_mark(&foreign, true);
        assert_eq!((shape.base(), shape.last_index(), shape.last_term()), (14, 14, 4));
    }
}
