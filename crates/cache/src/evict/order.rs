//! The order in which segments are freed. It is updated incrementally, so choosing a segment needs no full scan.
use std::collections::{BTreeSet, HashMap};

use crate::state::ghosts::QueueSnapshot;

/// The properties of a closed segment that decide when it is freed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentRank {
    /// The segment's position in the order of eviction. Smaller is older.
    pub(super) age: u64,
    pub(super) is_main: bool,
    /// Whether the segment is excluded from the eviction queues, because it is full of objects that are protected from eviction.
    pub(super) is_set_aside: bool,
    pub(super) bytes: u64,
    pub(super) live_bytes: u64,
    /// The estimated bytes that compacting the segment would free.
    pub(super) reclaimable_bytes: u64,
}

/// The segments chosen to be freed next. Each is identified by the index of its first region (allocation unit of the cache file).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReclaimChoice {
    /// Segments without live objects.
    Dead(Vec<u32>),
    /// A segment with much dead space. It is compacted, so no object is evicted.
    Sparse(u32),
    /// The oldest segment of an eviction queue.
    Oldest(u32),
}

/// The parameters for choosing which segments to free next.
#[derive(Debug, Clone, Copy)]
pub(super) struct ChoiceLimits {
    /// Maximum number of dead segments (without live objects) to choose at once.
    pub(super) max_dead_segments: usize,
    /// The free bytes available for compaction. A segment with more live bytes is not compacted.
    pub(super) free_bytes: u64,
    /// The target size of the probation queue (new objects), as a percentage of the used space. Below the target, eviction takes from the
    /// main queue (reused objects) first.
    pub(super) probation_percent: u64,
}

/// The eviction and compaction order of all segments that are no longer being written. A segment is identified by its first region.
#[derive(Debug, Default)]
pub(super) struct ReclaimOrder {
    ranks: HashMap<u32, SegmentRank>,
    /// The two eviction queues: probation (new objects) and main (reused objects). Each entry is a segment's `(age, first region)`.
    queues: [BTreeSet<(u64, u32)>; 2],
    queue_bytes: [u64; 2],
    dead_segments: BTreeSet<u32>,
    /// The segments worth compacting, as `(reclaimable share in thousandths, first region)`.
    sparse_segments: BTreeSet<(u64, u32)>,
}

/// A segment is worth compacting if that frees at least this many thousandths of it. At most three bytes are then copied per byte freed.
const SPARSE_PERMILLE: u64 = 250;
/// A segment of unevictable objects is worth compacting if that frees at least this many thousandths of it. The threshold is lower than
/// [`SPARSE_PERMILLE`], because only compaction can recover such a segment's dead space.
const SPARSE_KEPT_PERMILLE: u64 = 125;
/// Maximum number of compaction candidates examined in search of one whose live objects fit into the free space.
const MAX_SPARSE_CANDIDATES: usize = 64;

impl ReclaimOrder {
    /// Inserts or updates the segment that starts at `first_region`. Removes the segment if `rank` is `None`.
    pub(super) fn set(&mut self, first_region: u32, rank: Option<SegmentRank>) {
        if let Some(old) = self.ranks.remove(&first_region) {
            if self.queues[usize::from(old.is_main)].remove(&(old.age, first_region)) {
                self.queue_bytes[usize::from(old.is_main)] -= old.bytes;
            }
            self.dead_segments.remove(&first_region);
            self.sparse_segments.remove(&(old.gain_permille(), first_region));
        }
        let Some(new) = rank else { return };
        self.ranks.insert(first_region, new);
        if !new.is_set_aside {
            self.queues[usize::from(new.is_main)].insert((new.age, first_region));
            self.queue_bytes[usize::from(new.is_main)] += new.bytes;
        }
        let sparse_threshold =
            if new.is_set_aside { SPARSE_KEPT_PERMILLE } else { SPARSE_PERMILLE };
        if new.live_bytes == 0 {
            self.dead_segments.insert(first_region);
        } else if new.gain_permille() >= sparse_threshold {
            self.sparse_segments.insert((new.gain_permille(), first_region));
        }
    }

    /// Chooses what to free next among the segments for which `is_idle` returns `true`. Prefers segments without live objects, then the
    /// best candidate for compaction, then the oldest segment.
    pub(super) fn choose(
        &self,
        limits: ChoiceLimits,
        is_idle: impl Fn(u32) -> bool,
    ) -> Option<ReclaimChoice> {
        let dead_segments =
            self.dead_segments.iter().copied().filter(|first_region| is_idle(*first_region));
        let dead_segments: Vec<u32> = dead_segments.take(limits.max_dead_segments).collect();
        if !dead_segments.is_empty() {
            return Some(ReclaimChoice::Dead(dead_segments));
        }
        let if_idle =
            |&(_, first_region): &(u64, u32)| is_idle(first_region).then_some(first_region);
        let fits = |first_region: &u32| self.ranks[first_region].live_bytes <= limits.free_bytes;
        if let Some(first_region) = self
            .sparse_segments
            .iter()
            .rev()
            .filter_map(if_idle)
            .take(MAX_SPARSE_CANDIDATES)
            .find(fits)
        {
            return Some(ReclaimChoice::Sparse(first_region));
        }
        let [probation, main] = &self.queues;
        let [probation_bytes, main_bytes] = self.queue_bytes;
        let main_first =
            probation_bytes * 100 < (probation_bytes + main_bytes) * limits.probation_percent;
        let (first, second) = if main_first { (main, probation) } else { (probation, main) };
        first.iter().chain(second).find_map(if_idle).map(ReclaimChoice::Oldest)
    }

    pub(super) fn queues(&self) -> QueueSnapshot {
        let [probation, main] = &self.queues;
        let [probation_bytes, main_bytes] = self.queue_bytes;
        QueueSnapshot {
            newest_position: probation.last().max(main.last()).map_or(0, |(age, _)| *age),
            oldest_in_main: main.first().map(|(age, _)| *age),
            probation_percent: probation_bytes * 100 / (probation_bytes + main_bytes).max(1),
        }
    }
}

impl SegmentRank {
    fn gain_permille(&self) -> u64 {
        self.reclaimable_bytes * 1000 / self.bytes.max(1)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const WISH: ChoiceLimits =
        ChoiceLimits { max_dead_segments: 2, free_bytes: 100, probation_percent: 10 };

    fn rank(age: u32, is_main: bool, live_bytes: u64) -> SegmentRank {
        SegmentRank {
            age: age.into(),
            is_main,
            is_set_aside: false,
            bytes: 100,
            live_bytes,
            reclaimable_bytes: 100 - live_bytes,
        }
    }

    /// Full segments, of which the `main` oldest ones are in main.
    fn full(segments: u32, main: u32) -> ReclaimOrder {
        let mut order = ReclaimOrder::default();
        (0..segments).for_each(|at| order.set(at, Some(rank(at, at < main, 100))));
        order
    }

    #[test]
    fn dead_segments_come_first_then_the_sparsest_that_fits_then_the_oldest() {
        let mut order = full(9, 0);
        order.set(3, Some(rank(3, false, 76)));
        assert_eq!(order.choose(WISH, |_| true), Some(ReclaimChoice::Oldest(0)));
        assert_eq!(order.choose(WISH, |leader| leader != 0), Some(ReclaimChoice::Oldest(1)));
        order.set(4, Some(rank(4, false, 75)));
        order.set(5, Some(rank(5, false, 60)));
        assert_eq!(order.choose(WISH, |_| true), Some(ReclaimChoice::Sparse(5)));
        assert_eq!(
            order.choose(ChoiceLimits { free_bytes: 59, ..WISH }, |_| true),
            Some(ReclaimChoice::Oldest(0))
        );
        (6..9).for_each(|at| order.set(at, Some(rank(at, false, 0))));
        assert_eq!(order.choose(WISH, |_| true), Some(ReclaimChoice::Dead(vec![6, 7])));
        assert_eq!(order.choose(WISH, |_| false), None);
        (5..9).for_each(|at| order.set(at, None));
        assert_eq!(order.choose(WISH, |_| true), Some(ReclaimChoice::Sparse(4)));
    }

    #[test]
    fn main_gives_way_while_probation_is_below_its_share() {
        let order = full(20, 14);
        let wish = |probation_percent| ChoiceLimits { probation_percent, ..WISH };
        assert_eq!(order.choose(wish(30), |_| true), Some(ReclaimChoice::Oldest(14)));
        assert_eq!(order.choose(wish(31), |_| true), Some(ReclaimChoice::Oldest(0)));
        assert_eq!(order.choose(wish(31), |leader| leader > 15), Some(ReclaimChoice::Oldest(16)));
        let queues =
            QueueSnapshot { newest_position: 19, oldest_in_main: Some(0), probation_percent: 30 };
        assert_eq!(order.queues(), queues);
    }

    #[test]
    fn a_choice_among_many_segments_looks_at_one() {
        let looks = Cell::new(0);
        let choice = full(50_000, 20_000).choose(WISH, |_| looks.replace(looks.get() + 1) == 0);
        assert_eq!((choice, looks.get()), (Some(ReclaimChoice::Oldest(20_000)), 1));
    }
}
