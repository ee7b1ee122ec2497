//! The locations of a body's parts, as the last reader found them.
use std::sync::Weak;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use crate::format::location::Location;
use crate::sys::joined::JoinedMapping;

/// The locations of a body's parts. Kept with the object's description for the next reader.
#[derive(Debug)]
pub(crate) struct PartLocations {
    /// The leader and the sequence number of each segment that has parts of the body.
    pub(crate) segments: Box<[(u32, u64)]>,
    /// The location of each part, and the sequence number of its segment.
    pub(crate) parts: Box<[(Location, u64)]>,
    /// Whether each part was verified since the cache was opened. Its description records this too, but may leave
    /// memory earlier.
    pub(crate) verified: Box<[AtomicBool]>,
    /// The joined mapping of the parts.
    pub(crate) joined: Mutex<Weak<JoinedMapping>>,
}

/// Bytes of memory that [`PartLocations`] take for a part.
pub(crate) const PLACE_BYTES: usize = size_of::<(Location, u64)>() + size_of::<AtomicBool>();
