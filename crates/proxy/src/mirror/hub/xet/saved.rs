//! [`SaveState`]: decides when a file's list of range checksums is written to disk, and whether a response must wait for the
//! write. No I/O.
//!
//! Invariant: if the saved state has a list ID, it also has the checksum of every term (byte range) that this node has fully sent under
//! that ID. Other members save the terms that they sent, so continuing a download requires the saved state of all members.
use std::time::Duration;

use tokio::time::Instant;

use super::checksum_list::{SavedChecksumList, XetChecksumList};
use crate::store::xet_state_files::WriteOutcome;

/// How often a checksum file that is in use is rewritten, so that the cleanup of old files does not remove it.
const REWRITE_AFTER: Duration = Duration::from_mins(10);
/// The delay before retrying a failed write of the checksum file.
const RETRY_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct SaveState {
    /// The state that was last written to, or loaded from, the checksum file.
    saved: SavedChecksumList,
    /// When the file was last written. `None` if this run has not written it.
    written_at: Option<Instant>,
    /// When the last write failed. `None` if it succeeded, or while a retry is running.
    failed_at: Option<Instant>,
    pub(super) writer: WriterState,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum WriterState {
    #[default]
    Idle,
    Writing,
    /// The disk may hold outdated checksums. Either a write timed out, or both replacing and removing the checksum file failed.
    Stuck,
    /// Saving has failed, and responses no longer wait for it. This is safe because the disk holds no state from which a current download
    /// could be resumed.
    Off,
}

/// The action needed to save a checksum before the last bytes of its range are sent to the client.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SaveStep {
    Done,
    Write,
    Wait,
}

impl SaveState {
    pub(super) fn new(saved: SavedChecksumList, writer: WriterState) -> Self {
        Self { saved, written_at: None, failed_at: None, writer }
    }

    /// Returns the next action needed to save at least `term_count` checksums. `list_id` is the ID by which a download refers to
    /// `checksum_list`. If the disk may hold outdated checksums that cannot be replaced or
    /// removed, resets `checksum_list`. Downloads that depend on it then fail.
    pub(super) fn next_step(
        &mut self,
        checksum_list: &mut XetChecksumList,
        list_id: u64,
        term_count: u64,
    ) -> SaveStep {
        if !checksum_list.ids.contains(&list_id) || self.saved.covers(list_id, term_count) {
            return SaveStep::Done;
        }
        match self.writer {
            WriterState::Idle => SaveStep::Write,
            WriterState::Writing => SaveStep::Wait,
            WriterState::Off => SaveStep::Done,
            WriterState::Stuck => {
                checksum_list.invalidate();
                self.writer = WriterState::Off;
                SaveStep::Done
            }
        }
    }

    /// Whether the checksum file should be written even though no response is waiting for it. `members` holds the IDs of the other
    /// reachable members.
    pub(super) fn is_due(
        &self,
        checksum_list: &XetChecksumList,
        members: &[u64],
        now: Instant,
    ) -> bool {
        if let Some(failed_at) = self.failed_at {
            return now.duration_since(failed_at) >= RETRY_DELAY;
        }
        // If no list ID is active, write only after verification has restarted. A write would drop the restored IDs that still await
        // confirmation from the other members.
        if checksum_list.ids.is_empty() {
            return checksum_list.round != self.saved.round;
        }
        checksum_list.ids != self.saved.numbers
            || checksum_list.tokens != self.saved.tokens
            || members != self.saved.members
            || self
                .written_at
                .is_none_or(|written_at| now.duration_since(written_at) >= REWRITE_AFTER)
    }

    /// Starts a write of the checksum file, and returns the content to write. Returns `None` if a write is running or saving is disabled.
    pub(super) fn begin_write(
        &mut self,
        checksum_list: &XetChecksumList,
        members: Vec<u64>,
    ) -> Option<SavedChecksumList> {
        let mut content = checksum_list.to_saved(members);
        if self.writer == WriterState::Idle {
            self.writer = WriterState::Writing;
        } else {
            self.failed_at.take()?;
            // Save no list IDs. This retry only tests the disk and responses do not wait for it, so the saved checksums may be
            // incomplete.
            content.numbers.clear();
        }
        Some(content)
    }

    /// Marks a running write as stuck, so that responses stop waiting for it.
    pub(super) fn stop_waiting(&mut self) {
        if self.writer == WriterState::Writing {
            self.writer = WriterState::Stuck;
        }
    }

    /// Records the outcome of writing `content` to the checksum file.
    pub(super) fn finish_write(
        &mut self,
        content: SavedChecksumList,
        outcome: WriteOutcome,
        now: Instant,
    ) {
        self.failed_at = Some(now);
        match outcome {
            WriteOutcome::Written => {
                *self = Self { saved: content, written_at: Some(now), ..Self::default() };
            }
            WriteOutcome::Absent => self.writer = WriterState::Off,
            WriteOutcome::Unknown => self.stop_waiting(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A list with the number 1 and two checksums, of which the first one is saved.
    fn half_saved(now: Instant) -> (XetChecksumList, SaveState) {
        let mut checksum_list = XetChecksumList::default();
        let mut state = SaveState::default();
        checksum_list.ids.insert(1);
        checksum_list.record_checksum(0, 7);
        state.finish_write(checksum_list.to_saved(vec![2]), WriteOutcome::Written, now);
        checksum_list.record_checksum(1, 8);
        (checksum_list, state)
    }

    #[test]
    fn a_term_does_not_end_while_a_file_may_have_its_number_without_it() {
        for outcome in [WriteOutcome::Written, WriteOutcome::Absent, WriteOutcome::Unknown] {
            let (mut checksum_list, mut state) = half_saved(Instant::now());
            assert_eq!(state.next_step(&mut checksum_list, 1, 2), SaveStep::Write);
            state.writer = WriterState::Writing;
            assert_eq!(state.next_step(&mut checksum_list, 1, 1), SaveStep::Done);
            assert_eq!(state.next_step(&mut checksum_list, 1, 2), SaveStep::Wait);
            state.finish_write(checksum_list.to_saved(vec![2]), outcome, Instant::now());
            assert_eq!(state.next_step(&mut checksum_list, 1, 2), SaveStep::Done);
            assert_eq!(checksum_list.ids.is_empty(), outcome == WriteOutcome::Unknown);

            checksum_list.ids.insert(5);
            state.next_step(&mut checksum_list, 5, 0);
            assert!(checksum_list.ids.contains(&5), "the next download goes on");
        }
    }

    #[test]
    fn saving_resumes_after_failures_that_end_no_further_download() {
        for failure in [WriteOutcome::Absent, WriteOutcome::Unknown] {
            let mut now = Instant::now();
            let (mut checksum_list, mut state) = half_saved(now);
            let content = state.begin_write(&checksum_list, vec![2]).unwrap();
            state.finish_write(content, failure, now);
            state.next_step(&mut checksum_list, 1, 2);
            checksum_list.ids.insert(5);
            for outcome in [failure, WriteOutcome::Written] {
                assert!(!state.is_due(&checksum_list, &[2], now));
                now += RETRY_DELAY;
                assert!(state.is_due(&checksum_list, &[2], now));
                let content = state.begin_write(&checksum_list, vec![2]).unwrap();
                assert!(
                    content.numbers.is_empty()
                        && state.begin_write(&checksum_list, vec![2]).is_none()
                );
                assert_eq!(state.next_step(&mut checksum_list, 5, 0), SaveStep::Done);
                state.finish_write(content, outcome, now);
            }
            assert_eq!(state.next_step(&mut checksum_list, 5, 0), SaveStep::Write);
        }
    }

    #[test]
    fn a_file_follows_the_members_and_the_round_and_stays_young() {
        let now = Instant::now();
        let (mut checksum_list, state) = half_saved(now);
        assert!(!state.is_due(&checksum_list, &[2], now));
        assert!(!state.is_due(&XetChecksumList::restore(&state.saved), &[], now));
        assert!(state.is_due(&checksum_list, &[], now));
        assert!(state.is_due(&checksum_list, &[2], now + REWRITE_AFTER));
        checksum_list.invalidate();
        assert!(state.is_due(&checksum_list, &[2], now));
    }
}
