//! `/api/regions`: the contents of the cache's regions, for the map on the dashboard.
use serde::Serialize;
use straightway_cache::SegmentKind;

use crate::state::NodeState;

/// A map of the cache's regions (fixed-size units of disk space), numbered consecutively across all disks. Each segment is a run of regions
/// in use, and all other regions are free.
#[derive(Debug, Serialize)]
pub(super) struct RegionMap {
    #[serde(rename = "regions")]
    count: u32,
    #[serde(rename = "region_size")]
    size: u64,
    segments: Vec<Segment>,
}

#[derive(Debug, Serialize)]
struct Segment {
    first: u32,
    regions: u32,
    kind: &'static str,
    live_bytes: u64,
    open: bool,
    /// The region size on this segment's disk, in bytes. `None` if it equals the map's top-level `region_size`, which is the largest among
    /// all disks.
    #[serde(skip_serializing_if = "Option::is_none")]
    region_size: Option<u64>,
}

/// The map of the cache's regions at this moment.
pub(super) fn current(node: &NodeState) -> RegionMap {
    let max_region_size = node.storage.info().region_size;
    let mut map = RegionMap { count: 0, size: max_region_size, segments: Vec::new() };
    for (info, segments) in node.storage.segments() {
        map.segments.extend(segments.into_iter().map(|segment| Segment {
            first: map.count + segment.first_region,
            regions: segment.regions,
            kind: match segment.kind {
                SegmentKind::SmallNew => "small_new",
                SegmentKind::SmallKept => "small_kept",
                SegmentKind::LargeNew => "large_new",
                SegmentKind::LargeKept => "large_kept",
            },
            live_bytes: segment.live_bytes,
            open: segment.open,
            region_size:
                Some(info.region_size).filter(|region_size| *region_size != max_region_size),
        }));
        map.count += info.regions;
    }
    map
}
