//! Pure functions that choose among all segments of a cache.
//!
//! The cache calls [`pick_run`] to make room for data that needs several adjacent regions. All other eviction choices use ordered queues,
//! as described in `docs/internals/eviction.md`.
use std::ops::Range;

/// The properties of a segment that the eviction policy uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "four independent facts")]
pub struct SegmentView {
    /// The segment's first region.
    pub first_region: u32,
    /// How many adjacent regions the segment has.
    pub regions: u32,
    /// The segment's position in the eviction order; smaller is older. Assigned when the segment is opened, and again when eviction gives
    /// it a second chance.
    pub age: u64,
    /// Whether the segment is in the main queue, for objects that were read again, rather than the probation queue for new objects.
    pub main: bool,
    /// Bytes of live objects in the segment.
    pub live_bytes: u64,
    /// Whether readers or writers pin the segment now.
    pub pinned: bool,
    /// Whether the segment is being filled.
    pub open: bool,
    /// Whether the segment is being emptied already.
    pub draining: bool,
}

/// A segment to free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Victim {
    /// The segment's first region.
    pub leader: u32,
    /// Why the segment was chosen.
    pub reason: Reason,
}

/// Why a segment was chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
pub enum Reason {
    /// The segment has no live objects.
    Dead,
    /// Much of the segment is dead. Its live objects are copied, and nothing is evicted.
    Sparse,
    /// The segment is the oldest.
    Oldest,
}

/// The minimum fraction of dead space for compacting a segment, as `(numerator, denominator)`. At 1/4, three bytes are copied per byte
/// freed.
const MIN_DEAD_FRACTION: (u64, u64) = (1, 4);

/// Chooses up to `count` segments to free. Prefers segments without live objects, then one segment worth compacting, then the oldest
/// segments. A segment is compacted only if its live objects fit into `free_bytes`.
#[doc(hidden)]
pub fn choose_victims(
    segments: &[SegmentView],
    total_regions: u32,
    region_bytes: u64,
    count: u32,
    free_bytes: u64,
) -> Vec<Victim> {
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let mut idle_segments: Vec<&SegmentView> = segments
        .iter()
        .filter(|segment| !segment.pinned && !segment.open && !segment.draining)
        .collect();
    let victims = |candidates: &mut dyn Iterator<Item = &&SegmentView>, reason| -> Vec<Victim> {
        candidates
            .take(count)
            .map(|segment| Victim { leader: segment.first_region, reason })
            .collect()
    };
    let dead =
        victims(&mut idle_segments.iter().filter(|segment| segment.live_bytes == 0), Reason::Dead);
    if !dead.is_empty() {
        return dead;
    }
    let dead_share = |segment: &SegmentView| {
        let bytes = u64::from(segment.regions).saturating_mul(region_bytes).max(1);
        // Compares shares in thousandths, so that the sizes of segments do not matter.
        bytes.saturating_sub(segment.live_bytes).saturating_mul(1000) / bytes
    };
    let sparsest = idle_segments
        .iter()
        .filter(|segment| segment.live_bytes <= free_bytes)
        .max_by_key(|segment| dead_share(segment));
    if let Some(segment) = sparsest
        .filter(|segment| dead_share(segment) * MIN_DEAD_FRACTION.1 >= 1000 * MIN_DEAD_FRACTION.0)
    {
        return victims(&mut std::iter::once(segment), Reason::Sparse);
    }
    sort_by_eviction_order(&mut idle_segments, segments, total_regions);
    victims(&mut idle_segments.iter(), Reason::Oldest)
}

/// Sorts `candidates` into eviction order, following S3-FIFO. Probation segments (new objects) come first, unless they take at most a tenth
/// of the `total_regions` regions. Within each queue, the oldest segment comes first.
fn sort_by_eviction_order(
    candidates: &mut [&SegmentView],
    all_segments: &[SegmentView],
    total_regions: u32,
) {
    let probation_regions: u32 =
        all_segments.iter().filter(|segment| !segment.main).map(|segment| segment.regions).sum();
    let main_first = u64::from(probation_regions) * 10 <= u64::from(total_regions);
    candidates.sort_by_key(|segment| (segment.main != main_first, segment.age));
}

/// Finds the range of `regions` adjacent regions (allocation units of the cache file) that is cheapest to free. A free region costs
/// nothing. An occupied region costs more the later it comes in the eviction order. Segments that are in use cannot be freed, so their
/// regions are excluded. Returns `None` if no range qualifies.
pub fn pick_run(segments: &[SegmentView], total_regions: u32, regions: u32) -> Option<Range<u32>> {
    let mut by_age: Vec<&SegmentView> = segments.iter().collect();
    sort_by_eviction_order(&mut by_age, segments, total_regions);
    // Assign a cost to each region: 0 if it is free, and `None` if its segment is busy and cannot be freed.
    let mut costs: Vec<Option<u64>> = vec![Some(0); total_regions as usize];
    for (rank, segment) in (1u64..).zip(by_age) {
        let is_busy = segment.pinned || segment.open || segment.draining;
        for region in
            segment.first_region..(segment.first_region + segment.regions).min(total_regions)
        {
            costs[region as usize] = (!is_busy).then_some(rank * rank);
        }
    }
    cheapest_range(&costs, regions)
}

/// Finds the first range of `len` consecutive `costs` with the lowest sum. Skips ranges that contain `None` or sum to 0.
fn cheapest_range(costs: &[Option<u64>], len: u32) -> Option<Range<u32>> {
    let len_usize = len as usize;
    let mut sum = 0u64;
    let mut blocked_count = 0usize;
    let mut best: Option<(u64, u32)> = None;
    for (end, entering_cost) in (1u32..).zip(costs) {
        match entering_cost {
            Some(cost) => sum += cost,
            None => blocked_count += 1,
        }
        if let Some(leaving_index) = (end as usize).checked_sub(len_usize + 1) {
            match costs[leaving_index] {
                Some(cost) => sum -= cost,
                None => blocked_count -= 1,
            }
        }
        if end >= len
            && blocked_count == 0
            && sum > 0
            && best.is_none_or(|(lowest_sum, _)| sum < lowest_sum)
        {
            best = Some((sum, end - len));
        }
    }
    best.map(|(_, first)| first..first + len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_sliding_window_finds_what_trying_every_run_finds(
            costs in proptest::collection::vec(proptest::option::weighted(0.8, 0..4u64), 0..40),
            len in 1..6usize,
        ) {
            let tried = (0..(costs.len() + 1).saturating_sub(len))
                .filter_map(|first| {
                    let sum = costs[first..first + len].iter().try_fold(0, |sum, c| c.map(|c| sum + c))?;
                    (sum > 0).then_some((sum, first))
                })
                .min();
            let narrow = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
            let expected = tried.map(|(_, first)| narrow(first)..narrow(first + len));
            prop_assert_eq!(cheapest_range(&costs, narrow(len)), expected);
        }
    }

    fn segment(first_region: u32, regions: u32, age: u64) -> SegmentView {
        SegmentView {
            first_region,
            regions,
            age,
            main: false,
            live_bytes: 1,
            pinned: false,
            open: false,
            draining: false,
        }
    }

    #[test]
    fn the_oldest_segment_is_evicted_first_unless_it_is_in_use() {
        let mut all = vec![segment(0, 1, 3), segment(1, 1, 1), segment(2, 1, 2), segment(3, 1, 4)];
        assert_eq!(pick_run(&all, 4, 1), Some(1..2));
        all[1].pinned = true;
        assert_eq!(pick_run(&all, 4, 1), Some(2..3));
        all[2].open = true;
        assert_eq!(pick_run(&all, 4, 2), None);
        all[3].draining = true;
        assert_eq!(pick_run(&all, 4, 1), Some(0..1));
    }

    #[test]
    fn probation_gives_way_to_main_down_to_a_tenth() {
        let mut all: Vec<_> = (0..20).map(|n| segment(n, 1, u64::from(n))).collect();
        for main in &mut all[..10] {
            main.main = true;
        }
        assert_eq!(pick_run(&all, 20, 1), Some(10..11), "the oldest on probation");
        for main in &mut all[..18] {
            main.main = true;
        }
        assert_eq!(pick_run(&all, 20, 1), Some(0..1), "the oldest of main");
    }

    #[test]
    fn dead_segments_are_freed_first_then_sparse_ones_then_the_oldest() {
        let mut all: Vec<_> = (0..8).map(|n| segment(n, 1, u64::from(n))).collect();
        for segment in &mut all {
            segment.live_bytes = 80;
        }
        let chosen = |all: &[SegmentView]| {
            let chosen = choose_victims(all, 8, 100, 2, 100);
            (chosen[0].reason, chosen.iter().map(|victim| victim.leader).collect::<Vec<_>>())
        };
        assert_eq!(chosen(&all), (Reason::Oldest, vec![0, 1]));
        all[4].live_bytes = 75;
        all[5].live_bytes = 60;
        assert_eq!(chosen(&all), (Reason::Sparse, vec![5]));
        assert_eq!(choose_victims(&all, 8, 100, 1, 59)[0].reason, Reason::Oldest);
        all[6].live_bytes = 0;
        all[7].live_bytes = 0;
        assert_eq!(chosen(&all), (Reason::Dead, vec![6, 7]));
        for segment in &mut all {
            segment.pinned = true;
        }
        assert!(choose_victims(&all, 8, 100, 2, 100).is_empty());
    }

    #[test]
    fn a_run_takes_in_free_neighbours() {
        let all = vec![segment(0, 2, 1), segment(3, 1, 2), segment(4, 2, 9)];
        assert_eq!(pick_run(&all, 6, 2), Some(1..3), "the oldest segment and a free region");
        assert_eq!(pick_run(&all, 6, 7), None);
    }
}
