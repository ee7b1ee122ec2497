//! Which windows are in memory, and which frame is evicted next.
//!
//! The policy is W-TinyLFU. A new frame is on *probation*, in the order of arrival, so that its first readers find it. At the end of
//! that, it takes the place of a *protected* frame only if its bytes were read more often. So a scan displaces no hot frame, and of a
//! loop over more bytes than fit, a part stays.
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::uses::{ReaderId, UseCount, UseHistory};
use crate::sys::arena::{FRAME_BYTES, Frame, FrameBytes, FrameSpace};

/// Frames in which short windows find room. With more of them, less of each is left over.
const SHARED_FRAMES: usize = 16;
/// Protected frames of which the least used one is compared with a frame on probation.
const SAMPLES: usize = 4;
/// The worth of a frame whose bytes were read once.
const READ_ONCE: u64 = FRAME_BYTES as u64;
/// The first reader of a window that was never on the disk only.
const WRITER: u64 = u64::MAX;

/// A window of a body. The number of a body stays the same when its parts are moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct WindowKey {
    pub(crate) body: u64,
    pub(crate) number: u64,
}

/// Where bytes came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Memory,
    Disk,
}

#[derive(Debug)]
struct Window {
    bytes: FrameBytes,
    uses: UseCount,
    /// 0: none yet.
    first_reader: AtomicU64,
    last_reader: AtomicU64,
}

/// A frame that has windows, or room for them.
#[derive(Debug)]
struct Resident {
    frame: Arc<Frame>,
    windows: Vec<WindowKey>,
    queue: Queue,
    /// Its key in that queue.
    turn: u64,
}

#[derive(Debug, Clone, Copy)]
enum Queue {
    Probation,
    Protected,
}

/// The windows in memory. Frames are named by their index.
#[derive(Debug, Default)]
pub(super) struct FrameTable {
    windows: HashMap<WindowKey, Window>,
    frames: HashMap<usize, Resident>,
    /// Oldest first.
    queues: [BTreeMap<u64, usize>; 2],
    next_turn: u64,
    shared: Vec<Arc<Frame>>,
    history: UseHistory,
}

/// How many of `limit` frames are on probation, at least.
pub(super) fn probation_frames(limit: usize) -> usize {
    limit.div_ceil(4)
}

impl WindowKey {
    /// The number of a body is random already.
    fn mixed(self) -> u64 {
        self.body.wrapping_add(self.number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }
}

impl FrameTable {
    pub(super) fn peek(&self, key: WindowKey) -> Option<&FrameBytes> {
        self.windows.get(&key).map(|window| &window.bytes)
    }

    /// As [`Frames::find`](super::Frames::find).
    pub(super) fn find(
        &self,
        key: WindowKey,
        range: Range<usize>,
        reader: ReaderId,
    ) -> Option<(FrameBytes, Origin)> {
        let (window, reader) = (self.windows.get(&key)?, reader.get());
        let bytes = window.bytes.slice(range)?;
        let first = window.first_reader.load(Ordering::Relaxed);
        if first == 0 {
            window.first_reader.store(reader, Ordering::Relaxed);
        }
        if first != reader && window.last_reader.swap(reader, Ordering::Relaxed) != reader {
            self.history.add(&window.uses);
        }
        Some((bytes, if first == 0 || first == reader { Origin::Disk } else { Origin::Memory }))
    }

    pub(super) fn insert(&mut self, key: WindowKey, bytes: FrameBytes, from: Origin, limit: usize) {
        if let Some(window) = self.windows.get_mut(&key)
            && Arc::ptr_eq(window.bytes.frame(), bytes.frame())
        {
            // More of it has arrived.
            window.bytes = bytes;
            return;
        }
        self.remove(key);
        self.admit(bytes.frame(), limit).windows.push(key);
        let first_reader = AtomicU64::new(if from == Origin::Disk { 0 } else { WRITER });
        let (uses, last_reader) = (self.history.recall(key.mixed()), AtomicU64::new(0));
        self.windows.insert(key, Window { bytes, uses, first_reader, last_reader });
        self.history.fit(self.frames.len(), self.windows.len());
    }

    /// Removes a window, and its frame with the last one.
    pub(super) fn remove(&mut self, key: WindowKey) {
        let Some(window) = self.windows.remove(&key) else { return };
        let index = window.bytes.frame().index();
        let Some(resident) = self.frames.get_mut(&index) else { return };
        resident.windows.retain(|own| *own != key);
        if resident.windows.is_empty() {
            self.drop_frame(index);
        }
    }

    /// Room for a short window in the shared frame that it fills best.
    pub(super) fn cut_shared(&mut self, len: usize) -> Option<FrameSpace> {
        let fitting = self.shared.iter().filter(|frame| frame.room() >= len);
        fitting.min_by_key(|frame| frame.room())?.cut(len)
    }

    /// Lets short windows have the rest of a frame.
    pub(super) fn share(&mut self, frame: Arc<Frame>, limit: usize) {
        self.admit(&frame, limit);
        self.shared.push(frame);
        if self.shared.len() > SHARED_FRAMES {
            self.shared.sort_unstable_by_key(|frame| std::cmp::Reverse(frame.room()));
            self.shared.pop();
        }
    }

    /// Evicts one frame, where `limit` may stay. `false`: all are lent.
    pub(super) fn evict(&mut self, limit: usize) -> bool {
        let is_due = self.len(Queue::Probation) >= probation_frames(limit);
        let candidate = self.oldest(Queue::Probation);
        let victim = match (candidate, self.least_used()) {
            (Some(candidate), Some((protected, worth))) if is_due => {
                // Among frames that were read once, the newer one stays.
                if worth <= READ_ONCE || worth < self.worth(candidate) {
                    self.enqueue(candidate, Queue::Protected);
                    protected
                } else {
                    candidate
                }
            }
            (_, Some((protected, _))) => protected,
            (Some(candidate), None) => candidate,
            (None, None) => return false,
        };
        self.drop_frame(victim);
        true
    }

    /// The record of a frame, which is put on probation if it has none.
    fn admit(&mut self, frame: &Arc<Frame>, limit: usize) -> &mut Resident {
        let probation = probation_frames(limit);
        if self.len(Queue::Probation) > probation
            && self.len(Queue::Protected) < limit - probation
            && let Some((_, &oldest)) = self.queues[Queue::Probation as usize].first_key_value()
        {
            self.enqueue(oldest, Queue::Protected);
        }
        self.frames.entry(frame.index()).or_insert_with(|| {
            let (queue, turn) = (Queue::Probation, self.next_turn);
            self.next_turn += 1;
            self.queues[queue as usize].insert(turn, frame.index());
            Resident { frame: frame.clone(), windows: Vec::new(), queue, turn }
        })
    }

    fn len(&self, queue: Queue) -> usize {
        self.queues[queue as usize].len()
    }

    /// Moves a frame to the end of a queue.
    fn enqueue(&mut self, index: usize, queue: Queue) {
        let Some(resident) = self.frames.get_mut(&index) else { return };
        self.queues[resident.queue as usize].remove(&resident.turn);
        (resident.queue, resident.turn) = (queue, self.next_turn);
        self.queues[queue as usize].insert(self.next_turn, index);
        self.next_turn += 1;
    }

    /// The first frame of a queue that is not lent. Lent ones go to its end.
    fn oldest(&mut self, queue: Queue) -> Option<usize> {
        for _ in 0..self.len(queue) {
            let (_, &index) = self.queues[queue as usize].first_key_value()?;
            if !self.frames.get(&index)?.frame.is_lent() {
                return Some(index);
            }
            self.enqueue(index, queue);
        }
        None
    }

    /// The least used of the next protected frames, with its worth. The next call looks at others.
    fn least_used(&mut self) -> Option<(usize, u64)> {
        let mut least: Option<(usize, u64)> = None;
        for _ in 0..SAMPLES {
            let Some(index) = self.oldest(Queue::Protected) else { break };
            self.enqueue(index, Queue::Protected);
            let worth = self.worth(index);
            least = least.filter(|(_, least)| *least <= worth).or(Some((index, worth)));
            if worth <= READ_ONCE {
                break;
            }
        }
        least
    }

    /// The bytes of a frame that were read lately.
    fn worth(&self, index: usize) -> u64 {
        let keys = self.frames.get(&index).into_iter().flat_map(|resident| &resident.windows);
        let windows = keys.filter_map(|key| self.windows.get(key));
        windows.map(|own| own.bytes.len() as u64 * u64::from(self.history.count(&own.uses))).sum()
    }

    fn drop_frame(&mut self, index: usize) {
        let Some(resident) = self.frames.remove(&index) else { return };
        self.queues[resident.queue as usize].remove(&resident.turn);
        self.shared.retain(|frame| frame.index() != index);
        for key in resident.windows {
            if let Some(window) = self.windows.remove(&key) {
                self.history.remember(key.mixed(), &window.uses);
            }
        }
    }
}

#[cfg(test)]
#[cfg(not(any(miri, loom)))]
mod tests {
    use super::*;
    use crate::frames::{FRAME_WINDOW, Frames};

    const LIMIT: u64 = 32;

    /// Frames, and the number of their last reader.
    struct Trial(Frames, u64);

    impl Trial {
        fn new() -> Self {
            let frames = Frames::new(LIMIT * FRAME_WINDOW);
            frames.set_limit(LIMIT * FRAME_WINDOW);
            Self(frames, 0)
        }

        /// Reads each window of a body in two steps, and counts those that were in memory. No page is touched.
        fn read(&mut self, body: u64, windows: u64) -> u64 {
            self.1 += 1;
            let (frames, reader) = (&self.0, ReaderId::new(self.1).expect("not zero"));
            let is_hit = |number: &u64| {
                let key =
                    WindowKey { body: body.wrapping_mul(0xd6e8_feb8_6659_fd93), number: *number };
                if !frames.has(key, FRAME_BYTES) {
                    let mut space = frames.space(FRAME_BYTES).expect("a frame");
                    space.advance(FRAME_BYTES);
                    frames.keep(key, space.filled(), Origin::Disk);
                }
                frames.find(key, 0..1, reader);
                frames.find(key, 1..2, reader).expect("kept").1 == Origin::Memory
            };
            let hits = (0..windows).filter(is_hit).count() as u64;
            assert!(frames.resident() <= frames.limit());
            hits
        }
    }

    #[test]
    fn a_scan_of_any_length_displaces_no_hot_frame() {
        let mut trial = Trial::new();
        assert_eq!([trial.read(1, 20), trial.read(1, 20)], [0, 20]);
        trial.read(2, 100 * LIMIT);
        assert_eq!(trial.read(1, 20), 20);
    }

    #[test]
    fn among_bodies_that_were_read_once_the_newest_stay() {
        let mut trial = Trial::new();
        trial.read(1, 3 * LIMIT);
        trial.read(2, LIMIT - 1);
        assert_eq!(trial.read(2, LIMIT - 1), LIMIT - 1);
    }

    #[test]
    fn a_part_of_a_loop_stays() {
        let mut trial = Trial::new();
        let hits: u64 = (0..10).map(|_| trial.read(1, 2 * LIMIT)).skip(5).sum();
        assert!(hits >= 5 * LIMIT / 2, "{hits}");
    }

    #[test]
    fn a_body_that_is_hot_now_displaces_one_that_was() {
        let mut trial = Trial::new();
        (0..100).for_each(|_| _ = trial.read(1, 24));
        let rounds = (0..100).take_while(|_| trial.read(2, 24) < 24).count();
        assert!(rounds < 60, "{rounds}");
    }

    #[test]
    fn short_windows_fill_their_frames_and_go_with_their_bodies() {
        let Trial(frames, _) = Trial::new();
        let lens = (1..).map(|body| (body, 65_536 + body * 611_953 % (FRAME_WINDOW - 65_536)));
        let mut bytes = 0;
        for (body, len) in lens.take(50) {
            let mut space = frames.space(len.try_into().expect("short")).expect("room");
            space.advance(FRAME_BYTES);
            frames.keep(WindowKey { body, number: 0 }, space.filled(), Origin::Memory);
            bytes += len;
        }
        assert!(bytes > frames.resident() / 5 * 4, "{bytes} of {}", frames.resident());
        (1..=50).for_each(|body| frames.forget(body, 1));
        assert_eq!(frames.arena().expect("reserved").in_use(), 0);
    }
}
