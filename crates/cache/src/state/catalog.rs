//! [`Catalog`], the in-memory record of which objects exist and where they are stored.
use std::fmt;
use std::sync::Arc;

use crate::clock::Clock;
use crate::format::hash::{hash_bytes, hash_key};
use crate::format::layout::FileLayout;
use crate::format::location::{ExtentRole, Location};
use crate::format::part;
use crate::format::units::UNIT_BYTES;
use crate::meta::Version;
use crate::observe::{Observer, Removal};
use crate::segment::pin::PinTable;
use crate::segment::reserve::SegmentAllocator;
use crate::state::claim::PartsGuardRegistry;
use crate::state::description::{DescriptionCache, ExtentDescription};
use crate::state::dropped::DroppedEntries;
use crate::state::ghosts::GhostTable;
use crate::state::keeps::{ActiveKeeps, KeepTable};
use crate::state::orphans::{Orphan, OrphanQueue};
use crate::state::rules::PurgeRules;
use crate::stats::CacheCounters;
use crate::table::IndexTable;

/// The in-memory state that says which objects exist and where: the index, the segments, the purge rules and the clock for expiry. No
/// method waits for the disk.
pub(crate) struct Catalog {
    pub(crate) layout: FileLayout,
    pub(crate) secret: [u8; 16],
    pub(crate) index: IndexTable,
    /// Maximum number of index entries, derived from the index's memory limit and the disk space for a checkpoint.
    pub(crate) max_entries: u64,
    pub(crate) segments: Arc<SegmentAllocator>,
    pub(crate) rules: Arc<PurgeRules>,
    pub(crate) descriptions: Arc<DescriptionCache>,
    pub(crate) dropped_entries: DroppedEntries,
    pub(crate) orphans: Arc<OrphanQueue>,
    pub(crate) parts_guards: Arc<PartsGuardRegistry>,
    pub(crate) ghosts: GhostTable,
    pub(crate) keeps: ActiveKeeps,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) observer: Arc<dyn Observer>,
    pub(crate) counters: Arc<CacheCounters>,
}

impl fmt::Debug for Catalog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Catalog").field("entries", &self.index.len()).finish_non_exhaustive()
    }
}

impl Catalog {
    /// The pins that keep segments from being reused while they are read.
    pub(crate) fn pins(&self) -> &PinTable {
        &self.segments.pins
    }

    /// Maximum number of bytes that may be reserved for kept (eviction-exempt) objects.
    pub(crate) fn max_kept_bytes(&self) -> u64 {
        self.keeps.limits.max_bytes
    }

    /// Computes the index hash of `key`, keyed with the cache's secret.
    pub(crate) fn hash(&self, key: &str) -> u64 {
        hash_key(&self.secret, key)
    }

    /// Computes the index hash for the given `part` of the body `body_id`.
    pub(crate) fn part_hash(&self, body_id: u64, part: u64) -> u64 {
        hash_bytes(&self.secret, &part::key(body_id, part))
    }

    /// Whether the entry must not be evicted, because it is internal cache data or part of an upload in progress. It may still be moved.
    pub(crate) fn is_unevictable(&self, hash: u64, location: Location) -> bool {
        location.role() == ExtentRole::Internal
            || location.role() == ExtentRole::Part && self.parts_guards.has_unpinned_part(hash)
    }

    /// The unexpired keeps (eviction exemptions), or `None` if there are none.
    pub(crate) fn keep_table(&self) -> Option<Arc<KeepTable>> {
        self.keeps.current(|| self.clock.now_ms())
    }

    /// Returns when the last keep (eviction exemption) that covers `key` expires, in Unix milliseconds. `None` if no keep covers the key.
    pub(crate) fn kept_until(&self, key: &str) -> Option<u64> {
        Some(self.keep_table()?.covering_stem(&self.secret, key)?.until_ms)
    }

    /// Bytes reserved by keeps (eviction exemptions), and therefore unavailable to other objects.
    pub(crate) fn kept_bytes(&self) -> u64 {
        self.keep_table().map_or(0, |table| table.claimed().bytes)
    }

    /// Whether the key with this hash has a stored object or a running upload.
    pub(crate) fn has_object_or_upload(&self, hash: u64) -> bool {
        // Check uploads first. An upload ends only after its object is indexed, so this order cannot miss one that finishes between the
        // checks.
        self.rules.has_upload(hash) || self.index.find(hash).is_some()
    }

    /// Whether writers are waiting for space and eviction cannot free any.
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.segments.demand.is_starved()
    }

    /// Wakes the eviction thread if disk space or index capacity is running low.
    pub(crate) fn free_ahead_if_low(&self) {
        if self.segments.is_low_on_space() || self.is_index_nearly_full() {
            self.segments.demand.request_free_ahead();
        }
    }

    /// Whether the index is so full that the oldest objects must be evicted.
    pub(crate) fn is_index_nearly_full(&self) -> bool {
        self.index.len() > self.max_entries / 16 * 15
    }

    /// Cleans up after the index entry `previous` was replaced or removed: updates its segment's live bytes, and queues its body parts for
    /// removal.
    pub(crate) fn release_replaced(&self, previous: Option<Location>) {
        self.release_extent(previous);
        if let Some(location) = previous {
            self.queue_orphaned_parts(location);
        }
    }

    /// Adds the size of the new entry at `location` to its segment's live bytes.
    pub(crate) fn add_live_bytes(&self, hash: u64, location: Location) {
        self.segments.space.lock().map.add_live(hash, location);
    }

    /// Subtracts the size of the removed entry at `location`, if any, from its segment's live bytes, and forgets its description. That of a
    /// divided body stays, because it names the parts that are still to be removed.
    pub(crate) fn release_extent(&self, location: Option<Location>) {
        let Some(location) = location else { return };
        self.segments.space.lock().map.remove_live(location, |hash| self.index.find(hash));
        if location.role() != ExtentRole::Divided {
            self.forget_description(location);
        }
    }

    /// Frees the cached description of an extent that has left the index, which would otherwise stay until others displace it.
    pub(crate) fn forget_description(&self, location: Location) {
        let seq =
            self.segments.space.lock().map.segment_of_mut(location).map(|segment| segment.seq);
        if let Some(seq) = seq {
            self.descriptions.remove(Version { unit: location.offset_units(), seq });
        }
    }

    /// Whether `location` is no longer valid, because its segment has been freed.
    pub(crate) fn is_stale(&self, location: Location) -> bool {
        self.region_of(location)
            .is_none_or(|region| !self.segments.pins.is_current(region, location.seq_bits()))
    }

    /// Whether the index entry for `hash` was removed or no longer points to `location`, or the segment there was freed.
    pub(crate) fn is_gone(&self, hash: u64, location: Location) -> bool {
        self.is_stale(location)
            || self.index.find(hash).is_none_or(|current| !current.is_same_extent(location))
    }

    pub(crate) fn region_of(&self, location: Location) -> Option<u32> {
        let offset = (location.offset_units() * UNIT_BYTES).checked_sub(self.layout.data_offset)?;
        u32::try_from(offset / self.layout.region_size)
            .ok()
            .filter(|region| *region < self.layout.regions)
    }

    /// Pins the segment that contains `location`, and returns the segment's first region and sequence number. Returns `None` if the segment
    /// has been freed or has too many pins.
    pub(crate) fn try_pin(&self, location: Location) -> Option<(u32, u64)> {
        self.segments.pins.try_pin(self.region_of(location)?, location.seq_bits())
    }

    /// Looks up `hash` and pins its extent, retrying if the extent moves. Returns the location, and the segment's first region and sequence
    /// number.
    pub(crate) fn find_and_pin(&self, hash: u64) -> Option<(Location, (u32, u64))> {
        loop {
            let location = self.index.find(hash)?;
            if let Some(segment) = self.try_pin(location) {
                return Some((location, segment));
            }
            self.index.find(hash).filter(|current| !current.is_same_extent(location))?;
        }
    }

    /// Removes an object that a reader found expired or unusable. Returns `false` if the index no longer has the object. An expiry is not
    /// journaled, because the object would still be expired after a restart.
    pub(crate) fn drop_unusable(
        &self,
        description: &ExtentDescription,
        location: Location,
        reason: Removal,
    ) -> bool {
        let remove = || self.index.remove_if(description.hash, location);
        let is_removed = if reason == Removal::Expired {
            remove()
        } else {
            self.dropped_entries.remove_and_record(description.hash, remove)
        };
        if !is_removed {
            return false;
        }
        self.release_replaced(Some(location));
        self.descriptions.remove(description.version);
        if location.is_part_or_internal() {
            // Do not report an internal entry such as a body part. The removal of its owning object is reported instead.
            return true;
        }
        match reason {
            Removal::Expired => self.counters.expired.add(1),
            Removal::Corrupt => {
                self.counters.checksum_failures.add(1);
                tracing::warn!(key = %description.meta.key, offset = description.body_offset, "stored bytes fail their checksum; the object is dropped");
            }
            Removal::Evicted => self.counters.evictions.add(1),
            Removal::Removed => {}
        }
        self.observer.removed(&description.meta.key, reason);
        true
    }

    /// Drops an entry whose header is damaged. The damage is counted and logged only once, because the entry leaves the
    /// index here.
    pub(crate) fn forget_unreadable(&self, hash: u64, location: Location) {
        if self.dropped_entries.remove_and_record(hash, || self.index.remove_if(hash, location)) {
            self.release_extent(Some(location));
            self.counters.checksum_failures.add(1);
            tracing::warn!(
                offset = location.offset_units() * UNIT_BYTES,
                "an extent's header is damaged; the object is dropped"
            );
        }
    }

    /// Queues the body parts of the object at `location` for removal, after the object has left the index.
    pub(crate) fn queue_orphaned_parts(&self, location: Location) {
        if location.role() != ExtentRole::Divided {
            return;
        }
        // If the object's segment is already freed, leave the orphaned parts for the eviction thread to find.
        let Some((first_region, seq)) = self.try_pin(location) else { return };
        self.orphans.push(Orphan::Record {
            leader: first_region,
            version: Version { unit: location.offset_units(), seq },
        });
    }
}
