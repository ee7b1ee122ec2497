//! The lookup table and eviction policy of the in-memory body cache. A *window* is a 2 MiB piece of a body, and a *frame* is the memory
//! that holds windows.
//!
//! The policy is W-TinyLFU. A new frame enters the FIFO *probation* queue, so that its first readers find it. When it leaves that queue, it
//! replaces a hot *protected* frame only if it was read more often. A scan therefore displaces no hot frame, and a loop over more data than
//! fits still gets some hits.
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::uses::{ONE_READ, UseCount, UseHistory};
use crate::sys::arena::{FRAME_BYTES, Frame, FrameBytes, FrameSpace};

/// Maximum number of partly filled 2 MiB frames that stay available for short body pieces. A higher number packs the frames more tightly.
const MAX_SHARED_FRAMES: usize = 16;
/// The number of protected (hot) frames sampled per eviction. The victim is either the least used sample or the oldest frame in the
/// probation queue (new frames).
const EVICTION_SAMPLES: usize = 4;
/// The [`FrameTable::score`] of a full 2 MiB frame that was read once, plus a margin for rounding. A frame that scores no higher is treated
/// as cold.
const READ_ONCE_SCORE: u64 = FRAME_BYTES as u64 * ONE_READ as u64 / 4 * 5;

/// Identifies a window (a 2 MiB piece of a body) by body ID and index. The body ID stays the same when the body is moved on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct WindowKey {
    pub(crate) body: u64,
    pub(crate) number: u64,
}

/// How a piece of a body entered the in-memory cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WindowSource {
    Writer,
    Disk,
}

#[derive(Debug)]
struct CachedWindow {
    bytes: FrameBytes,
    uses: UseCount,
    /// The bytes loaded from the disk that no reader has consumed yet. The statistics count these as disk reads rather than memory hits.
    unread: AtomicUsize,
}

/// A 2 MiB memory frame in the cache, with the body pieces that it holds and its position in the eviction queues.
#[derive(Debug)]
struct ResidentFrame {
    frame: Arc<Frame>,
    windows: Vec<WindowKey>,
    queue: FrameQueue,
    /// The sequence number that orders the frame in its eviction queue. Smaller is older.
    turn: u64,
    /// The frame's sequence number in order of insertion into the cache. Used to compute the frame's age.
    number: usize,
}

#[derive(Debug, Clone, Copy)]
enum FrameQueue {
    Probation,
    Protected,
}

/// Maps cached body pieces to their memory frames, and holds the eviction queues. Frames are identified by their arena index.
#[derive(Debug, Default)]
pub(super) struct FrameTable {
    windows: HashMap<WindowKey, CachedWindow>,
    frames: HashMap<usize, ResidentFrame>,
    /// The two eviction queues: probation (new frames) and protected. Each maps a sequence number to a frame index, oldest first.
    queues: [BTreeMap<u64, usize>; 2],
    next_turn: u64,
    admitted: usize,
    shared: Vec<Arc<Frame>>,
    history: UseHistory,
}

/// Returns the minimum length of the probation queue, which holds new frames, in a cache of `limit` frames. This is normally `limit / 8`. A
/// small cache uses up to `limit / 4`, because the queue must have room for data that was read ahead.
pub(super) fn probation_frames(limit: usize) -> usize {
    limit.div_ceil(4).min(48).max(limit / 8)
}

impl WindowKey {
    /// Hashes this key. Only `number` needs mixing, because `body` is already random.
    fn to_hash(self) -> u64 {
        self.body.wrapping_add(self.number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }
}

impl FrameTable {
    pub(super) fn peek(&self, key: WindowKey) -> Option<&FrameBytes> {
        self.windows.get(&key).map(|window| &window.bytes)
    }

    /// Records a read of `bytes` bytes from the body piece `key`. Returns how many of those bytes count as read from the disk rather than
    /// from memory.
    pub(super) fn record_read(&self, key: WindowKey, bytes: usize) -> usize {
        let Some(window) = self.windows.get(&key) else { return bytes };
        self.history.add(&window.uses, bytes, window.bytes.len());
        let take = |unread: usize| (unread > 0).then(|| unread.saturating_sub(bytes));
        window.unread.try_update(Ordering::Relaxed, Ordering::Relaxed, take).unwrap_or(0).min(bytes)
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
            // The piece is already cached in this frame and has grown, so only update its bytes.
            window.bytes = bytes;
            return;
        }
        self.remove(key);
        self.admit(bytes.frame(), limit).windows.push(key);
        let unread_bytes =
            AtomicUsize::new(if source == WindowSource::Disk { bytes.len() } else { 0 });
        self.windows.insert(
            key,
            CachedWindow { bytes, uses: self.history.recall(key.to_hash()), unread: unread_bytes },
        );
        self.history.grow_for(self.frames.len(), self.windows.len());
    }

    /// Removes the body piece `key`, and frees its frame if the frame holds no other piece.
    pub(super) fn remove(&mut self, key: WindowKey) {
        let Some(window) = self.windows.remove(&key) else { return };
        let index = window.bytes.frame().index();
        let Some(resident) = self.frames.get_mut(&index) else { return };
        resident.windows.retain(|window_key| *window_key != key);
        if resident.windows.is_empty() {
            self.drop_frame(index);
        }
    }

    /// Allocates `len` bytes from the partly filled frame that fits best. Returns `None` if no such frame has room.
    pub(super) fn allocate_shared(&mut self, len: usize) -> Option<FrameSpace> {
        let fitting = self.shared.iter().filter(|frame| frame.room() >= len);
        fitting.min_by_key(|frame| frame.room())?.cut(len)
    }

    /// Makes the unused rest of `frame` available for short pieces of other bodies.
    pub(super) fn share(&mut self, frame: Arc<Frame>, limit: usize) {
        self.admit(&frame, limit);
        self.shared.push(frame);
        if self.shared.len() > MAX_SHARED_FRAMES {
            self.shared.sort_unstable_by_key(|frame| std::cmp::Reverse(frame.room()));
            self.shared.pop();
        }
    }

    /// Evicts one frame from a table with a capacity of `limit` frames. Returns `false` if readers or writers hold all frames.
    pub(super) fn evict(&mut self, limit: usize) -> bool {
        let candidate = self.oldest(FrameQueue::Probation);
        let min_probation_len = probation_frames(limit);
        // Do not evict a very new frame. If clients hold most frames in the probation queue, the remaining ones may not have been read yet.
        let age = candidate
            .and_then(|index| self.frames.get(&index))
            .map(|resident| self.admitted - resident.number);
        let is_due = self.len(FrameQueue::Protected) <= limit - min_probation_len
            && age > Some(min_probation_len / 4);
        let victim = match (candidate, self.least_used()) {
            (Some(candidate), Some((protected, protected_score))) if is_due => {
                // Promote the candidate if it has more reads, or if the protected frame was read only once. Among frames read once, this
                // favours the newer one.
                if protected_score <= READ_ONCE_SCORE || protected_score < self.score(candidate) {
                    self.enqueue(candidate, FrameQueue::Protected);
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

    /// Returns the table entry for `frame`. A new frame is first inserted at the back of the probation queue.
    fn admit(&mut self, frame: &Arc<Frame>, limit: usize) -> &mut ResidentFrame {
        let min_probation_len = probation_frames(limit);
        if self.len(FrameQueue::Probation) > min_probation_len
            && self.len(FrameQueue::Protected) < limit - min_probation_len
            && let Some((_, &oldest)) =
                self.queues[FrameQueue::Probation as usize].first_key_value()
        {
            self.enqueue(oldest, FrameQueue::Protected);
        }
        self.frames.entry(frame.index()).or_insert_with(|| {
            let queue = FrameQueue::Probation;
            let queue_sequence = self.next_turn;
            let insert_sequence = self.admitted;
            self.next_turn = queue_sequence + 1;
            self.admitted = insert_sequence + 1;
            self.queues[queue as usize].insert(queue_sequence, frame.index());
            ResidentFrame {
                frame: frame.clone(),
                windows: Vec::new(),
                queue,
                turn: queue_sequence,
                number: insert_sequence,
            }
        })
    }

    fn len(&self, queue: FrameQueue) -> usize {
        self.queues[queue as usize].len()
    }

    /// Moves the frame `index` to the back of the eviction queue `queue`.
    fn enqueue(&mut self, index: usize, queue: FrameQueue) {
        let Some(resident) = self.frames.get_mut(&index) else { return };
        self.queues[resident.queue as usize].remove(&resident.turn);
        resident.queue = queue;
        resident.turn = self.next_turn;
        self.queues[queue as usize].insert(self.next_turn, index);
        self.next_turn += 1;
    }

    /// Finds the oldest frame in `queue` that no reader or writer holds. Held frames are moved to the back of the queue.
    fn oldest(&mut self, queue: FrameQueue) -> Option<usize> {
        for _ in 0..self.len(queue) {
            let (_, &index) = self.queues[queue as usize].first_key_value()?;
            if !self.frames.get(&index)?.frame.is_lent() {
                return Some(index);
            }
            self.enqueue(index, queue);
        }
        None
    }

    /// Samples the front of the protected queue, and returns the least used frame's index and [`Self::score`]. Sampled frames move to the
    /// back, so the next call samples different frames.
    fn least_used(&mut self) -> Option<(usize, u64)> {
        let mut lowest: Option<(usize, u64)> = None;
        for _ in 0..EVICTION_SAMPLES {
            let Some(index) = self.oldest(FrameQueue::Protected) else { break };
            self.enqueue(index, FrameQueue::Protected);
            let score = self.score(index);
            lowest = lowest.filter(|(_, lowest)| *lowest <= score).or(Some((index, score)));
            if score <= READ_ONCE_SCORE {
                break;
            }
        }
        lowest
    }

    /// Scores a frame for eviction: the number of bytes recently read from it, times [`ONE_READ`]. A higher score makes the frame more
    /// likely to stay.
    fn score(&self, index: usize) -> u64 {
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
                self.history.remember(key.to_hash(), &window.uses);
            }
        }
    }
}

#[cfg(test)]
#[cfg(not(any(miri, loom)))]
mod tests {
    use super::*;
    use crate::frames::{FRAME_WINDOW_BYTES, FrameCache};

    const LIMIT: u64 = 32;

    struct Trial(FrameCache);

    impl Trial {
        fn new() -> Self {
            let frames = FrameCache::new(LIMIT * FRAME_WINDOW_BYTES);
            frames.set_limit(LIMIT * FRAME_WINDOW_BYTES);
            Self(frames)
        }

        /// Simulates reading `windows` 2 MiB pieces of a body, each in eight ranges, and returns the number of cache hits. Does not touch
        /// the frames' memory.
        fn read(&self, body: u64, windows: u64) -> u64 {
            let frames = &self.0;
            let body = body.wrapping_mul(0xd6e8_feb8_6659_fd93);
            let is_hit = |number: &u64| {
                let key = WindowKey { body, number: *number };
                let is_hit = frames.peek(key).is_some();
                if !is_hit {
                    let mut space = frames.allocate(FRAME_BYTES).expect("a frame");
                    space.advance(FRAME_BYTES);
                    frames.insert(key, space.filled(), WindowSource::Disk);
                }
                (0..8).for_each(|_| frames.record_read(key, FRAME_BYTES / 8));
                is_hit
            };
            let hits = (0..windows).filter(is_hit).count() as u64;
            assert!(frames.resident_bytes() <= frames.limit());
            hits
        }
    }

    #[test]
    fn a_scan_of_any_length_displaces_no_hot_frame() {
        let trial = Trial::new();
        assert_eq!([trial.read(1, 20), trial.read(1, 20)], [0, 20]);
        let _being_filled = [(); 3].map(|()| trial.0.allocate(FRAME_BYTES));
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
        let lens =
            (1..).map(|body| (body, 65_536 + body * 611_953 % (FRAME_WINDOW_BYTES - 65_536)));
        let mut bytes = 0;
        for (body, len) in lens.take(50) {
            let mut space = frames.allocate(len.try_into().expect("short")).expect("room");
            space.advance(FRAME_BYTES);
            frames.insert(WindowKey { body, number: 0 }, space.filled(), WindowSource::Writer);
            bytes += len;
        }
        assert!(bytes > frames.resident_bytes() / 5 * 4, "{bytes} of {}", frames.resident_bytes());
        (1..=50).for_each(|body| frames.remove_body(body, 1));
        assert_eq!(frames.arena().expect("reserved").in_use(), 0);
    }
}
