//! Which windows are in memory, and which frame is evicted next.
//!
//! The policy is W-TinyLFU. A new frame is on *probation*, in the order of arrival, so that its first readers find it. At the end of
//! that, it takes the place of a *protected* frame only if its bytes were read more often. So a scan displaces no hot frame, and of a
//! loop over more bytes than fit, a part stays.
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::uses::{ONE_READ, UseCount, UseHistory};
use crate::sys::arena::{FRAME_BYTES, Frame, FrameBytes, FrameSpace};

/// Limit on the frames that are open for short windows to share. With more of them, less of each is left over.
const SHARED_FRAMES: usize = 16;
/// The number of protected frames that an eviction samples. The least used one is compared with a frame on probation.
const SAMPLES: usize = 4;
/// The worth of a frame whose bytes were read once, with a margin for rounding.
const READ_ONCE: u64 = FRAME_BYTES as u64 * ONE_READ as u64 / 4 * 5;

/// A window of a body. The number of a body stays the same when its parts are moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct WindowKey {
    pub(crate) body: u64,
    pub(crate) number: u64,
}

/// Where the bytes of a window came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WindowSource {
    Writer,
    Disk,
}

#[derive(Debug)]
struct Window {
    bytes: FrameBytes,
    uses: UseCount,
    /// Bytes that were read from the disk, less those that readers have taken since.
    unread: AtomicUsize,
}

/// A frame that has windows, or room for them.
#[derive(Debug)]
struct Resident {
    frame: Arc<Frame>,
    windows: Vec<WindowKey>,
    queue: Queue,
    /// The frame's key in its queue. Smaller is older.
    turn: u64,
    /// The number of frames that were admitted before this one.
    number: usize,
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
    /// The probation queue and the protected queue. Each maps turns to frame indexes, oldest first.
    queues: [BTreeMap<u64, usize>; 2],
    next_turn: u64,
    admitted: usize,
    shared: Vec<Arc<Frame>>,
    history: UseHistory,
}

/// The least number of frames on probation, out of `limit`. It is an eighth, or a larger share of a small limit,
/// because windows that are read ahead wait there.
pub(super) fn probation_frames(limit: usize) -> usize {
    limit.div_ceil(4).min(48).max(limit / 8)
}

impl WindowKey {
    /// A hash of the window's key. Only the window's number is mixed, because that of the body is random already.
    fn mixed(self) -> u64 {
        self.body.wrapping_add(self.number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }
}

impl FrameTable {
    pub(super) fn peek(&self, key: WindowKey) -> Option<&FrameBytes> {
        self.windows.get(&key).map(|window| &window.bytes)
    }

    /// Counts a read of some bytes of a window. Returns how many of them count as read from the disk.
    pub(super) fn note_read(&self, key: WindowKey, bytes: usize) -> usize {
        let Some(window) = self.windows.get(&key) else { return bytes };
        self.history.add(&window.uses, bytes, window.bytes.len());
        let take = |unread: usize| (unread > 0).then(|| unread.saturating_sub(bytes));
        window
            .unread
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .unwrap_or(0)
            .min(bytes)
    }

    pub(super) fn insert(
        &mut self,
        key: WindowKey,
        bytes: FrameBytes,
        source: WindowSource,
        limit: usize,
    ) {
        if let Some(window) = self.windows.get_mut(&key)
            && Arc::ptr_eq(window.bytes.frame(), bytes.frame())
        {
            // More of it has arrived.
            window.bytes = bytes;
            return;
        }
        self.remove(key);
        self.admit(bytes.frame(), limit).windows.push(key);
        let unread = AtomicUsize::new(if source == WindowSource::Disk { bytes.len() } else { 0 });
        self.windows.insert(key, Window { bytes, uses: self.history.recall(key.mixed()), unread });
        self.history.fit(self.frames.len(), self.windows.len());
    }

    /// Removes a window, and also its frame if that has no other window.
    pub(super) fn remove(&mut self, key: WindowKey) {
        let Some(window) = self.windows.remove(&key) else { return };
        let index = window.bytes.frame().index();
        let Some(resident) = self.frames.get_mut(&index) else { return };
        resident.windows.retain(|window_key| *window_key != key);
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

    /// Evicts one frame from a table that may hold `limit` frames. `false`: all frames are lent.
    pub(super) fn evict(&mut self, limit: usize) -> bool {
        let candidate = self.oldest(Queue::Probation);
        let probation = probation_frames(limit);
        // If most frames on probation are lent, the others may not have met their first reader yet.
        let age = candidate
            .and_then(|index| self.frames.get(&index))
            .map(|resident| self.admitted - resident.number);
        let is_due = self.len(Queue::Protected) <= limit - probation && age > Some(probation / 4);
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
            let queue = Queue::Probation;
            let turn = self.next_turn;
            let number = self.admitted;
            self.next_turn = turn + 1;
            self.admitted = number + 1;
            self.queues[queue as usize].insert(turn, frame.index());
            Resident { frame: frame.clone(), windows: Vec::new(), queue, turn, number }
        })
    }

    fn len(&self, queue: Queue) -> usize {
        self.queues[queue as usize].len()
    }

    /// Moves a frame to the end of a queue.
    fn enqueue(&mut self, index: usize, queue: Queue) {
        let Some(resident) = self.frames.get_mut(&index) else { return };
        self.queues[resident.queue as usize].remove(&resident.turn);
        resident.queue = queue;
        resident.turn = self.next_turn;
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

    /// The bytes of a frame that were read lately, times [`ONE_READ`].
    fn worth(&self, index: usize) -> u64 {
        let keys = self.frames.get(&index).into_iter().flat_map(|resident| &resident.windows);
        let windows = keys.filter_map(|key| self.windows.get(key));
        windows
            .map(|window| window.bytes.len() as u64 * u64::from(self.history.count(&window.uses)))
            .sum()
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
    use crate::frames::{FRAME_WINDOW, FrameCache};

    const LIMIT: u64 = 32;

    struct Trial(FrameCache);

    impl Trial {
        fn new() -> Self {
            let frames = FrameCache::new(LIMIT * FRAME_WINDOW);
            frames.set_limit(LIMIT * FRAME_WINDOW);
            Self(frames)
        }

        /// Reads each window of a body in eight ranges, and counts those that were in memory. No page is touched.
        fn read(&self, body: u64, windows: u64) -> u64 {
            let frames = &self.0;
            let body = body.wrapping_mul(0xd6e8_feb8_6659_fd93);
            let is_hit = |number: &u64| {
                let key = WindowKey { body, number: *number };
                let is_hit = frames.peek(key).is_some();
                if !is_hit {
                    let mut space = frames.space(FRAME_BYTES).expect("a frame");
                    space.advance(FRAME_BYTES);
                    frames.keep(key, space.filled(), WindowSource::Disk);
                }
                (0..8).for_each(|_| frames.note_read(key, FRAME_BYTES / 8));
                is_hit
            };
            let hits = (0..windows).filter(is_hit).count() as u64;
            assert!(frames.resident() <= frames.limit());
            hits
        }
    }

    #[test]
    fn a_scan_of_any_length_displaces_no_hot_frame() {
        let trial = Trial::new();
        assert_eq!([trial.read(1, 20), trial.read(1, 20)], [0, 20]);
        let _being_filled = [(); 3].map(|()| trial.0.space(FRAME_BYTES));
        trial.read(2, 100 * LIMIT);
        assert_eq!(trial.read(1, 20), 20);
    }

    #[test]
    fn among_bodies_that_were_read_once_the_newest_stay() {
        let trial = Trial::new();
        trial.read(1, 3 * LIMIT);
        trial.read(2, LIMIT - 1);
        assert_eq!(trial.read(2, LIMIT - 1), LIMIT - 1);
    }

    #[test]
    fn a_part_of_a_loop_stays() {
        let trial = Trial::new();
        let hits: u64 = (0..10).map(|_| trial.read(1, 2 * LIMIT)).skip(5).sum();
        assert!(hits >= 5 * LIMIT / 2, "{hits}");
    }

    #[test]
    fn a_body_that_is_hot_now_displaces_one_that_was() {
        let trial = Trial::new();
        (0..100).for_each(|_| _ = trial.read(1, 24));
        let rounds = (0..100).take_while(|_| trial.read(2, 24) < 24).count();
        assert!(rounds < 60, "{rounds}");
    }

    #[test]
    fn short_windows_fill_their_frames_and_go_with_their_bodies() {
        let Trial(frames) = Trial::new();
        let lens = (1..).map(|body| (body, 65_536 + body * 611_953 % (FRAME_WINDOW - 65_536)));
        let mut bytes = 0;
        for (body, len) in lens.take(50) {
            let mut space = frames.space(len.try_into().expect("short")).expect("room");
            space.advance(FRAME_BYTES);
            frames.keep(WindowKey { body, number: 0 }, space.filled(), WindowSource::Writer);
            bytes += len;
        }
        assert!(bytes > frames.resident() / 5 * 4, "{bytes} of {}", frames.resident());
        (1..=50).for_each(|body| frames.forget(body, 1));
        assert_eq!(frames.arena().expect("reserved").in_use(), 0);
    }
}
