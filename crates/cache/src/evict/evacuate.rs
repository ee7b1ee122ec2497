//! Copies live objects out of a segment that is about to be freed, and moves them in the index.
use std::collections::{HashMap, HashSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use crate::durable::change::IndexChange;
use crate::evict::EvictionContext;
use crate::evict::owners::{IndexEntry, owner_hash};
use crate::evict::turn::SegmentEviction;
use crate::format::extent;
use crate::format::location::{ExtentRole, Location};
use crate::format::units::{BLOCK, BLOCK_BYTES, UNIT_BYTES};
use crate::meta::Version;
use crate::observe::Removal;
use crate::segment::reserve::{PinnedReservation, SpaceRequest};
use crate::segment::space::{Segment, SegmentClass};
use crate::state::catalog::Catalog;
use crate::state::description::ExtentDescription;
use crate::write::pack::PackBuffer;
use crate::write::twins::{surroundings, twins_by_piece};

/// Copies surviving objects out of a segment before the segment is freed.
pub(crate) struct Evacuator<'a> {
    eviction: &'a Arc<EvictionContext>,
    catalog: &'a Catalog,
    /// The write buffer that batches the copies of small objects.
    pack: PackBuffer,
}

/// An object that was copied, but whose index entry still points to the old location.
struct CopiedExtent {
    hash: u64,
    from: Location,
    to: Location,
    held_space: PinnedReservation,
    /// The key hash of the object that the copied data belongs to, or `None` for the cache's internal data.
    owner_hash: Option<u64>,
}

impl<'a> Evacuator<'a> {
    pub(crate) fn new(eviction: &'a Arc<EvictionContext>) -> io::Result<Self> {
        Ok(Self {
            eviction,
            catalog: &eviction.catalog,
            pack: PackBuffer::new(&eviction.disk, std::sync::Arc::default())?,
        })
    }

    /// Copies the data listed in `segment_eviction.copies` to other segments, and updates the index. Objects protected from eviction go to
    /// dedicated segments. Other objects go to the main eviction queue, except that compaction leaves large objects in their current queue.
    /// Data is skipped if there is no free space.
    pub(super) fn run(&mut self, segment_eviction: &SegmentEviction<'_>) {
        let disk = &self.eviction.disk;
        let segment = &segment_eviction.segment;
        let is_compaction = segment_eviction.is_compaction;
        let failed_flushes =
            (!segment_eviction.kept_hashes.is_empty()).then(|| *disk.failed_flushes.lock());
        // Never copy small objects into a segment for new objects. Small objects share disk blocks, so each segment allows only one writer,
        // and the packer thread writes those segments.
        let keeps_class = is_compaction && !segment.kind.is_small() && !segment.kind.is_kept();
        let kind = if keeps_class { segment.kind } else { segment.kind.to_main() };
        let is_internal = |(_, location): &IndexEntry| location.role() == ExtentRole::Internal;
        let twins = if segment_eviction.copies.iter().any(is_internal) {
            twins_by_piece(self.catalog)
        } else {
            HashMap::new()
        };
        let mut moved_twins = HashMap::new();
        let mut copies = Vec::new();
        for (hash, location) in &segment_eviction.copies {
            let kind =
                if segment_eviction.kept_hashes.contains(hash) { kind.to_kept() } else { kind };
            let twin = twins.get(hash);
            let avoided =
                twin.map_or_default(|twin| surroundings(self.catalog, twin, &moved_twins));
            match self.copy(segment, kind, (*hash, *location), is_compaction, avoided) {
                Ok(Some(copy)) => {
                    moved_twins.extend(twin.map(|_| (*hash, copy.to)));
                    copies.push(copy);
                }
                Ok(None) => {}
                Err(error) => tracing::debug!(%error, "an object was not copied forward"),
            }
        }
        // Flush copies of protected objects before journaling their moves. A power failure could otherwise leave the index pointing to a
        // copy that was never written.
        let flush =
            |()| failed_flushes.map_or(Ok(()), |failure_count| disk.flush_since(failure_count));
        if let Err(error) = self.pack.flush(&*disk.device).and_then(flush) {
            return tracing::warn!(%error, "live objects could not be copied forward; those that are not kept are evicted");
        }
        let moves = copies.into_iter().map(
            |CopiedExtent { hash, from, to, held_space, owner_hash: owner }| {
                (
                    owner,
                    (
                        IndexChange::Move { hash, from, to, units: to.size_units() },
                        Some(held_space),
                    ),
                )
            },
        );
        let (owners, moves): (Vec<_>, Vec<_>) = moves.unzip();
        let outcomes = owners.into_iter().zip(self.eviction.committer.commit_batch_blocking(moves));
        let moved_objects: HashSet<u64> =
            outcomes.filter_map(|(owner, was_applied)| owner.filter(|_| was_applied)).collect();
        self.catalog.counters.reinsertions.add(moved_objects.len() as u64);
    }

    fn copy(
        &mut self,
        segment: &Segment,
        kind: SegmentClass,
        (hash, from): IndexEntry,
        is_compaction: bool,
        avoided: Vec<Range<u64>>,
    ) -> io::Result<Option<CopiedExtent>> {
        let eviction = self.eviction;
        let offset = from.offset_units() * UNIT_BYTES;
        let header = eviction.disk.read_header(offset)?;
        let version = Version { unit: from.offset_units(), seq: segment.seq };
        let must_stay = eviction.catalog.is_unevictable(hash, from);
        let Some(description) = eviction.reads.parse_header(&header, version) else {
            // Drop the entry, because its header is damaged. If it was internal data, the component that owns it will notice and rewrite
            // it.
            eviction.catalog.forget_unreadable(hash, from);
            return Ok(None);
        };
        if self.has_expired(&description, from) {
            eviction.catalog.drop_unusable(&description, from, Removal::Expired);
            return Ok(None);
        }
        let first_part = description
            .extras
            .divided
            .map(|divided| eviction.catalog.part_hash(divided.body_id, 0));
        if first_part.is_some_and(|part| eviction.catalog.index.find(part).is_none()) {
            // Drop this header, whose body was evicted during a metadata update. Headers are evicted only along with a body part, so it
            // would otherwise stay forever.
            eviction.catalog.drop_unusable(&description, from, Removal::Evicted);
            return Ok(None);
        }
        // Skip purged objects, except in a compaction, which must copy everything or fall back to evicting live objects. The purge's
        // cleanup removes such a copy later.
        if !is_compaction && !must_stay && eviction.catalog.rules.is_purged(&description) {
            return Ok(None);
        }
        let is_small = kind.is_small();
        let (len, align) = if is_small {
            (description.extent_len, UNIT_BYTES)
        } else {
            (description.extent_len.next_multiple_of(BLOCK_BYTES), eviction.disk.align)
        };
        // Use only space that is already free. Waiting would deadlock, because this is the thread that frees space.
        let segments = &eviction.catalog.segments;
        let need = SpaceRequest { avoided, ..SpaceRequest::shared(kind, len, align) };
        let mut held_space = segments.try_allocate_leaving(0, &need);
        if held_space.is_none() && self.catalog.is_short_of_space() {
            // The distance between twins must not keep the cache from freeing any space.
            held_space = segments.try_reserve_leaving(0, kind, len, align);
        }
        let Some(held_space) = held_space else { return Ok(None) };
        let reservation = held_space.reservation;
        if is_small {
            let buffer = self.pack.reserve(
                &*eviction.disk.device,
                reservation.offset,
                description.extent_len,
            )?;
            eviction.disk.device.read_at(buffer, offset)?;
            extent::rewrite_seq(buffer, reservation.seq).map_err(io::Error::other)?;
        } else {
            copy_large(eviction, offset, &held_space, description.extent_len)?;
        }
        let to =
            Location::new(reservation.offset / UNIT_BYTES, reservation.seq, description.units());
        let to = to.with_role(from.role()).with_use_count(from.use_count());
        let owner = match from.role() {
            ExtentRole::Object | ExtentRole::Divided => Some(hash),
            ExtentRole::Part => owner_hash(&description),
            ExtentRole::Internal => None,
        };
        Ok(Some(CopiedExtent { hash, from, to, held_space, owner_hash: owner }))
    }

    /// Whether the object stored at `location` has expired. If `location` holds only one part of a large object, checks that large object
    /// instead. An expired large object is also removed from the index.
    fn has_expired(&self, description: &ExtentDescription, location: Location) -> bool {
        let is_expired = |description: &ExtentDescription| {
            description.meta.is_expired(self.catalog.clock.now_ms())
                && !description.extras.outlives_expiry
        };
        if location.role() != ExtentRole::Part {
            return is_expired(description);
        }
        let owner =
            self.eviction.owner_of(description).filter(|owner| is_expired(owner.description()));
        // The removal fails if the object's metadata was updated in the meantime. The object then does not count as expired.
        owner.is_some_and(|owner| {
            self.catalog.drop_unusable(owner.description(), owner.location(), Removal::Expired)
        })
    }
}

/// Copies a large extent (header and body) from file offset `source_offset` into the reserved space `held_space`. Updates the segment
/// sequence number in the copy's header.
fn copy_large(
    eviction: &EvictionContext,
    source_offset: u64,
    held_space: &PinnedReservation,
    extent_len: u64,
) -> io::Result<()> {
    let mut buffer = eviction.disk.aligned_buffer(64 * 1024)?;
    let mut copied_bytes = 0;
    while copied_bytes < extent_len {
        let chunk_len =
            usize::try_from(extent_len - copied_bytes).unwrap_or(usize::MAX).min(buffer.capacity());
        buffer.set_len(chunk_len.next_multiple_of(BLOCK)).map_err(io::Error::other)?;
        eviction.disk.device.read_at(&mut buffer[..chunk_len], source_offset + copied_bytes)?;
        buffer[chunk_len..].fill(0);
        if copied_bytes == 0 {
            extent::rewrite_seq(&mut buffer, held_space.reservation.seq)
                .map_err(io::Error::other)?;
        }
        eviction.disk.device.write_at(&buffer, held_space.reservation.offset + copied_bytes)?;
        copied_bytes += chunk_len as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{ManualClock, RawDiskCache, StoreOptions};

    #[tokio::test]
    async fn the_parts_of_an_expired_object_are_not_copied() {
        let dir = tempfile::tempdir().expect("a folder");
        let clock = Arc::new(ManualClock::new(1_000_000));
        let cache = RawDiskCache::builder(dir.path().join("c")).size(16 << 20).clock(clock.clone());
        let cache = cache.open().await.expect("opens");
        let options = StoreOptions { ttl: Some(Duration::from_secs(1)), ..StoreOptions::default() };
        cache.store_with("k", vec![1; 300_000].into(), options).await.expect("stored");
        let engine = cache.engine();
        let mut entries = Vec::new();
        for shard in 0..engine.catalog.index.shard_count() {
            engine.catalog.index.copy_shard(shard, &mut entries);
        }
        entries.retain(|(_, location)| location.role() == ExtentRole::Part);
        let (hash, part) = entries[0];
        let segment = engine
            .catalog
            .segments
            .space
            .lock()
            .map
            .segment_of_mut(part)
            .expect("its segment")
            .clone();
        let mut evacuation = Evacuator::new(&engine.eviction).expect("a buffer");
        let mut copy = || {
            evacuation.copy(&segment, segment.kind, (hash, part), false, Vec::new()).expect("read")
        };
        assert!(copy().is_some(), "in time");
        clock.advance(1001);
        assert!(copy().is_none(), "expired");
        assert_eq!(
            engine.catalog.index.find(engine.catalog.hash("k")),
            None,
            "the object goes before its parts"
        );
        assert_eq!(engine.catalog.index.find(hash), None);
    }
}
