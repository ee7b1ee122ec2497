//! The objects that parts belong to. An object is used, kept and evicted as a whole, although its parts lie in many
//! segments.
//!
//! A read marks only the object's record. When the reclaimer meets a part without marks, it hands the record's marks
//! to all parts. Each part then pays for its own turns, so an object loses one mark in a round, however many segments
//! it has.
use std::collections::HashMap;
use std::sync::Arc;

use crate::durable::change::{ExpectedExtent, IndexChange, RemovalCause};
use crate::evict::EvictionContext;
use crate::format::location::{ExtentRole, Location};
use crate::format::part::body_of;
use crate::meta::Version;
use crate::read::Object;
use crate::state::claim::TOGETHER;
use crate::state::description::Description;

/// An entry of the index: the hash of a key, and the location of its extent.
pub(super) type IndexEntry = (u64, Location);

/// An object with parts in a segment.
#[derive(Debug)]
pub(super) struct PartOwner {
    pub(super) record: Arc<Description>,
    /// The object's parts in the segment that is being freed.
    pub(super) parts: Vec<IndexEntry>,
}

/// An object in parts that is about to be evicted.
#[derive(Debug)]
pub(super) struct VictimObject {
    pub(super) record: Arc<Description>,
    /// The object's parts in all segments, and its record.
    pub(super) extents: Vec<IndexEntry>,
}

impl VictimObject {
    /// Whether all parts of the object have marks of use.
    pub(super) fn is_used(&self) -> bool {
        let mut parts = self.extents.iter().filter(|(_, at)| at.role() == ExtentRole::Part);
        parts.all(|(_, at)| at.freq() > 0)
    }

    /// The removal of the record, which must precede those of the parts.
    pub(super) fn removal(&self) -> IndexChange {
        let current = ExpectedExtent::Is(Some(self.record.location()));
        let why = RemovalCause::Evicted { key: self.record.meta.key.clone() };
        IndexChange::Remove { hash: self.record.hash, current, why }
    }

    /// The removals of the parts. They are not left to the thread for orphans, because the reclaimer's next choice must
    /// see their space as dead.
    pub(super) fn removals_of_parts(&self) -> Vec<IndexChange> {
        let parts = self.extents.iter().filter(|(_, at)| at.role() == ExtentRole::Part);
        let hashes: Vec<u64> = parts.map(|(hash, _)| *hash).collect();
        hashes.chunks(TOGETHER).map(|some| IndexChange::DropParts(some.to_vec())).collect()
    }
}

impl EvictionContext {
    /// The record of a part's object, if the object still has this part.
    pub(super) fn owner_of(&self, part: &Description) -> Option<Object> {
        let hash = owner_hash(part)?;
        let now = self.catalog.index.find(hash).filter(|now| now.role() == ExtentRole::Divided)?;
        let record = Object::pin_latest(&self.reads, hash, now)?;
        // If the key was stored again since, it has another body.
        let body = record.description().annex.divided.map(|divided| divided.body);
        (body == body_of(&part.meta.key)).then_some(record)
    }

    /// Groups parts of the segment `seq` by their objects. Parts without an object are left out.
    pub(super) fn owners(
        &self,
        seq: u64,
        parts: impl Iterator<Item = IndexEntry>,
    ) -> Vec<PartOwner> {
        let mut owners: Vec<PartOwner> = Vec::new();
        let mut by_body = HashMap::new();
        for (hash, location) in parts {
            let version = Version { unit: location.unit(), seq };
            let known = self.catalog.descriptions.find(version);
            let Some(part) = known.or_else(|| self.reads.load_blocking(version).ok()) else {
                continue;
            };
            let at = by_body.entry(body_of(&part.meta.key)).or_insert_with(|| {
                let record = self.owner_of(&part)?.description().clone();
                owners.push(PartOwner { record, parts: Vec::new() });
                Some(owners.len() - 1)
            });
            if let Some(at) = *at {
                owners[at].parts.push((hash, location));
            }
        }
        owners
    }

    /// Moves the marks of use from an object's record to all its parts.
    pub(super) fn hand_down_marks(&self, record: &Description) {
        let index = &self.catalog.index;
        let Some(now) = index.find(record.hash).filter(|now| now.freq() > 0) else { return };
        index.set_marks(record.hash, now, 0);
        for (hash, part) in self.parts_of(record) {
            index.set_marks(hash, part, part.freq().max(now.freq()));
        }
    }

    /// Prepares the eviction of an object with all its parts. `None`: it is gone already.
    pub(super) fn loser(&self, owner: &PartOwner) -> Option<VictimObject> {
        let record = self.current(&owner.record)?;
        let mut extents: Vec<IndexEntry> = self.parts_of(&record).collect();
        extents.push((record.hash, record.location()));
        Some(VictimObject { record, extents })
    }

    /// The record that has the body of `record` now. It is another one after a renewal.
    fn current(&self, record: &Arc<Description>) -> Option<Arc<Description>> {
        let now = self.catalog.index.find(record.hash)?;
        if now.same_place(record.location()) {
            return Some(record.clone());
        }
        let renewed = Object::pin_latest(&self.reads, record.hash, now)?.description().clone();
        (renewed.annex.divided == record.annex.divided).then_some(renewed)
    }

    fn parts_of(&self, record: &Description) -> impl Iterator<Item = IndexEntry> {
        let len = record.meta.len;
        let hashes = record.annex.divided.into_iter().flat_map(move |divided| {
            (0..divided.parts(len)).map(move |part| self.catalog.part_hash(divided.body, part))
        });
        hashes.filter_map(|hash| Some((hash, self.catalog.index.find(hash)?)))
    }
}

/// The hash of the key of a part's object.
pub(super) fn owner_hash(part: &Description) -> Option<u64> {
    Some(u64::from_le_bytes(part.annex.attributes[..].try_into().ok()?))
}
