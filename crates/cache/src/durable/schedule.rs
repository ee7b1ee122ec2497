//! Decides when a checkpoint is worth its cost, which grows with the index.
use std::io;
use std::time::{Duration, Instant};

use crate::durable::checkpoint;
use crate::durable::state::DurableState;
use crate::format::layout::ENTRIES_PER_PAGE;

/// How often the checkpoint thread checks whether a checkpoint or a flush is due, unless it is woken earlier.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// Delay before a failed checkpoint is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// How long a change may be only in the journal, which it does not survive if both copies of its block are damaged.
const MAX_CHANGE_AGE: Duration = Duration::from_hours(24);

/// Limits checkpoints that only save use counts to about 2 KiB a second on average.
const ENTRIES_PER_SECOND: u64 = 128;

/// Runs the checkpoint thread. Returns once the journal is stopped.
pub(crate) fn run(durable: &DurableState) {
    let mut schedule = CheckpointSchedule::new(Instant::now());
    let mut delay = CHECK_INTERVAL;
    while durable.committer.journal.wait_for_request(delay) {
        delay = CHECK_INTERVAL;
        if let Err(error) = schedule.step(durable, Instant::now()) {
            delay = RETRY_DELAY;
            durable.catalog.counters.io_errors.add(1);
            tracing::error!(%error, "a checkpoint could not be written; the journal keeps all changes until another attempt succeeds");
        }
    }
}

/// The state of the checkpoint thread.
pub(crate) struct CheckpointSchedule {
    written_at: Instant,
    /// The disk's count of failed flushes before the last checkpoint. `None` if that checkpoint failed.
    failed_flushes: Option<u64>,
    /// The journal's write position before this thread's last flush.
    flushed_head: u64,
}

impl CheckpointSchedule {
    pub(crate) fn new(now: Instant) -> Self {
        Self { written_at: now, failed_flushes: Some(0), flushed_head: 0 }
    }

    /// Writes a checkpoint if one is due. Otherwise flushes new changes, so that a power failure loses only recent objects.
    pub(crate) fn step(&mut self, durable: &DurableState, now: Instant) -> io::Result<()> {
        let journal = &durable.committer.journal;
        let index = &durable.catalog.index;
        let head = journal.head();
        let new_blocks = journal.blocks_to_replay();
        let failed_flushes = Some(*durable.disk.failed_flushes.lock());
        let is_due = journal.is_full()
            || has_grown_enough(new_blocks, durable.disk.layout.journal_blocks, index.len())
            || new_blocks > 0 && now - self.written_at >= MAX_CHANGE_AGE
            // A failed flush may have lost journal blocks, and a failed checkpoint has overwritten the older one.
            || failed_flushes != self.failed_flushes
            // Only a checkpoint deletes the rules of completed purges.
            || !durable.catalog.rules.swept_generations().is_empty();
        // Use counts are not journaled, so save them in an occasional checkpoint. If a crash lost them, a scan could evict the hot objects.
        let may_save_use_counts =
            is_due || (now - self.written_at).as_secs() >= index.len() / ENTRIES_PER_SECOND;
        if may_save_use_counts && index.take_use_counts_changed() || is_due {
            self.failed_flushes = None;
            checkpoint::write(durable)?;
            self.failed_flushes = failed_flushes;
            self.written_at = now;
        } else if new_blocks > 0 && head > self.flushed_head {
            durable.disk.flush()?;
            self.flushed_head = head;
        }
        Ok(())
    }
}

/// Whether the two copies of the journal's `new_blocks` are as large as a checkpoint of `entries`, or the ring needs room soon. The
/// committer wakes the checkpoint thread at a third of the ring, so the limit here must be lower.
fn has_grown_enough(new_blocks: u64, ring_blocks: u32, entries: u64) -> bool {
    // There are also a header and at least one page of segments.
    let checkpoint_blocks = entries.div_ceil(ENTRIES_PER_PAGE) + 2;
    2 * new_blocks >= checkpoint_blocks || new_blocks >= u64::from(ring_blocks / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_that_is_larger_than_the_ring_is_saved_before_the_ring_is_full() {
        assert!(!has_grown_enough(8000, 32_768, 13_000_000));
        assert!(has_grown_enough(32_768 / 3, 32_768, 13_000_000));
    }
}
