//! Measures how the cache's space is used.
use std::time::Duration;

use crate::cache::RawDiskCache;
use crate::info::{SegmentInfo, SegmentKind};
use crate::list::measure::measure;
use crate::segment::space::SegmentClass;

impl RawDiskCache {
    /// Lists the allocated segments. A segment is a run of consecutive regions (fixed-size units of the cache file) that is evicted as a
    /// whole. Regions outside any segment are free.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        let space = self.0.engine.segments.space.lock();
        let info = |segment: &crate::segment::space::Segment| SegmentInfo {
            first_region: segment.first_region,
            regions: segment.region_count,
            kind: match segment.kind {
                SegmentClass::SmallProbation => SegmentKind::SmallNew,
                SegmentClass::LargeProbation => SegmentKind::LargeNew,
                SegmentClass::SmallMain | SegmentClass::SmallKept => SegmentKind::SmallKept,
                SegmentClass::LargeMain | SegmentClass::LargeKept | SegmentClass::LargeApart => {
                    SegmentKind::LargeKept
                }
            },
            live_bytes: segment.live_bytes,
            open: segment.is_open,
        };
        space.map.segments().map(info).collect()
    }

    /// Estimates the working set in bytes, by scanning all segments (the units of eviction). If a segment had a hit within the last
    /// `period`, all its live bytes count. Segments that hold eviction-protected objects are skipped, because [`Self::kept_bytes`] counts
    /// them.
    #[doc(hidden)]
    pub fn bytes_hit_within(&self, period: Duration) -> u64 {
        let segments = &self.engine().catalog.segments;
        let has_keeps = self.kept_bytes() > 0;
        let was_hit = segments.last_hits.hit_within(period);
        let space = segments.space.lock();
        let evictable_segments =
            space.map.segments().filter(|segment| !(has_keeps && segment.kind.is_kept()));
        evictable_segments
            .filter(|segment| was_hit(segment.first_region))
            .map(|segment| segment.live_bytes)
            .sum()
    }

    /// Calls `visit(key, size_on_disk, attributes)` for each object whose key begins with one of `prefixes`. No prefix may begin with
    /// another prefix. The attributes may be omitted unless `needs_attributes(key)` is true. Blocks.
    ///
    /// Sizes of contiguously stored bodies are rounded up by at most an eighth. Includes expired and purged objects that are still in the
    /// index. Returns `false` if a disk error caused objects to be missed.
    #[doc(hidden)]
    pub fn measure(
        &self,
        prefixes: &[String],
        needs_attributes: impl Fn(&str) -> bool,
        visit: impl FnMut(&str, u64, &[u8]),
    ) -> bool {
        measure(&self.engine().listing, prefixes, needs_attributes, visit)
    }
}
