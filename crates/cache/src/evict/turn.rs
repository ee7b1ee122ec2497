//! The eviction of one segment (its *turn*): decides whether the segment gets a second chance, and otherwise which objects are copied out.
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

use crate::evict::EvictionContext;
use crate::evict::allowance::CopyBudget;
use crate::evict::headers::HeaderReader;
use crate::evict::owners::{IndexEntry, PartOwner, VictimObject};
use crate::format::location::{ExtentRole, Location};
use crate::format::units::UNIT_BYTES;
use crate::logged::LoggedResult as _;
use crate::segment::space::Segment;
use crate::state::catalog::Catalog;
use crate::state::description::ExtentDescription;
use crate::state::keeps::Footprint;

/// A segment gets a second chance instead of being evicted if recently used objects fill at least this percentage of it.
const SECOND_CHANCE_PERCENT: u64 = 50;
/// A segment of small objects gets a second chance instead of being evicted if recently used objects fill at least this percentage of it.
/// Lower than [`SECOND_CHANCE_PERCENT`], because small objects serve more requests per byte.
const SMALL_SECOND_CHANCE_PERCENT: u64 = 40;

/// The state of one segment's eviction or compaction, including which objects are to be copied out.
pub(super) struct SegmentEviction<'a> {
    eviction: &'a EvictionContext,
    catalog: &'a Catalog,
    pub(super) segment: Segment,
    /// The index entries that point into the segment, sorted by file offset.
    pub(super) extents: Vec<IndexEntry>,
    /// The extents that must be copied before the segment is freed.
    required_extents: Vec<IndexEntry>,
    /// The key hashes of the segment's data that is protected from eviction. This data is copied to dedicated segments.
    pub(super) kept_hashes: HashSet<u64>,
    /// The total size in bytes of the segment's data that is protected from eviction.
    pub(super) kept_bytes: u64,
    /// The index entries whose data is to be copied out of the segment. Each entry already holds the use count that its copy will get.
    pub(super) copies: Vec<IndexEntry>,
    /// Whether the segment is being compacted (all live data is copied out) rather than evicted.
    pub(super) is_compaction: bool,
    /// The objects known to have parts in the segment, by the hashes of their keys.
    owners: HashMap<u64, PartOwner>,
    /// Parts of large bodies whose headers have not been read yet, so that their owning objects are unknown.
    unread_parts: Vec<IndexEntry>,
    /// The cache's count of failed disk reads (excluding bad sectors) when this eviction began. A higher count later means that the scan of
    /// the segment may have missed an object that is protected from eviction.
    inconclusive_reads: u64,
    /// Whether a disk read failed during the scan, which may therefore have missed an object protected from eviction. If so, the segment is
    /// not freed.
    pub(super) may_hide_kept: bool,
}

/// An object that may be saved from eviction by copying, if the copy budget allows.
struct CopyCandidate<'a> {
    extents: &'a [IndexEntry],
    bytes: u64,
    object_bytes: u64,
    use_count: u64,
}

impl<'a> SegmentEviction<'a> {
    /// Starts to evict the segment that begins at region `first_region`, and marks it as draining. Returns `None` if the segment is gone,
    /// open for writing or already draining.
    pub(super) fn begin(eviction: &'a EvictionContext, first_region: u32) -> Option<Self> {
        let catalog = &eviction.catalog;
        let mut space = catalog.segments.space.lock();
        let segment = space
            .map
            .segment_mut(first_region)
            .filter(|segment| !segment.is_draining && !segment.is_open)?;
        segment.is_draining = true;
        let segment = segment.clone();
        let hashes = space.map.contents.hashes(first_region).to_vec();
        drop(space);
        let is_in_segment = |location: &Location| {
            let regions = segment.first_region..segment.first_region + segment.region_count;
            location.seq_bits() == Location::seq_low(segment.seq)
                && catalog.region_of(*location).is_some_and(|region| regions.contains(&region))
        };
        let find = |hash: u64| Some((hash, catalog.index.find(hash).filter(is_in_segment)?));
        let mut extents: Vec<IndexEntry> = hashes.into_iter().filter_map(find).collect();
        extents.sort_unstable_by_key(|(hash, location)| (location.offset_units(), *hash));
        extents.dedup_by_key(|(hash, _)| *hash);
        let (required_extents, mut unread_parts): (Vec<IndexEntry>, Vec<IndexEntry>) =
            extents.iter().partition(|(hash, location)| catalog.is_unevictable(*hash, *location));
        unread_parts.retain(|(_, location)| location.role() == ExtentRole::Part);
        Some(Self {
            eviction,
            catalog,
            segment,
            extents,
            required_extents,
            kept_hashes: HashSet::new(),
            kept_bytes: 0,
            copies: Vec::new(),
            is_compaction: false,
            owners: HashMap::new(),
            unread_parts,
            inconclusive_reads: catalog.counters.inconclusive_reads.read(),
            may_hide_kept: false,
        })
    }

    /// Marks the objects for which `is_kept` returns `true` as required to survive, together with the cache's internal data. `is_kept`
    /// receives each object's metadata and the space that the object uses in this segment.
    pub(super) fn protect(
        &mut self,
        mut is_kept: impl FnMut(&ExtentDescription, Footprint) -> bool,
    ) {
        self.find_owners(|_| true);
        let align =
            if self.segment.kind.is_small() { UNIT_BYTES } else { self.eviction.disk.align };
        let footprint = |extents: &[IndexEntry]| Footprint {
            bytes: extents.iter().map(|extent| bytes_of([extent]).next_multiple_of(align)).sum(),
            entries: extents.len() as u64,
        };
        let mut header_reader = HeaderReader::new(self.eviction, &self.segment);
        let standalone_extents = self.extents.iter().filter(|extent| match extent.1.role() {
            ExtentRole::Internal => true,
            ExtentRole::Part => false,
            ExtentRole::Object | ExtentRole::Divided => header_reader
                .describe(extent.1)
                .ok_or_log("a header cannot be read for eviction")
                .is_some_and(|description| is_kept(&description, footprint(&[**extent]))),
        });
        let mut kept_extents: Vec<IndexEntry> = standalone_extents.copied().collect();
        let owners =
            self.owners.values().filter(|owner| is_kept(&owner.record, footprint(&owner.parts)));
        kept_extents.extend(owners.flat_map(|owner| &owner.parts));
        self.kept_hashes = kept_extents.iter().map(|(hash, _)| *hash).collect();
        self.required_extents.extend(
            kept_extents.iter().filter(|(_, location)| location.role() != ExtentRole::Internal),
        );
        self.kept_bytes = footprint(&kept_extents).bytes;
        self.may_hide_kept = self.kept_hashes.len() < self.extents.len()
            && self.catalog.counters.inconclusive_reads.read() != self.inconclusive_reads;
    }

    /// Whether the segment is non-empty and all its objects are protected from eviction.
    pub(super) fn is_all_kept(&self) -> bool {
        !self.kept_hashes.is_empty() && self.kept_hashes.len() == self.extents.len()
    }

    /// Selects all live objects for copying, with their use counts unchanged.
    pub(super) fn compact(mut self) -> Self {
        let copies = self.extents.clone();
        self.required_extents.clone_from(&copies);
        self.is_compaction = true;
        self.with_copies(copies)
    }

    /// Updates the use counts of the body parts in this segment. A large object is stored as a header and several parts, each with its own
    /// use count. A read increments only the header's count, so the parts can look unused. If a part's count is 0, this method therefore
    /// moves the header's count to all parts of the object.
    pub(super) fn gather_use_counts(mut self) -> Self {
        self.find_owners(|location| location.use_count() == 0);
        for owner in self.owners.values() {
            self.eviction.move_use_count_to_parts(&owner.record);
        }
        let parts = self.owners.values_mut().flat_map(|owner| &mut owner.parts);
        for (hash, location) in self.extents.iter_mut().chain(&mut self.unread_parts).chain(parts) {
            let current =
                self.catalog.index.find(*hash).filter(|current| current.is_same_extent(*location));
            *location = current.unwrap_or(*location);
        }
        self
    }

    /// Whether recently used or unevictable data fills so much of the segment that freeing it is not worth the copying.
    pub(super) fn is_mostly_used(&self) -> bool {
        let is_used = |(_, location): &&IndexEntry| {
            location.use_count() > 0 || location.role() == ExtentRole::Divided
        };
        let required = self.required_extents.iter().filter(|extent| !is_used(extent));
        bytes_of(self.extents.iter().filter(is_used).chain(required)) >= self.copy_limit()
    }

    /// Gives the segment a second chance: moves it to the back of the main eviction queue, and decrements each object's use count.
    pub(super) fn give_second_chance(&self) {
        let catalog = self.catalog;
        for (hash, location) in
            self.extents.iter().filter(|(_, location)| location.role() != ExtentRole::Divided)
        {
            catalog.index.decrement_use_count(*hash, *location);
        }
        let map = &mut catalog.segments.space.lock().map;
        if let Some(segment) =
            map.segment_mut(self.segment.first_region).filter(|segment| !segment.kind.is_kept())
        {
            segment.kind = segment.kind.to_main();
        }
        map.mark_newest(self.segment.first_region);
    }

    /// Selects the recently used objects to copy out of the segment, within `copy_budget`. Each copy's use count is
    /// decremented.
    pub(super) fn select_survivors(mut self, copy_budget: &mut CopyBudget) -> Self {
        self.find_owners(|_| true);
        if !self.extents.is_empty() {
            copy_budget.refill(self.bytes());
        }
        let whole_objects =
            self.extents.chunks(1).filter(|extent| extent[0].1.role() == ExtentRole::Object);
        let whole_objects =
            whole_objects.map(|extent| CopyCandidate::new(extent, bytes_of(extent)));
        let divided_objects = self
            .owners
            .values()
            .map(|owner| CopyCandidate::new(&owner.parts, owner.record.meta.len));
        let mut candidates: Vec<CopyCandidate<'_>> = whole_objects.chain(divided_objects).collect();
        candidates.retain(|candidate| {
            !candidate.extents.iter().any(|(hash, _)| self.kept_hashes.contains(hash))
        });
        candidates.sort_by_key(|candidate| (Reverse(candidate.use_count), candidate.bytes));
        // Always copy the headers of multi-part objects. They are tiny, and such an object is evicted only when one of its parts is.
        let records =
            self.extents.iter().filter(|(_, location)| location.role() == ExtentRole::Divided);
        let mut copies: Vec<IndexEntry> = records.chain(&self.required_extents).copied().collect();
        let mut remaining_bytes = self.copy_limit();
        for CopyCandidate { extents, bytes, object_bytes, use_count } in candidates {
            if bytes <= remaining_bytes && copy_budget.try_spend(bytes, object_bytes, use_count) {
                remaining_bytes -= bytes;
                let decrement_use = |(hash, location): &IndexEntry| {
                    (*hash, location.with_use_count(location.use_count().saturating_sub(1)))
                };
                copies.extend(extents.iter().map(decrement_use));
            }
        }
        self.with_copies(copies)
    }

    /// Sets the data to copy out of the segment. Objects protected from eviction are copied first, because free space may run out.
    fn with_copies(self, mut copies: Vec<IndexEntry>) -> Self {
        copies.sort_unstable_by_key(|(hash, location)| {
            (!self.kept_hashes.contains(hash), location.offset_units())
        });
        copies.dedup_by_key(|(hash, _)| *hash);
        Self { copies, ..self }
    }

    /// Whether data that must survive is still in the segment after copying, so that the segment cannot be freed.
    pub(super) fn is_stuck(&self) -> bool {
        self.required_extents.iter().any(|extent| self.is_still_in_place(extent))
    }

    /// Returns the large objects that must be evicted, because a part of their body was not copied out of this segment.
    pub(super) fn victims(&self) -> Vec<VictimObject> {
        let has_uncopied_part =
            |owner: &&PartOwner| owner.parts.iter().any(|part| self.is_still_in_place(part));
        self.owners
            .values()
            .filter(has_uncopied_part)
            .filter_map(|owner| self.eviction.collect_victim(owner))
            .collect()
    }

    fn find_owners(&mut self, is_wanted: impl Fn(Location) -> bool) {
        let selected_parts = self.unread_parts.extract_if(.., |(_, location)| is_wanted(*location));
        for PartOwner { record, parts } in
            self.eviction.group_by_owner(self.segment.seq, selected_parts)
        {
            let entry = self.owners.entry(record.hash);
            entry.or_insert(PartOwner { record, parts: Vec::new() }).parts.extend(parts);
        }
    }

    fn is_still_in_place(&self, (hash, location): &IndexEntry) -> bool {
        self.catalog.index.find(*hash).is_some_and(|current| current.is_same_extent(*location))
    }

    fn bytes(&self) -> u64 {
        u64::from(self.segment.region_count) * self.eviction.disk.region_size()
    }

    /// Maximum number of bytes worth copying in order to free this segment.
    fn copy_limit(&self) -> u64 {
        let percent = if self.segment.kind.is_small() {
            SMALL_SECOND_CHANCE_PERCENT
        } else {
            SECOND_CHANCE_PERCENT
        };
        self.bytes() * percent / 100
    }
}

impl<'a> CopyCandidate<'a> {
    fn new(extents: &'a [IndexEntry], object_bytes: u64) -> Self {
        let use_count = extents.iter().map(|(_, location)| location.use_count()).min().unwrap_or(0);
        Self { extents, bytes: bytes_of(extents), object_bytes, use_count }
    }
}

fn bytes_of<'a>(extents: impl IntoIterator<Item = &'a IndexEntry>) -> u64 {
    extents.into_iter().map(|(_, location)| location.size_units() * UNIT_BYTES).sum()
}
