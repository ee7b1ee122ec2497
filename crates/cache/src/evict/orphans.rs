//! Removes orphans: stored parts of large bodies whose object no longer exists.
use std::sync::Arc;

use crate::durable::change::IndexChange;
use crate::evict::EvictionContext;
use crate::format::part;
use crate::read::Object;
use crate::state::description::ExtentDescription;
use crate::state::orphans::{Orphan, OrphanSearch};

/// Maximum number of body parts in one index change.
const MAX_PARTS_PER_CHANGE: usize = 128;

/// Runs the thread that removes body parts whose object no longer exists. Returns after
/// [`OrphanQueue::stop`](crate::state::orphans::OrphanQueue::stop).
pub(crate) fn run(eviction: &Arc<EvictionContext>) {
    while let Some(orphan) = eviction.catalog.orphans.next() {
        match orphan {
            Orphan::Search(search) => {
                // Run one step and requeue the rest, so that a long search does not delay the other orphans.
                search
                    .step(eviction)
                    .into_iter()
                    .for_each(|rest| eviction.catalog.orphans.push(Orphan::Search(rest)));
            }
            other => {
                let Some((body_id, part_count)) = eviction.resolve_orphan(&other) else { continue };
                let max_bytes = (part_count + 1)
                    * u64::from(part::choose_size(eviction.disk.layout.region_size));
                eviction.disk.frames().remove_body(body_id, max_bytes);
                let all_removed = (0..part_count).step_by(MAX_PARTS_PER_CHANGE).all(|first_part| {
                    let hashes = (first_part
                        ..part_count.min(first_part + MAX_PARTS_PER_CHANGE as u64))
                        .map(|part| eviction.catalog.part_hash(body_id, part))
                        .collect();
                    eviction
                        .committer
                        .commit_blocking(IndexChange::RemoveParts(hashes), None)
                        .is_ok()
                });
                if !all_removed {
                    // The journal write failed. Count the body as unfinished, so that the next startup searches for its leftover parts.
                    eviction.catalog.orphans.count_indexed_upload(true);
                }
            }
        }
    }
}

/// Removes the queued orphans (body parts without an object) from the index at shutdown. The removals are not journaled, because the final
/// checkpoint persists them.
pub(crate) fn drain_at_shutdown(eviction: &EvictionContext) {
    let orphans = eviction.catalog.orphans.take_all();
    for (body_id, part_count) in
        orphans.into_iter().filter_map(|orphan| eviction.resolve_orphan(&orphan))
    {
        for part in 0..part_count {
            eviction.catalog.release_extent(
                eviction.catalog.index.remove(eviction.catalog.part_hash(body_id, part)),
            );
        }
    }
}

impl OrphanSearch {
    /// Reads the next batch of large objects' headers, and returns `Some(self)` if more remain. After the last batch, removes the body
    /// parts that no header refers to. Bodies written since startup are not affected.
    fn step(mut self, eviction: &Arc<EvictionContext>) -> Option<Self> {
        let some = self.records.len().saturating_sub(MAX_PARTS_PER_CHANGE);
        for (hash, location) in self.records.drain(some..) {
            let Ok(record) = Object::pin_latest(&eviction.reads, hash, location) else {
                // Abort the search. Any part might belong to this unreadable header, so no part is safe to remove.
                eviction.catalog.orphans.end_search(false);
                return None;
            };
            let Some(record) = record else {
                continue;
            };
            if let Some((body_id, part_count)) = body_and_part_count(record.description()) {
                self.owned_parts
                    .extend((0..part_count).map(|part| eviction.catalog.part_hash(body_id, part)));
            }
        }
        if !self.records.is_empty() {
            return Some(self);
        }
        let is_unclaimed = |hash: &u64| !self.owned_parts.contains(hash);
        let orphaned_parts: Vec<u64> =
            self.parts.iter().map(|(hash, _)| *hash).filter(is_unclaimed).collect();
        if !orphaned_parts.is_empty() {
            tracing::info!(
                parts = orphaned_parts.len(),
                "removing parts of objects that were not completely stored before a crash"
            );
        }
        let all_removed = orphaned_parts.chunks(MAX_PARTS_PER_CHANGE).all(|batch| {
            eviction
                .committer
                .commit_blocking(IndexChange::RemoveParts(batch.to_vec()), None)
                .is_ok()
        });
        eviction.catalog.orphans.end_search(all_removed);
        None
    }
}

fn body_and_part_count(description: &ExtentDescription) -> Option<(u64, u64)> {
    let divided = description.extras.divided?;
    Some((divided.body_id, divided.part_count(description.meta.len)))
}

impl EvictionContext {
    fn resolve_orphan(&self, orphan: &Orphan) -> Option<(u64, u64)> {
        match *orphan {
            Orphan::Body { body, parts } => Some((body, parts)),
            Orphan::Record { leader: first_region, version } => {
                let description = self
                    .catalog
                    .descriptions
                    .find(version)
                    .or_else(|| self.reads.load_header_blocking(version).ok());
                self.catalog.descriptions.remove(version);
                self.segments.pins.unpin(first_region);
                description.as_deref().and_then(body_and_part_count)
            }
            Orphan::Search(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use straightway_testing::{crash_image, wait_until};

    use super::*;
    use crate::RawDiskCache;
    use crate::engine::Engine;
    use crate::format::location::ExtentRole;
    use crate::format::units::CHUNK_BYTES;
    use crate::write::parts::PartWriter;
    use crate::write::tail::BodyTail;

    /// A crash after the parts were journaled, and before their record was.
    #[tokio::test]
    async fn parts_without_a_record_are_removed_at_the_next_start() {
        crash_before_the_record(false).await;
    }

    #[tokio::test]
    async fn parts_are_removed_even_if_a_checkpoint_is_the_last_thing_before_the_crash() {
        crash_before_the_record(true).await;
    }

    async fn crash_before_the_record(after_checkpoint: bool) {
        let dir = tempfile::tempdir().expect("a folder");
        let open = async |name| {
            let path = dir.path().join(name);
            RawDiskCache::new(path, 16 << 20, 4096, Duration::ZERO).await.expect("opens")
        };
        let cache = open("before").await;
        cache.store("whole", vec![3; 1 << 20].into()).await.expect("stored");
        let engine = cache.engine();
        let mut writer = PartWriter::new(&engine.writes, 1, 0, Arc::default()).expect("a writer");
        for _ in 0..40 {
            let mut chunk = engine.disk.short_buffer(CHUNK_BYTES).expect("a buffer");
            chunk.set_len(CHUNK_BYTES).expect("fits");
            writer.put(chunk.freeze()).await.expect("written");
        }
        let parts_guard = writer.finish(BodyTail::default()).await.expect("written");
        let journaled = IndexChange::InsertParts(parts_guard.last_batch().to_vec());
        engine.committer.commit(journaled, None).await.expect("committed");
        let with_parts = parts(engine);
        if after_checkpoint {
            crate::durable::checkpoint::write(&engine.durable).expect("written");
        }
        let image = crash_image(&dir.path().join("before"));
        std::fs::write(dir.path().join("after"), image).expect("copied");
        drop(parts_guard);
        let cache = open("after").await;
        let description = cache.engine().reads.peek("whole").await.expect("read").expect("stored");
        let (_, whole) = body_and_part_count(&description).expect("in parts");
        assert!(whole < with_parts, "{whole} of {with_parts}");
        wait_until("removed parts", || parts(cache.engine()) == whole);
    }

    #[tokio::test]
    async fn the_descriptions_of_replaced_and_removed_objects_and_of_their_parts_are_freed() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(64 << 20);
        let cache = builder.open().await.expect("opens");
        for len in [100, 100, 2 << 20, 2 << 20] {
            cache.store("key", vec![1; len].into()).await.expect("stored");
            assert!(cache.lookup("key").await.expect("read").is_some());
        }
        assert!(cache.metadata_cache_bytes() > 0);
        cache.remove("key").await.expect("removed");
        wait_until("freed descriptions", || cache.metadata_cache_bytes() == 0);
    }

    #[tokio::test]
    async fn parts_are_still_removed_after_a_write_to_the_journal_has_failed() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(16 << 20);
        let (cache, device) = RawDiskCache::on_faulty_device(builder).expect("opens");
        cache.store("first", vec![1; 1 << 20].into()).await.expect("stored");
        cache.store("second", vec![2; 1 << 20].into()).await.expect("stored");
        let engine = cache.engine();
        let description = engine.reads.peek("first").await.expect("read").expect("stored");
        let (body, of_first) = body_and_part_count(&description).expect("in parts");
        device.fail_writes(
            engine.disk.layout.journal_offsets[0]..engine.disk.layout.checkpoint_offsets[0],
        );
        engine.catalog.orphans.push(Orphan::Body { body, parts: of_first });
        // The write of another thread may be refused first, so only the turn of a further orphan shows that this one was tried.
        engine.catalog.orphans.push(Orphan::Body { body, parts: 0 });
        wait_until("a refused removal", || !engine.catalog.orphans.has_waiting());
        device.fail_writes(0..0);
        cache.remove("second").await.expect("removed");
        wait_until("removed parts", || parts(engine) == of_first);
        assert!(
            engine.catalog.orphans.may_have_orphans(),
            "the next start has to search for the others"
        );
    }

    fn parts(engine: &Engine) -> u64 {
        let mut entries = Vec::new();
        (0..engine.catalog.index.shard_count())
            .for_each(|shard| engine.catalog.index.copy_shard(shard, &mut entries));
        entries.iter().filter(|(_, location)| location.role() == ExtentRole::Part).count() as u64
    }
}
