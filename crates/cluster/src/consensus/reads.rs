//! Linearizable reads that wait for a majority to confirm the leader (Raft thesis, 6.4). One round of heartbeats confirms many reads.
use std::collections::VecDeque;

/// A caller-chosen ID that matches a linearizable read with its result.
pub type ReadToken = u64;

/// Maximum number of concurrent rounds in which a majority confirms the leader. Further requests wait for the next round.
const MAX_ROUNDS: usize = 4;

/// Pending linearizable reads, grouped by the heartbeat round that will confirm leadership for them.
#[derive(Debug, Default)]
pub(super) struct PendingReads {
    /// Reads that wait for the next round of leadership confirmation.
    queued_tokens: Vec<ReadToken>,
    rounds: VecDeque<(u64, Vec<ReadToken>)>,
    last_round: u64,
}

impl PendingReads {
    pub(super) fn enqueue(&mut self, token: ReadToken) {
        self.queued_tokens.push(token);
    }

    /// Starts a round of leadership confirmation for the waiting reads, and returns its read-index context for Raft. Returns `None` if no
    /// read is waiting or too many rounds are running.
    pub(super) fn begin_round(&mut self) -> Option<Vec<u8>> {
        if self.queued_tokens.is_empty() || self.rounds.len() >= MAX_ROUNDS {
            return None;
        }
        self.last_round += 1;
        self.rounds.push_back((self.last_round, std::mem::take(&mut self.queued_tokens)));
        Some(self.last_round.to_le_bytes().to_vec())
    }

    /// Completes the reads of the heartbeat round that `context` identifies, and of all earlier rounds, after a majority has confirmed
    /// leadership. Appends each read to `completed_reads` with `index` as its read index.
    pub(super) fn confirm_round(
        &mut self,
        context: &[u8],
        index: u64,
        completed_reads: &mut Vec<(ReadToken, Option<u64>)>,
    ) {
        let Ok(context) = context.try_into() else { return };
        let round = u64::from_le_bytes(context);
        while self.rounds.front().is_some_and(|(number, _)| *number <= round) {
            let Some((_, tokens)) = self.rounds.pop_front() else { return };
            completed_reads.extend(tokens.into_iter().map(|token| (token, Some(index))));
        }
    }

    /// Fails all reads: leadership has been lost, so no majority will confirm them.
    pub(super) fn fail_all(&mut self, completed_reads: &mut Vec<(ReadToken, Option<u64>)>) {
        let rounds = std::mem::take(&mut self.rounds);
        let queued_tokens = std::mem::take(&mut self.queued_tokens);
        let tokens = rounds.into_iter().flat_map(|(_, tokens)| tokens).chain(queued_tokens);
        completed_reads.extend(tokens.map(|token| (token, None)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_that_arrives_during_a_round_waits_for_the_next() {
        let mut reads = PendingReads::default();
        let mut done = Vec::new();
        reads.enqueue(1);
        reads.enqueue(2);
        let first = reads.begin_round().unwrap();
        assert_eq!(reads.begin_round(), None);
        reads.enqueue(3);
        let second = reads.begin_round().unwrap();
        reads.confirm_round(&first, 7, &mut done);
        assert_eq!(done, [(1, Some(7)), (2, Some(7))]);
        done.clear();
        reads.fail_all(&mut done);
        assert_eq!(done, [(3, None)]);
        done.clear();
        reads.confirm_round(&second, 9, &mut done);
        reads.confirm_round(b"short", 9, &mut done);
        assert!(done.is_empty());
    }

    #[test]
    fn rounds_are_bounded_and_nothing_is_lost() {
        let mut reads = PendingReads::default();
        let mut done = Vec::new();
        let mut last = None;
        for token in 0..100 {
            reads.enqueue(token);
            last = reads.begin_round().or(last);
        }
        assert_eq!(reads.rounds.len(), MAX_ROUNDS);
        reads.confirm_round(&last.unwrap(), 1, &mut done);
        let last = reads.begin_round().unwrap();
        reads.confirm_round(&last, 2, &mut done);
        assert_eq!(done.len(), 100);
    }
}
