//! [`SaveState`]: decides when a ledger is written to its file, and whether a term has to wait for that. No I/O.
//!
//! The invariant: a file that has a number also has the checksum of each term that this node has ended under that number. The terms of
//! other members are in their files, so only all files together let a download go on.
use std::time::Duration;

use tokio::time::Instant;

use super::ledger::{SavedLedger, TermLedger};
use crate::store::ledger_files::WriteOutcome;

/// A ledger in use is written again after this time, because old files are removed.
const REWRITE_AFTER: Duration = Duration::from_mins(10);

#[derive(Debug, Default)]
pub(super) struct SaveState {
    /// The content of the file.
    saved: SavedLedger,
    /// `None`: not in this run.
    written: Option<Instant>,
    pub(super) writer: WriterState,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum WriterState {
    #[default]
    Idle,
    Writing,
    /// The file can be neither replaced nor removed.
    Stuck,
    /// No file has a number that is in use, and none will be written.
    Off,
}

/// What has to happen before a client gets the end of a term.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SaveStep {
    Done,
    Write,
    Wait,
}

impl SaveState {
    pub(super) fn new(saved: SavedLedger, writer: WriterState) -> Self {
        Self { saved, written: None, writer }
    }

    /// The next step until a restart cannot bring back the number with fewer than `terms` checksums. The last resort is to end the number.
    pub(super) fn step(&mut self, ledger: &mut TermLedger, number: u64, terms: u64) -> SaveStep {
        if !ledger.numbers.contains(&number) || self.saved.covers(number, terms) {
            return SaveStep::Done;
        }
        match self.writer {
            WriterState::Idle => SaveStep::Write,
            WriterState::Writing => SaveStep::Wait,
            WriterState::Off => SaveStep::Done,
            WriterState::Stuck => {
                ledger.void();
                self.writer = WriterState::Off;
                SaveStep::Done
            }
        }
    }

    /// Whether the file should be written although no term waits for it. `members` are the other ones that answer.
    pub(super) fn is_due(&self, ledger: &TermLedger, members: &[u64], now: Instant) -> bool {
        // Numbers that wait for the other members have to stay in the file.
        if ledger.numbers.is_empty() {
            return ledger.round != self.saved.round;
        }
        ledger.numbers != self.saved.numbers
            || members != self.saved.members
            || self.written.is_none_or(|then| now.duration_since(then) >= REWRITE_AFTER)
    }

    /// Notes the end of a write.
    pub(super) fn finish(&mut self, content: SavedLedger, outcome: WriteOutcome, now: Instant) {
        match outcome {
            WriteOutcome::Written => {
                *self = Self { saved: content, written: Some(now), writer: WriterState::Idle };
            }
            WriteOutcome::Absent => self.writer = WriterState::Off,
            WriteOutcome::Unknown => self.writer = WriterState::Stuck,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A ledger with the number 1 and two checksums, of which the first one is saved.
    fn half_saved(now: Instant) -> (TermLedger, SaveState) {
        let mut ledger = TermLedger::default();
        let mut state = SaveState::default();
        ledger.numbers.insert(1);
        ledger.note(0, 7);
        state.finish(ledger.to_saved(vec![2]), WriteOutcome::Written, now);
        ledger.note(1, 8);
        (ledger, state)
    }

    #[test]
    fn a_term_does_not_end_while_a_file_may_have_its_number_without_it() {
        for outcome in [WriteOutcome::Written, WriteOutcome::Absent, WriteOutcome::Unknown] {
            let (mut ledger, mut state) = half_saved(Instant::now());
            assert_eq!(state.step(&mut ledger, 1, 2), SaveStep::Write);
            state.writer = WriterState::Writing;
            assert_eq!(state.step(&mut ledger, 1, 1), SaveStep::Done);
            assert_eq!(state.step(&mut ledger, 1, 2), SaveStep::Wait);
            state.finish(ledger.to_saved(vec![2]), outcome, Instant::now());
            assert_eq!(state.step(&mut ledger, 1, 2), SaveStep::Done);
            assert_eq!(ledger.numbers.is_empty(), outcome == WriteOutcome::Unknown);

            ledger.numbers.insert(5);
            state.step(&mut ledger, 5, 0);
            assert!(ledger.numbers.contains(&5), "the next download goes on");
        }
    }

    #[test]
    fn a_file_follows_the_members_and_the_round_and_stays_young() {
        let now = Instant::now();
        let (mut ledger, state) = half_saved(now);
        assert!(!state.is_due(&ledger, &[2], now));
        assert!(!state.is_due(&TermLedger::restore(&state.saved), &[], now));
        assert!(state.is_due(&ledger, &[], now));
        assert!(state.is_due(&ledger, &[2], now + REWRITE_AFTER));
        ledger.void();
        assert!(state.is_due(&ledger, &[2], now));
    }
}
