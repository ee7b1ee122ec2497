//! The locations of a body's parts, as the last reader found them.
use std::sync::Weak;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use crate::format::location::Location;
use crate::sys::joined::JoinedMapping;

/// The disk locations of the separately stored parts of a large body. They are cached with the object's metadata, so that the next reader
/// can reuse them.
#[derive(Debug)]
pub(crate) struct PartLocations {
    /// The segments that hold the body's parts, as `(first region, sequence number)`. A segment is a run of regions, the units into which
    /// the cache file is divided.
    pub(crate) segments: Box<[(u32, u64)]>,
    /// The location of each part, and the sequence number of its segment.
    pub(crate) parts: Box<[(Location, u64)]>,
    /// Whether each part was verified since the cache was opened. The part's cached header records this too, but may be evicted sooner.
    pub(crate) verified_flags: Box<[AtomicBool]>,
    /// The memory mapping, if any, that presents all parts of the body as one contiguous slice.
    pub(crate) joined_mapping: Mutex<Weak<JoinedMapping>>,
}

/// Bytes of memory that [`PartLocations`] take for a part.
pub(crate) const PART_LOCATION_BYTES: usize =
    size_of::<(Location, u64)>() + size_of::<AtomicBool>();
