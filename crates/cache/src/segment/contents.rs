//! The hashes of each segment's extents, so that freeing a segment needs no walk over the index.
use std::collections::{BTreeSet, HashMap};

/// The key hashes stored in each segment, and the set of changed segments that the eviction policy must re-evaluate.
#[derive(Debug, Default)]
pub(crate) struct SegmentContents {
    by_first_region: HashMap<u32, SegmentHashes>,
    changed_segments: BTreeSet<u32>,
}

#[derive(Debug, Default)]
struct SegmentHashes {
    /// The key hashes of all objects and body parts in the segment, plus stale hashes that are not pruned yet.
    hashes: Vec<u64>,
    /// Number of stale entries in `hashes`, whose objects were removed or moved out of the segment.
    stale_count: usize,
}

/// Number of extra stale hashes that a segment's list may hold, so that a short list is not pruned on every removal.
const STALE_HASH_SLACK: usize = 16;

impl SegmentContents {
    /// Adds a key's `hash` to a segment's list. The segment is identified by its `first_region` (allocation unit).
    pub(crate) fn add(&mut self, first_region: u32, hash: u64) {
        let hashes = &mut self.by_first_region.entry(first_region).or_default().hashes;
        if hashes.len() == hashes.capacity() {
            // Grow by an eighth, because the default doubling would waste a third of the memory.
            hashes.reserve_exact(hashes.len() / 8 + 4);
        }
        hashes.push(hash);
        self.mark_changed(first_region);
    }

    /// Replaces a segment's list.
    pub(crate) fn set(&mut self, first_region: u32, hashes: Vec<u64>) {
        self.by_first_region.insert(first_region, SegmentHashes { hashes, stale_count: 0 });
        self.mark_changed(first_region);
    }

    /// Records that an entry has left the segment identified by `first_region`. Its hash is removed lazily: once about half of the
    /// segment's list is stale, only the hashes that satisfy `is_in_segment` are retained. Without this pruning, overwrites would grow the
    /// list without bound.
    pub(crate) fn remove(&mut self, first_region: u32, is_in_segment: impl Fn(u64) -> bool) {
        self.mark_changed(first_region);
        let Some(segment) = self.by_first_region.get_mut(&first_region) else { return };
        segment.stale_count += 1;
        if segment.stale_count > segment.hashes.len() / 2 + STALE_HASH_SLACK {
            segment.hashes.retain(|hash| is_in_segment(*hash));
            segment.hashes.sort_unstable();
            segment.hashes.dedup();
            segment.hashes.shrink_to_fit();
            segment.stale_count = 0;
        }
    }

    /// Forgets a segment that was freed.
    pub(crate) fn clear(&mut self, first_region: u32) {
        self.by_first_region.remove(&first_region);
        self.mark_changed(first_region);
    }

    /// The key hashes of the objects and body parts in a segment. `first_region` identifies the segment by its first region (allocation
    /// unit). May include stale and duplicate hashes.
    pub(crate) fn hashes(&self, first_region: u32) -> &[u64] {
        self.by_first_region.get(&first_region).map_or(&[], |segment| &segment.hashes)
    }

    pub(crate) fn mark_changed(&mut self, first_region: u32) {
        self.changed_segments.insert(first_region);
    }

    /// Takes the next segment that was opened, freed or modified, so that the eviction policy can re-evaluate it. Returns the segment's
    /// first region.
    pub(crate) fn next_changed(&mut self) -> Option<u32> {
        self.changed_segments.pop_first()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overwrites_do_not_lengthen_a_list() {
        let mut contents = SegmentContents::default();
        (0..100).for_each(|hash| contents.add(7, hash));
        for round in 0..10_000 {
            contents.add(7, 1000 + round % 2);
            contents.remove(7, |hash| hash != 1001);
            assert!(contents.hashes(7).len() < 250);
        }
        assert!((0..100).chain([1000]).all(|hash| contents.hashes(7).contains(&hash)));
        assert_eq!((contents.next_changed(), contents.next_changed()), (Some(7), None));
        contents.clear(7);
        assert!(contents.hashes(7).is_empty());
        assert_eq!(contents.next_changed(), Some(7));
    }
}
