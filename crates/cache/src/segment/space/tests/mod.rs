//! Tests of the map of the data area.
use super::*;
use proptest::prelude::*;

const REGION: u64 = 1 << 20;

fn map(regions: u32) -> SpaceMap {
    SpaceMap::new(regions, REGION, 4096)
}

#[test]
fn a_large_object_gets_one_contiguous_run_and_its_tail_is_used() {
    let mut map = map(8);
    let (big, opened) =
        map.reserve(SegmentClass::LargeProbation, 2 * REGION + 10, 4096, 0).expect("room");
    assert_eq!(opened.map(|o| o.region_count), Some(3));
    let (next, opened) = map.reserve(SegmentClass::LargeProbation, 4096, 4096, 0).expect("room");
    assert!(opened.is_none());
    assert_eq!(next.first_region, big.first_region);
    assert_eq!(next.offset, (big.offset + big.len).next_multiple_of(4096));
}

#[test]
fn an_open_segment_grows_over_free_neighbours_instead_of_wasting_its_end() {
    let mut map = map(8);
    let half = REGION / 2 + 4096;
    let (first, _) = map.reserve(SegmentClass::LargeProbation, half, 4096, 0).expect("room");
    let (second, opened) = map.reserve(SegmentClass::LargeProbation, half, 4096, 0).expect("room");
    assert_eq!(second.first_region, first.first_region);
    assert_eq!(second.offset, first.offset + half);
    assert_eq!(opened.map(|o| (o.region_count, o.first_new_region)), Some((2, 1)));
}

#[test]
fn a_segment_that_is_nearly_full_is_not_extended() {
    let mut map = map(8);
    let (first, _) = map.reserve(SegmentClass::SmallProbation, REGION - 4096, 64, 0).expect("room");
    let (_, opened) = map.reserve(SegmentClass::SmallProbation, 8192, 64, 0).expect("room");
    assert_eq!(
        opened.map(|o| (o.region_count, o.sealed_segment)),
        Some((1, Some(first.first_region)))
    );
}

#[test]
fn nothing_is_given_where_no_run_is_long_enough() {
    let mut map = map(4);
    assert!(map.reserve(SegmentClass::LargeProbation, 5 * REGION, 4096, 0).is_none());
    assert!(map.reserve(SegmentClass::SmallProbation, 100, 64, 0).is_some());
    assert!(map.reserve(SegmentClass::LargeProbation, 4 * REGION, 4096, 0).is_none());
    assert_eq!(map.free_regions(), 3);
}

#[test]
fn the_unused_end_of_a_reservation_goes_back() {
    let mut map = map(4);
    let (r, _) = map.reserve(SegmentClass::LargeProbation, REGION, 4096, 0).expect("room");
    map.shrink(&r, 8192);
    let (next, _) = map.reserve(SegmentClass::LargeProbation, 4096, 4096, 0).expect("room");
    assert_eq!(next.offset, r.offset + 8192);
    map.shrink(&r, 4096);
    let (third, _) = map.reserve(SegmentClass::LargeProbation, 4096, 4096, 0).expect("room");
    assert_eq!(third.offset, next.offset + 4096, "a later reservation keeps its place");
}

proptest! {
    #[test]
    fn reservations_never_overlap_and_stay_inside(ops in proptest::collection::vec((0..4usize, 1..3 * REGION, any::<bool>()), 1..60)) {
        let mut map = map(16);
        let mut live: Vec<ExtentReservation> = Vec::new();
        for (kind, len, free_oldest) in ops {
            if free_oldest && let Some(oldest) = map.segments().filter(|s| !s.is_open).min_by_key(|s| s.eviction_order).map(|s| s.first_region) {
                map.free(oldest);
                live.retain(|r| r.first_region != oldest);
            }
            if let Some((r, _)) = map.reserve(SegmentClass::ON_DISK[kind], len, 64, 0) {
                prop_assert!(r.offset >= 4096 && r.offset + r.len <= 4096 + 16 * REGION);
                for other in &live {
                    prop_assert!(r.offset + r.len <= other.offset || other.offset + other.len <= r.offset);
                }
                prop_assert_eq!(map.segment_at_mut(r.offset).map(|s| s.seq), Some(r.seq));
                prop_assert_eq!(map.segment_at_mut(r.offset + r.len - 1).map(|s| s.seq), Some(r.seq));
                live.push(r);
            }
        }
        let owned: u32 = map.segments().map(|s| s.region_count).sum();
        prop_assert_eq!(owned + map.free_regions(), 16);
    }
}

#[test]
fn a_lane_has_segments_of_its_own_and_leaves_their_rest_to_others() {
    let mut map = map(16);
    let kind = SegmentClass::LargeProbation;
    let mut lane_parts = Vec::new();
    let mut others = Vec::new();
    for _ in 0..6 {
        lane_parts.push(map.reserve_in_lane(7, kind, REGION / 4, 4096, 0).expect("room").0);
        others.push(map.reserve(kind, REGION, 4096, 0).expect("room").0.first_region);
    }
    assert!(lane_parts.iter().all(|part| !others.contains(&part.first_region)));
    assert_eq!(map.free_regions(), 16 - 2 - 6);
    map.end_lane(7);
    assert_eq!(map.continue_ended_lane(kind, 4096, 4096), others.last().copied());
    let (next, _) = map.reserve(kind, 4096, 4096, 0).expect("room");
    assert_eq!(next.offset, lane_parts[5].offset + lane_parts[5].len);
}

#[test]
fn bodies_beyond_the_limit_of_lanes_share_segments() {
    let mut map = map(16);
    for body in 0..100 {
        map.reserve_in_lane(body, SegmentClass::LargeProbation, 4096, 4096, 0).expect("room");
    }
    assert_eq!(map.free_regions(), 16 - 4 - 1);
}
