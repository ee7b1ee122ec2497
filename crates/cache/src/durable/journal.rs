//! The position of the journal's ring, and how the committer and the checkpoints wait for each other.
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// Blocks kept free between the head and the oldest needed block.
const MARGIN_BLOCKS: u64 = 16;
/// How long the journal may wait for checkpoints to make room.
const ROOM_WAIT: Duration = Duration::from_secs(30);

/// The position at which the journal continues after recovery.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResumePoint {
    /// The number of the next journal block to write.
    pub(crate) head: u64,
    /// The oldest block that a checkpoint still needs.
    pub(crate) from: u64,
    /// The first block to replay after the newest checkpoint.
    pub(crate) newest: u64,
    /// The number of the newest checkpoint.
    pub(crate) number: u64,
    /// Whether blocks of an interrupted run lie ahead. Both checkpoints must then be rewritten before the journal is.
    pub(crate) gap: bool,
    /// Whether changes may be missing in the middle of the journal, so that no entry of the index can be trusted.
    pub(crate) lost: bool,
}

/// The position of the journal's ring.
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
    /// The oldest block that a checkpoint still needs.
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

    /// The block for the next change. All earlier blocks are applied.
    pub(crate) fn head(&self) -> u64 {
        self.head.load(Ordering::Acquire)
    }

    /// Notes that every block below `head` is applied to the index.
    pub(crate) fn applied_below(&self, head: u64) {
        self.head.store(head, Ordering::Release);
    }

    /// Notes that a checkpoint that starts at `start` is on the medium. The one before it is now the oldest.
    pub(crate) fn checkpointed(&self, number: u64, start: u64) {
        let mut retention = self.retention.lock();
        retention.number = number;
        retention.from = retention.newest;
        retention.newest = start;
        self.moved.notify_all();
    }

    /// The number that the next checkpoint gets; its parity picks the slot.
    pub(crate) fn next_checkpoint(&self) -> u64 {
        self.retention.lock().number + 1
    }

    /// Waits until a checkpoint is requested. `false`: it is time to stop.
    pub(crate) fn wait_until_wanted(&self, at_most: Duration) -> bool {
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
    pub(crate) fn want_checkpoint(&self) {
        self.retention.lock().wanted = true;
        self.moved.notify_all();
    }

    /// Whether a checkpoint is useful: there were changes since the newest one, or the journal is full until the oldest
    /// one is replaced.
    pub(crate) fn is_behind(&self) -> bool {
        let retention = self.retention.lock();
        self.head() > retention.newest || retention.full
    }

    /// Ends the checkpoint thread's waiting.
    pub(crate) fn stop(&self) {
        self.retention.lock().stop = true;
        self.moved.notify_all();
    }

    /// Waits until a ring of `ring` blocks has room for `blocks` more. Requests checkpoints early enough to avoid the
    /// wait.
    pub(crate) fn make_room(&self, blocks: u64, ring: u64) -> io::Result<()> {
        let deadline = Instant::now() + ROOM_WAIT;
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
            // Requested each time, because a checkpoint releases only the blocks before the previous one, and that may
            // be none.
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
        while journal.wait_until_wanted(Duration::from_hours(1)) {
            if journal.is_behind() {
                journal.checkpointed(journal.next_checkpoint(), journal.head());
            }
        }
    }

    #[test]
    fn a_full_ring_asks_for_a_checkpoint_however_new_the_last_one_is() {
        // The newest checkpoint starts at the head. The one before it took long, and starts almost a ring behind.
        let journal = journal(10, 50);
        std::thread::scope(|scope| {
            scope.spawn(|| checkpoints(&journal));
            let room = journal.make_room(17, RING);
            journal.stop();
            room.expect(
                "a checkpoint at the same block releases the blocks that the oldest one needs",
            );
        });
        assert!(!journal.is_behind(), "it is no longer full");
    }

    #[test]
    fn waiting_for_room_ends_when_no_more_checkpoints_come() {
        let journal = journal(10, 50);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| journal.make_room(17, RING));
            while !journal.is_behind() {
                std::thread::yield_now();
            }
            journal.stop();
            assert!(waiting.join().expect("no panic").is_err());
        });
    }
}
