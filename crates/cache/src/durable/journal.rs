//! Tracks the used range of the journal's ring buffer, and coordinates the committer with the checkpoint thread.
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// The number of blocks kept free between the journal's write position and the oldest block that recovery still needs.
const MARGIN_BLOCKS: u64 = 16;
/// How long a write to a full journal waits for a checkpoint to free space before it fails.
const FULL_JOURNAL_TIMEOUT: Duration = Duration::from_secs(30);

/// The position at which the journal continues after recovery.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResumePoint {
    /// The number of the next journal block to write.
    pub(crate) head: u64,
    /// The oldest journal block needed to recover from either stored checkpoint.
    pub(crate) oldest_needed_block: u64,
    /// The first block to replay after the newest checkpoint.
    pub(crate) replay_start: u64,
    /// The number of the newest checkpoint.
    pub(crate) checkpoint_number: u64,
    /// Whether the existing journal cannot simply be continued, for example because an interrupted write left stray blocks after its end.
    /// If so, both checkpoints must be rewritten before the next journal write.
    pub(crate) has_gap: bool,
    /// Whether the older checkpoint or a copy of a journal block is damaged. New checkpoints mend that, but the cache works without them.
    pub(crate) lacks_copy: bool,
    /// Whether changes may be missing in the middle of the journal, so that no entry of the index can be trusted.
    pub(crate) has_lost_changes: bool,
}

/// Tracks the write position of the journal's ring buffer, and the blocks that checkpoints still need.
#[derive(Debug)]
pub(crate) struct Journal {
    pub(crate) epoch: u64,
    /// The next block to write; every block below it is applied to the index.
    head: AtomicU64,
    retention: Mutex<Retention>,
    retention_changed: Condvar,
}

#[derive(Debug, Clone, Copy)]
struct Retention {
    /// The oldest journal block needed to recover from either stored checkpoint. Earlier blocks may be overwritten.
    oldest_needed_block: u64,
    /// The first block to replay after the newest checkpoint.
    replay_start: u64,
    /// The number of the newest checkpoint.
    checkpoint_number: u64,
    /// Whether a checkpoint was requested.
    checkpoint_requested: bool,
    /// Whether the committer waits for room in the journal.
    is_full: bool,
    should_stop: bool,
}

impl Journal {
    pub(crate) fn new(epoch: u64, resume: &ResumePoint) -> Self {
        let retention = Retention {
            oldest_needed_block: resume.oldest_needed_block,
            replay_start: resume.replay_start,
            checkpoint_number: resume.checkpoint_number,
            checkpoint_requested: false,
            is_full: false,
            should_stop: false,
        };
        Self {
            epoch,
            head: AtomicU64::new(resume.head),
            retention: Mutex::new(retention),
            retention_changed: Condvar::new(),
        }
    }

    /// Returns the number of the next journal block to write. All earlier blocks have been applied to the index.
    pub(crate) fn head(&self) -> u64 {
        self.head.load(Ordering::Acquire)
    }

    /// Advances the journal's write position to block `head`. All earlier blocks must have been applied to the index.
    pub(crate) fn mark_applied_below(&self, head: u64) {
        self.head.store(head, Ordering::Release);
    }

    /// Records that checkpoint `number`, whose replay begins at journal block `replay_start`, is durable. Journal blocks from before the
    /// previous checkpoint can now be reused.
    pub(crate) fn mark_checkpointed(&self, number: u64, replay_start: u64) {
        let mut retention = self.retention.lock();
        retention.checkpoint_number = number;
        retention.oldest_needed_block = retention.replay_start;
        retention.replay_start = replay_start;
        self.retention_changed.notify_all();
    }

    /// Returns the next checkpoint's sequence number. Even and odd checkpoints are written to two separate areas of the file.
    pub(crate) fn next_checkpoint(&self) -> u64 {
        self.retention.lock().checkpoint_number + 1
    }

    /// Waits until a checkpoint is requested or `timeout` has passed. Returns `false` if the checkpoint thread must stop.
    pub(crate) fn wait_for_request(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let mut retention = self.retention.lock();
        while !retention.checkpoint_requested && !retention.should_stop {
            if self.retention_changed.wait_until(&mut retention, deadline).timed_out() {
                break;
            }
        }
        retention.checkpoint_requested = false;
        !retention.should_stop
    }

    /// Wakes the checkpoint thread, which writes a checkpoint if one is due.
    pub(crate) fn request_checkpoint(&self) {
        self.retention.lock().checkpoint_requested = true;
        self.retention_changed.notify_all();
    }

    /// The number of blocks written since the newest checkpoint began.
    pub(crate) fn blocks_to_replay(&self) -> u64 {
        let retention = self.retention.lock();
        self.head() - retention.replay_start
    }

    /// Whether the committer waits for a checkpoint to make room.
    pub(crate) fn is_full(&self) -> bool {
        self.retention.lock().is_full
    }

    /// Wakes the checkpoint thread and tells it to stop.
    pub(crate) fn stop(&self) {
        self.retention.lock().should_stop = true;
        self.retention_changed.notify_all();
    }

    /// Waits until the journal, a ring buffer of `ring_blocks` blocks, has room for `blocks` more. Checkpoints free journal space, so one
    /// is requested early to make waiting rare. Fails after [`FULL_JOURNAL_TIMEOUT`].
    pub(crate) fn wait_for_space(&self, blocks: u64, ring_blocks: u64) -> io::Result<()> {
        let deadline = Instant::now() + FULL_JOURNAL_TIMEOUT;
        let mut retention = self.retention.lock();
        let head = self.head() + blocks;
        if head - retention.replay_start > ring_blocks / 3 && !retention.checkpoint_requested {
            retention.checkpoint_requested = true;
            self.retention_changed.notify_all();
        }
        let mut has_timed_out = false;
        while head + MARGIN_BLOCKS.min(ring_blocks / 8) - retention.oldest_needed_block
            > ring_blocks
        {
            if has_timed_out || retention.should_stop {
                retention.is_full = false;
                let message = "no checkpoint made room in the journal";
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            }
            // Request a checkpoint on every iteration, because one may not be enough. A checkpoint frees only the blocks that precede the
            // previous checkpoint.
            retention.checkpoint_requested = true;
            retention.is_full = true;
            self.retention_changed.notify_all();
            has_timed_out = self.retention_changed.wait_until(&mut retention, deadline).timed_out();
        }
        retention.is_full = false;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RING: u64 = 64;

    fn journal(from: u64, head: u64) -> Journal {
        let resume = ResumePoint {
            head,
            oldest_needed_block: from,
            replay_start: head,
            checkpoint_number: 2,
            has_gap: false,
            lacks_copy: false,
            has_lost_changes: false,
        };
        Journal::new(1, &resume)
    }

    /// Does what the checkpoint thread does.
    fn checkpoints(journal: &Journal) {
        while journal.wait_for_request(Duration::from_hours(1)) {
            if journal.is_full() {
                journal.mark_checkpointed(journal.next_checkpoint(), journal.head());
            }
        }
    }

    #[test]
    fn a_full_ring_asks_for_a_checkpoint_however_new_the_last_one_is() {
        // The newest checkpoint starts at the head. The one before it took long, and starts almost a ring behind.
        let journal = journal(10, 50);
        std::thread::scope(|scope| {
            scope.spawn(|| checkpoints(&journal));
            let room = journal.wait_for_space(17, RING);
            journal.stop();
            room.expect(
                "a checkpoint at the same block releases the blocks that the oldest one needs",
            );
        });
        assert!(!journal.is_full(), "it is no longer full");
    }

    #[test]
    fn waiting_for_room_ends_when_no_more_checkpoints_come() {
        let journal = journal(10, 50);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| journal.wait_for_space(17, RING));
            while !journal.is_full() {
                std::thread::yield_now();
            }
            journal.stop();
            assert!(waiting.join().expect("no panic").is_err());
        });
    }
}
