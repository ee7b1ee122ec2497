//! Finds the large object that owns a body part. An object is used, kept and evicted as a whole, although its parts lie in many segments.
//!
//! A read raises only the use count of the object's *record* (its separately stored header). When eviction finds a part with a count of 0,
//! it moves the record's count to all parts. Each part's count is then decremented separately, so an object loses one use per eviction
//! cycle, however many segments it spans.
use std::collections::HashMap;
use std::sync::Arc;

use crate::durable::change::{ExpectedExtent, IndexChange, RemovalCause};
use crate::evict::EvictionContext;
use crate::format::location::{ExtentRole, Location};
use crate::format::part::parse_body_id;
use crate::logged::LoggedResult as _;
use crate::meta::Version;
use crate::read::Object;
use crate::state::claim::PARTS_PER_BATCH;
use crate::state::description::ExtentDescription;

/// An entry of the index: the hash of a key, and the location of its extent.
pub(super) type IndexEntry = (u64, Location);

/// A large object with parts of its body in the segment that is being freed.
#[derive(Debug)]
pub(super) struct PartOwner {
    pub(super) record: Arc<ExtentDescription>,
    /// The object's parts in the segment that is being freed.
    pub(super) parts: Vec<IndexEntry>,
}

/// A large object, stored in several parts, that is about to be evicted.
#[derive(Debug)]
pub(super) struct VictimObject {
    pub(super) record: Arc<ExtentDescription>,
    /// The index entries of the object's header and of its body parts in all segments.
    pub(super) extents: Vec<IndexEntry>,
}

impl VictimObject {
    /// Whether every part of the body has a nonzero use count.
    pub(super) fn is_used(&self) -> bool {
        let mut parts =
            self.extents.iter().filter(|(_, location)| location.role() == ExtentRole::Part);
        parts.all(|(_, location)| location.use_count() > 0)
    }

    /// Builds the index change that removes the object's header. It must be committed before [`Self::part_removals`].
    pub(super) fn header_removal(&self) -> IndexChange {
        let expected = ExpectedExtent::Is(Some(self.record.location()));
        let cause = RemovalCause::Evicted { key: self.record.meta.key.clone() };
        IndexChange::Remove { hash: self.record.hash, current: expected, why: cause }
    }

    /// Builds the index changes that remove the object's body parts. This is not left to background cleanup, because eviction must already
    /// see their space as dead when it chooses the next segment.
    pub(super) fn part_removals(&self) -> Vec<IndexChange> {
        let parts = self.extents.iter().filter(|(_, location)| location.role() == ExtentRole::Part);
        let hashes: Vec<u64> = parts.map(|(hash, _)| *hash).collect();
        hashes
            .chunks(PARTS_PER_BATCH)
            .map(|batch| IndexChange::RemoveParts(batch.to_vec()))
            .collect()
    }
}

impl EvictionContext {
    /// Opens the object whose body includes `part`. Returns `None` if that object was removed or replaced.
    pub(super) fn owner_of(&self, part: &ExtentDescription) -> Option<Object> {
        let hash = owner_hash(part)?;
        let location = self
            .catalog
            .index
            .find(hash)
            .filter(|location| location.role() == ExtentRole::Divided)?;
        let record = Object::pin_latest(&self.reads, hash, location)
            .ok_or_log("an object cannot be read")
            .flatten()?;
        // Compare the body IDs, because the key may have been overwritten with a different body.
        let body_id = record.description().extras.divided.map(|divided| divided.body_id);
        (body_id == parse_body_id(&part.meta.key)).then_some(record)
    }

    /// Groups body `parts` by the object that owns them, omitting parts whose object cannot be found. `seq` is the sequence number of the
    /// segment that holds the parts.
    pub(super) fn group_by_owner(
        &self,
        seq: u64,
        parts: impl Iterator<Item = IndexEntry>,
    ) -> Vec<PartOwner> {
        let mut owners: Vec<PartOwner> = Vec::new();
        let mut index_by_body = HashMap::new();
        for (hash, location) in parts {
            let version = Version { unit: location.offset_units(), seq };
            let cached = self.catalog.descriptions.find(version);
            let Some(part) = cached.or_else(|| self.reads.load_header_blocking(version).ok())
            else {
                continue;
            };
            let owner_index =
                index_by_body.entry(parse_body_id(&part.meta.key)).or_insert_with(|| {
                    let record = self.owner_of(&part)?.description().clone();
                    owners.push(PartOwner { record, parts: Vec::new() });
                    Some(owners.len() - 1)
                });
            if let Some(owner_index) = *owner_index {
                owners[owner_index].parts.push((hash, location));
            }
        }
        owners
    }

    /// Moves the use count from a large object's header to all parts of its body. A part with a higher count is unchanged.
    pub(super) fn move_use_count_to_parts(&self, record: &ExtentDescription) {
        let index = &self.catalog.index;
        let Some(location) = index.find(record.hash).filter(|location| location.use_count() > 0)
        else {
            return;
        };
        index.set_use_count(record.hash, location, 0);
        for (hash, part) in self.parts_of(record) {
            index.set_use_count(hash, part, part.use_count().max(location.use_count()));
        }
    }

    /// Collects the index entries of a large object's header and body parts, for eviction. Returns `None` if the object has already been
    /// removed or replaced.
    pub(super) fn collect_victim(&self, owner: &PartOwner) -> Option<VictimObject> {
        let record = self.current_description(&owner.record)?;
        let mut extents: Vec<IndexEntry> = self.parts_of(&record).collect();
        extents.push((record.hash, record.location()));
        Some(VictimObject { record, extents })
    }

    /// Returns the current metadata of the object that `record` describes. A metadata update may have written a new header for the same
    /// body. Returns `None` if the object was removed or now has a different body.
    fn current_description(
        &self,
        record: &Arc<ExtentDescription>,
    ) -> Option<Arc<ExtentDescription>> {
        let location = self.catalog.index.find(record.hash)?;
        if location.is_same_extent(record.location()) {
            return Some(record.clone());
        }
        let renewed = Object::pin_latest(&self.reads, record.hash, location)
            .ok_or_log("an object cannot be read")
            .flatten()?
            .description()
            .clone();
        (renewed.extras.divided == record.extras.divided).then_some(renewed)
    }

    fn parts_of(&self, record: &ExtentDescription) -> impl Iterator<Item = IndexEntry> {
        let len = record.meta.len;
        let hashes = record.extras.divided.into_iter().flat_map(move |divided| {
            (0..divided.part_count(len))
                .map(move |part| self.catalog.part_hash(divided.body_id, part))
        });
        hashes.filter_map(|hash| Some((hash, self.catalog.index.find(hash)?)))
    }
}

/// Returns the key hash of the object that owns this body part.
pub(super) fn owner_hash(part: &ExtentDescription) -> Option<u64> {
    Some(u64::from_le_bytes(part.extras.attributes[..].try_into().ok()?))
}
