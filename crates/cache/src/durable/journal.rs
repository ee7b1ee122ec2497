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
    pub(crate) from: u64,
    /// The first block to replay after the newest checkpoint.
    pub(crate) newest: u64,
    /// The number of the newest checkpoint.
    pub(crate) number: u64,
    /// Whether the existing journal cannot simply be continued, for example because an interrupted write left stray blocks after its end.
    /// If so, both checkpoints must be rewritten before the next journal write.
    pub(crate) gap: bool,
    /// Whether changes may be missing in the middle of the journal, so that no entry of the index can be trusted.
    pub(crate) lost: bool,
}

/// Tracks the write position of the journal's ring buffer, and the blocks that checkpoints still need.
#[derive(Debug)]
pub(crate) struct Journal {
    pub(crate) epoch: u64,
    /// The next block to write; every block below it is applied to the index.
    head: AtomicU64,
    retention: Mutex<Retention>,
    moved: Condvar,
}

#[derive(Debug, Clone, Copy)]
struct Retention {
    /// The oldest journal block needed to recover from either stored checkpoint. Earlier blocks may be overwritten.
    from: u64,
    /// The first block to replay after the newest checkpoint.
    newest: u64,
    /// The number of the newest checkpoint.
    number: u64,
    /// Whether a checkpoint was requested.
    wanted: bool,
    /// Whether the committer waits for room in the journal.
    full: bool,
    stop: bool,
}

impl Journal {
    pub(crate) fn new(epoch: u64, resume: &ResumePoint) -> Self {
        let retention = Retention {
            from: resume.from,
            newest: resume.newest,
            number: resume.number,
            wanted: false,
            full: false,
            stop: false,
        };
        Self {
            epoch,
            head: AtomicU64::new(resume.head),
            retention: Mutex::new(retention),
            moved: Condvar::new(),
        }
    }

    /// Returns the number of the next journal block to write. All earlier blocks have been applied to the index.
    pub(crate) fn head(&self) -> u64 {
        self.head.load(Ordering::Acquire)
    }

    /// Notes that every block below `head` is applied to the index.
    pub(crate) fn mark_applied_below(&self, head: u64) {
        self.head.store(head, Ordering::Release);
    }

    /// Records that checkpoint `number`, whose replay begins at journal block `start`, is durable. Journal blocks from before the previous
    /// checkpoint can now be reused.
    pub(crate) fn mark_checkpointed(&self, number: u64, start: u64) {
        let mut retention = self.retention.lock();
        retention.number = number;
        retention.from = retention.newest;
        retention.newest = start;
        self.moved.notify_all();
    }

    /// Returns the next checkpoint's sequence number. Even and odd checkpoints are written to two separate areas of the file.
    pub(crate) fn next_checkpoint(&self) -> u64 {
        self.retention.lock().number + 1
    }

    /// Waits until a checkpoint is requested or `at_most` has passed. Returns `false` if the checkpoint thread must stop.
    pub(crate) fn wait_for_request(&self, at_most: Duration) -> bool {
        let deadline = Instant::now() + at_most;
        let mut retention = self.retention.lock();
        while !retention.wanted && !retention.stop {
            if self.moved.wait_until(&mut retention, deadline).timed_out() {
                break;
            }
        }
        retention.wanted = false;
        !retention.stop
    }

    /// Requests a checkpoint.
    pub(crate) fn request_checkpoint(&self) {
        self.retention.lock().wanted = true;
        self.moved.notify_all();
    }

    /// Whether a new checkpoint is needed, because the journal has grown since the last checkpoint or is full.
    pub(crate) fn needs_checkpoint(&self) -> bool {
        let retention = self.retention.lock();
        self.head() > retention.newest || retention.full
    }

    /// Wakes the checkpoint thread and tells it to stop.
    pub(crate) fn stop(&self) {
        self.retention.lock().stop = true;
        self.moved.notify_all();
    }

    /// Waits until the journal, a ring buffer of `ring` blocks, has room for `blocks` more. Checkpoints free journal space, so one is
    /// requested early to make waiting rare. Fails after [`FULL_JOURNAL_TIMEOUT`].
    pub(crate) fn wait_for_space(&self, blocks: u64, ring: u64) -> io::Result<()> {
        let deadline = Instant::now() + FULL_JOURNAL_TIMEOUT;
        let mut retention = self.retention.lock();
        let head = self.head() + blocks;
        if head - retention.newest > ring / 3 && !retention.wanted {
            retention.wanted = true;
            self.moved.notify_all();
        }
        let mut late = false;
        while head + MARGIN_BLOCKS.min(ring / 8) - retention.from > ring {
            if late || retention.stop {
                retention.full = false;
                let what = "no checkpoint made room in the journal";
                return Err(io::Error::new(io::ErrorKind::TimedOut, what));
            }
            // Request a checkpoint on every iteration, because one may not be enough. A checkpoint frees only the blocks that precede the
            // previous checkpoint.
            retention.wanted = true;
            retention.full = true;
            self.moved.notify_all();
            late = self.moved.wait_until(&mut retention, deadline).timed_out();
        }
        retention.full = false;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RING: u64 = 64;

    fn journal(from: u64, head: u64) -> Journal {
        let resume = ResumePoint { head, from, newest: head, number: 2, gap: false, lost: false };
        Journal::new(1, &resume)
    }

    /// Does what the checkpoint thread does.
    fn checkpoints(journal: &Journal) {
        while journal.wait_for_request(Duration::from_hours(1)) {
            if journal.needs_checkpoint() {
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
        assert!(!journal.needs_checkpoint(), "it is no longer full");
    }

    #[test]
    fn waiting_for_room_ends_when_no_more_checkpoints_come() {
        let journal = journal(10, 50);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| journal.wait_for_space(17, RING));
            while !journal.needs_checkpoint() {
                std::thread::yield_now();
            }
            journal.stop();
            assert!(waiting.join().expect("no panic").is_err());
        });
    }
}
