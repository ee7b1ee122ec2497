//! Information about an open cache and its segments.
/// The properties of a cache, as found when it was opened.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheInfo {
    /// The I/O backend in use.
    pub engine: &'static str,
    /// Whether writes bypass the page cache.
    pub direct: bool,
    /// Whether the cache file is memory-mapped.
    pub mapped: bool,
    /// Whether `sendfile` is used. True only if a startup test showed that rewriting the file does not change bytes queued on a socket.
    pub sendfile: bool,
    /// The space available for objects, in bytes.
    pub capacity: u64,
    /// The size of a region, the cache file's unit of allocation, in bytes.
    pub region_size: u64,
    /// The number of regions (fixed-size allocation units) in the cache file.
    pub regions: u32,
    /// Maximum number of entries in the index.
    pub index_slots: u64,
    /// Memory that the index took when the cache was opened, in bytes.
    pub index_bytes: u64,
    /// Memory that the index may take, in bytes.
    pub index_limit: u64,
    /// The maximum object size, in bytes.
    pub max_object: u64,
    /// Objects found when the cache was opened.
    pub recovered_objects: u64,
    /// How long opening took, in microseconds.
    pub recovery_us: u64,
}

/// A run of adjacent regions that is filled from its start and freed as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The segment's first region.
    pub first_region: u32,
    /// The number of regions in the segment.
    pub regions: u32,
    /// The kind of objects in the segment.
    pub kind: SegmentKind,
    /// The estimated size in bytes of the segment's live data, meaning data that the index still refers to.
    pub live_bytes: u64,
    /// Whether the segment is still being filled.
    pub open: bool,
}

/// The kind of objects in a segment: small (below 64 KiB) or large, and newly stored or spared from eviction because they were used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SegmentKind {
    /// Newly stored small objects, which have not survived an eviction round yet.
    SmallNew,
    /// Newly stored large objects, which have not survived an eviction round yet.
    LargeNew,
    /// Small objects that are favoured over new objects, because they were reused or are exempt from eviction.
    SmallKept,
    /// Large objects that are favoured over new objects, because they were reused or are exempt from eviction.
    LargeKept,
}
