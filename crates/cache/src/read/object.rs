//! [`Object`], the pinned handle of a stored object.
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use straightway_buffer::{PooledBuffer, Reason};

use super::pin::{MappedBody, PinGuard};
use crate::error::CacheError;
use crate::format::location::Location;
use crate::format::part::DividedBody;
use crate::meta::{ObjectMeta, Version};
use crate::observe::Removal;
use crate::read::hold::PartPins;
use crate::read::side::ReadContext;
use crate::state::description::ExtentDescription;
use crate::zero_copy::ReadPath;

/// A handle to a stored object. The handle pins the object, so its disk space is not reused until all clones of the handle, and all
/// memory-mapped [`Bytes`] obtained from it, are dropped.
#[derive(Debug, Clone)]
pub struct Object(pub(super) Arc<PinnedExtent>);

#[derive(Debug)]
pub(super) struct PinnedExtent {
    pub(super) reads: Arc<ReadContext>,
    pub(super) description: Arc<ExtentDescription>,
    pub(super) location: Location,
    pub(super) first_region: u32,
    /// Whether readers must stop, because the object is damaged or unreadable, or was pinned too long while writers needed space.
    pub(super) is_revoked: AtomicBool,
    /// Whether [`Object::register_as_owner`] has registered this object as the owner of memory-mapped slices.
    pub(super) is_lent: AtomicBool,
    pub(super) pinned_at: Instant,
    /// Pins that stop the parts of a large body from being overwritten.
    pub(super) part_pins: Option<PartPins>,
}

/// How long a reader may pin an object before the pin can be revoked. Pins are revoked only while writers are out of space.
pub(super) const PIN_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Number of reads within one timer tick (1 to 10 ms) at which an object counts as hot.
pub(super) const HOT_READS_PER_TICK: u64 = 8;

impl Drop for PinnedExtent {
    fn drop(&mut self) {
        self.reads.segments.unpin(self.first_region);
    }
}

impl Object {
    /// Returns the object's metadata.
    pub fn meta(&self) -> &ObjectMeta {
        &self.0.description.meta
    }

    /// Body length in bytes.
    pub fn len(&self) -> u64 {
        self.0.description.meta.len
    }

    /// Whether the body is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the object's version, which distinguishes it from earlier and later objects stored under the same key.
    pub fn version(&self) -> Version {
        self.0.description.version
    }

    /// Returns the bytes given to [`ObjectWriter::set_attributes`](crate::ObjectWriter::set_attributes), which are empty if none were set.
    /// They stay valid even after the object is removed.
    pub fn attributes(&self) -> &Bytes {
        &self.description().extras.attributes
    }

    /// Whether the caller must abort its response and drop this object. True if the object is damaged, or has been pinned too long while
    /// writers wait for space. Once true, it stays true.
    pub fn is_revoked(&self) -> bool {
        if self.0.reads.catalog.is_short_of_space()
            && self.0.pinned_at.elapsed() > PIN_GRACE_PERIOD
            && !self.is_in_kept_segments()
        {
            // Make the revocation permanent, because the reader may not check this object again for a while.
            self.0.is_revoked.store(true, Ordering::Relaxed);
        }
        self.0.is_revoked.load(Ordering::Relaxed)
    }

    /// Whether this multi-part object is exempt from eviction, and stored entirely in segments set aside for exempt objects. If so,
    /// revoking its pin would free no space.
    fn is_in_kept_segments(&self) -> bool {
        let catalog = &self.0.reads.catalog;
        let part_pins = self.part_pins().filter(|_| catalog.kept_until(&self.meta().key).is_some());
        part_pins.is_some_and(|part_pins| {
            let map = &catalog.segments.space.lock().map;
            let is_kept = |first_region| {
                map.segment(first_region).is_some_and(|segment| segment.kind.is_kept())
            };
            part_pins.locations.segments.iter().all(|(first_region, _)| is_kept(*first_region))
        })
    }

    /// Removes the object from the cache and tells this handle's readers to stop. Used when the body can no longer be served in full.
    pub(crate) fn remove_and_stop_readers(&self, reason: Removal) {
        self.0.is_revoked.store(true, Ordering::Relaxed);
        self.0.reads.catalog.drop_unusable(&self.0.description, self.0.location, reason);
    }

    /// Wraps a memory-mapped slice in [`Bytes`] that keep this object pinned.
    pub(crate) fn wrap_pinned(&self, slice: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        Bytes::from_owner(MappedBody { slice, _pin: self.0.clone() })
    }

    pub(crate) fn part_pins(&self) -> Option<&PartPins> {
        self.0.part_pins.as_ref()
    }

    /// The first region of the segment of each pin that this handle holds. A segment may have two of them.
    pub(crate) fn pinned_segments(&self) -> impl Iterator<Item = u32> {
        let of_parts = self.part_pins().into_iter().flat_map(|pins| &pins.locations.segments);
        of_parts.map(|(first_region, _)| *first_region).chain([self.0.first_region])
    }

    pub(crate) fn reads(&self) -> &Arc<ReadContext> {
        &self.0.reads
    }

    /// Returns how the body is split into separately stored parts, or `None` if the body is stored together with its header.
    pub(crate) fn part_layout(&self) -> Option<DividedBody> {
        self.description().extras.divided
    }

    /// Pins and opens the object stored at `location`. Blocks if the object's header must be read from disk.
    fn pin_blocking(
        reads: &Arc<ReadContext>,
        hash: u64,
        location: Location,
    ) -> Result<Self, CacheError> {
        let (first_region, seq) = reads.catalog.try_pin(location).ok_or(CacheError::Closed)?;
        let guard = PinGuard::new(reads, first_region);
        let version = Version { unit: location.offset_units(), seq };
        let description = match reads.descriptions.find(version) {
            Some(description) => description,
            None => reads.load_header_blocking(version).inspect_err(|error| {
                if reads.should_drop_object(error, None) {
                    reads.catalog.forget_unreadable(hash, location);
                }
            })?,
        };
        Ok(guard.into_object(description, location, None))
    }

    /// Pins the object with key hash `hash`, at `location` or wherever it has moved. Returns `None` if the object is gone, and an error if
    /// a disk read fails but the object remains in the index. A damaged object is removed from the index.
    pub(crate) fn pin_latest(
        reads: &Arc<ReadContext>,
        hash: u64,
        mut location: Location,
    ) -> Result<Option<Self>, CacheError> {
        loop {
            let error = match Self::pin_blocking(reads, hash, location) {
                Ok(object) => return Ok(Some(object)),
                Err(error) => error,
            };
            match reads.catalog.index.find(hash) {
                Some(new_location) if !new_location.is_same_extent(location) => {
                    location = new_location;
                }
                Some(_) if matches!(error, CacheError::Io { .. }) => return Err(error),
                _ => return Ok(None),
            }
        }
    }

    /// Returns a handle that also pins the separately stored parts of a large body, which is required before reading them. Returns `self`
    /// if there are no parts or pinning fails.
    pub(crate) fn with_pinned_parts(self) -> Self {
        let reads = self.reads();
        let description = self.description().clone();
        let part_pins = reads.pin_parts(&description);
        // Take a second pin for the new handle, because dropping `self` releases the first.
        if part_pins.is_none() || !reads.segments.pins.pin_segment(self.0.first_region) {
            return self;
        }
        PinGuard::new(reads, self.0.first_region).into_object(
            description,
            self.0.location,
            part_pins,
        )
    }

    pub(crate) fn location(&self) -> Location {
        self.0.location
    }

    pub(crate) fn description(&self) -> &Arc<ExtentDescription> {
        &self.0.description
    }

    pub(crate) fn check_range(&self, range: &Range<u64>) -> Result<(), CacheError> {
        if range.start <= range.end && range.end <= self.len() {
            Ok(())
        } else {
            Err(self.range_error(range))
        }
    }

    fn range_error(&self, range: &Range<u64>) -> CacheError {
        CacheError::Range { start: range.start, end: range.end, len: self.len() }
    }

    pub(crate) fn buffer_for(&self, range: &Range<u64>) -> Result<PooledBuffer, CacheError> {
        self.check_range(range)?;
        let len = usize::try_from(range.end - range.start).map_err(|_| self.range_error(range))?;
        let mut buffer = self.0.reads.disk.short_buffer(len)?;
        buffer.set_len(len)?;
        Ok(buffer)
    }

    pub(crate) fn finish_copy(&self, buffer: PooledBuffer, reason: Reason) -> Bytes {
        straightway_buffer::count_copied(buffer.len(), reason);
        self.freeze_and_count(buffer)
    }

    /// Freezes `buffer` into [`Bytes`], and counts it as a copying read in the cache's statistics.
    pub(super) fn freeze_and_count(&self, buffer: PooledBuffer) -> Bytes {
        let len = buffer.len();
        self.0.reads.zero_copy.count_copied(len as u64);
        self.0.reads.zero_copy.record(ReadPath::Pread, len as u64);
        buffer.freeze()
    }
}

impl PinGuard<'_> {
    /// Builds an [`Object`] handle that takes over this guard's pin.
    pub(crate) fn into_object(
        self,
        description: Arc<ExtentDescription>,
        location: Location,
        part_pins: Option<PartPins>,
    ) -> Object {
        let (reads, first_region) = self.into_raw();
        let pinned_at = Instant::now();
        Object(Arc::new(PinnedExtent {
            reads,
            description,
            location,
            first_region,
            is_revoked: AtomicBool::new(false),
            is_lent: AtomicBool::new(false),
            pinned_at,
            part_pins,
        }))
    }
}
