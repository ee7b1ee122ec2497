//! The locations of a body's parts, as the last reader found them.
use std::sync::Weak;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use crate::format::location::Location;
use crate::sys::joined::JoinedMapping;

/// The locations of a body's parts. Kept with the object's description for the next reader.
#[derive(Debug)]
pub(crate) struct PartLocations {
    /// The first region and the sequence number of each segment that holds parts of the body.
    pub(crate) segments: Box<[(u32, u64)]>,
    /// The location of each part, and the sequence number of its segment.
    pub(crate) parts: Box<[(Location, u64)]>,
    /// Whether each part was verified since the cache was opened. The part's cached header records this too, but may be evicted sooner.
    pub(crate) verified: Box<[AtomicBool]>,
    /// The mapping that shows all parts as one contiguous slice, if one exists.
    pub(crate) joined: Mutex<Weak<JoinedMapping>>,
}

/// Bytes of memory that [`PartLocations`] take for a part.
pub(crate) const PART_LOCATION_BYTES: usize =
    size_of::<(Location, u64)>() + size_of::<AtomicBool>();
