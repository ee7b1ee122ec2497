//! Walking over the stored objects.
use std::sync::Arc;

use crate::error::CacheError;
use crate::format::location::Location;
use crate::format::rule::RuleScope;
use crate::format::units::{BLOCK_BYTES, UNIT_BYTES};
use crate::list::{ListContext, names};
use crate::logged::LoggedResult as _;
use crate::meta::{ObjectMeta, Version};
use crate::read::Object;
use crate::read::ReadContext;
use crate::read::pin::PinGuard;
use crate::state::catalog::Catalog;

/// An iterator over the stored objects. Objects stored or removed during the iteration may or may not be returned.
///
/// Objects are ordered by key hash. This order is stable, so an iteration can be resumed after the cache has changed or restarted.
#[derive(Debug)]
pub struct ObjectIter {
    catalog: Arc<Catalog>,
    reads: Arc<ReadContext>,
    /// The key hash at which the iteration continues, or `None` at the end.
    resume_hash: Option<u64>,
    /// The unvisited entries of the current index shard, in descending hash order, so that the next entry is last.
    entries: Vec<(u64, Location)>,
    /// Whether `entries` was filled with all matches up front. If `false`, it is refilled from one index shard at a time.
    has_all_matches: bool,
    /// The key hash up to which object headers have been prefetched.
    prefetched_to: Option<u64>,
}

/// Number of low hash bits that a cursor omits: `cursor = hash >> CURSOR_SHIFT`. The remaining 53 bits fit in a double, so clients that
/// parse numbers as doubles do not corrupt a cursor. Two keys are very unlikely to share these 53 bits.
const CURSOR_SHIFT: u32 = 11;
/// Maximum number of matching objects to collect up front from the key index. With more matches, the iterator scans all objects instead.
const MAX_INDEX_MATCHES: u64 = 50_000;
/// Number of object headers to read in one batch. Headers are scattered over the file, so single reads would each pay the device latency.
const READ_AHEAD_HEADERS: usize = 128;
/// The cursor value of a finished iteration.
const END_CURSOR: u64 = 1 << (64 - CURSOR_SHIFT);

impl ObjectIter {
    pub(crate) fn new(reads: Arc<ReadContext>, cursor: u64) -> Self {
        let resume_hash = (cursor < END_CURSOR).then_some(cursor << CURSOR_SHIFT);
        Self {
            catalog: reads.catalog.clone(),
            reads,
            resume_hash,
            entries: Vec::new(),
            has_all_matches: false,
            prefetched_to: None,
        }
    }

    /// Creates an iterator over the objects whose keys start with `prefix`. It may also yield other objects, so the caller must filter.
    /// Blocks.
    pub(crate) fn with_prefix(listing: &Arc<ListContext>, prefix: &str, cursor: u64) -> Self {
        Self::with_scope(listing, &RuleScope::Prefix(prefix.into()), cursor)
    }

    /// Creates an iterator over the objects that match `scope`. It may also yield other objects, so the caller must filter. Blocks.
    pub(crate) fn with_scope(listing: &Arc<ListContext>, scope: &RuleScope, cursor: u64) -> Self {
        let mut iter = Self::new(listing.reads.clone(), cursor);
        // Use the key index only if few objects match. With many matches, scanning all objects finds them quickly enough.
        let max_matches =
            (iter.catalog.index.client_object_count() / 8).clamp(1000, MAX_INDEX_MATCHES);
        if let Some(resume_hash) = iter.resume_hash
            && let Some(mut hashes) = names::hashes_in_scope(listing, scope, max_matches)
        {
            hashes.retain(|hash| *hash >= resume_hash);
            hashes.sort_unstable_by(|a, b| b.cmp(a));
            let find = |hash| Some((hash, iter.catalog.index.find(hash)?));
            iter.entries = hashes.into_iter().filter_map(find).collect();
            iter.has_all_matches = true;
        }
        iter
    }

    /// The next object, or `None` at the end.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing: the same object is returned by the next call.
    pub async fn next(&mut self) -> Option<Result<ObjectMeta, CacheError>> {
        while self.next_hash().is_some() {
            if let (Some(result), _) = self.step().await {
                return Some(result);
            }
        }
        None
    }

    /// Returns the key hash of the next index entry without advancing, or `None` at the end.
    pub(crate) fn next_hash(&mut self) -> Option<u64> {
        self.peek().map(|(hash, _)| hash)
    }

    /// Examines the next index entry, and returns `(metadata, has_advanced)`. The metadata is present only for an object that is visible in
    /// listings. `has_advanced` is `false` at the end, or if this call only prefetched headers.
    pub(crate) async fn step(&mut self) -> (Option<Result<ObjectMeta, CacheError>>, bool) {
        let Some((hash, location)) = self.peek() else { return (None, false) };
        if self.prefetched_to < Some(hash) && pin_if_uncached(&self.reads, location).is_some() {
            self.read_ahead().await;
            // Return without advancing, so that the next call looks up the location again. The object may have moved during the prefetch.
            return (None, false);
        }
        let header = match pin_latest(&self.reads, hash, location) {
            Some((version, _guard)) => match self.catalog.descriptions.peek(version) {
                Some(description) => Ok(Some(description)),
                None => self.reads.load_header(version).await,
            },
            None => Ok(None),
        };
        self.advance_past(hash);
        let catalog = &self.catalog;
        let meta = header.map(|header| {
            let visible = header.filter(|description| {
                description.is_listed(catalog.clock.now_ms())
                    && !catalog.rules.is_purged(description)
            });
            visible.map(|description| description.meta.clone())
        });
        (meta.transpose(), true)
    }

    /// Returns the iterator's position. Pass it to [`crate::RawDiskCache::iter_from`] to resume the iteration.
    pub fn cursor(&self) -> u64 {
        match self.resume_hash {
            // Rounded up, so that no object is returned twice.
            Some(resume_hash) => resume_hash.div_ceil(1 << CURSOR_SHIFT),
            None => END_CURSOR,
        }
    }

    /// Pins and returns the next readable object. Blocks, so it is meant for the cache's background threads.
    pub(crate) fn next_pinned_blocking(&mut self) -> Option<Object> {
        loop {
            let (hash, location) = self.peek()?;
            if let Some(object) = self.advance_and_pin(hash, location) {
                return Some(object);
            }
        }
    }

    /// Advances past the entry that [`Self::peek`] returned, and pins its object even if eviction has moved it since. Blocks.
    fn advance_and_pin(&mut self, hash: u64, location: Location) -> Option<Object> {
        self.advance_past(hash);
        Object::pin_latest(&self.reads, hash, location)
            .ok_or_log("an object cannot be read")
            .flatten()
            .map(Object::with_pinned_parts)
    }

    /// Returns the next index entry without advancing. Call [`Self::advance_past`] to advance.
    fn peek(&mut self) -> Option<(u64, Location)> {
        let index = &self.catalog.index;
        if self.has_all_matches {
            return self.peek_listed();
        }
        while self.entries.is_empty() {
            let resume_hash = self.resume_hash?;
            let shard = index.shard_of(resume_hash);
            index.copy_shard(shard, &mut self.entries);
            self.entries
                .retain(|(hash, location)| *hash >= resume_hash && !location.is_part_or_internal());
            self.entries.sort_unstable_by_key(|(hash, _)| std::cmp::Reverse(*hash));
            if self.entries.is_empty() {
                // Continue at the first hash of the next shard. Shards divide the hash space into equal, ascending ranges.
                let next_shard_start =
                    ((u128::from(shard) + 1) << 64) / u128::from(index.shard_count());
                self.resume_hash = u64::try_from(next_shard_start).ok();
            }
        }
        // Look up the location again, because the object may have moved since the shard was copied.
        self.entries
            .last()
            .map(|(hash, old_location)| (*hash, index.find(*hash).unwrap_or(*old_location)))
    }

    fn peek_listed(&mut self) -> Option<(u64, Location)> {
        while let Some((hash, _)) = self.entries.last() {
            // Look up the location again, because the object may have moved since the matches were collected.
            if let Some(location) = self.catalog.index.find(*hash) {
                return Some((*hash, location));
            }
            self.entries.pop();
        }
        self.resume_hash = None;
        None
    }

    fn advance_past(&mut self, hash: u64) {
        self.entries.pop();
        self.resume_hash = hash.checked_add(1);
    }

    /// Prefetches the headers of the next entries. Errors are ignored here, and surface when each entry is read.
    async fn read_ahead(&mut self) {
        let batch = self.entries[self.entries.len().saturating_sub(READ_AHEAD_HEADERS)..].to_vec();
        self.prefetched_to = batch.first().map(|(hash, _)| *hash);
        let reads = self.reads.clone();
        let job = move || {
            if let Some(file) = reads.device.file() {
                for (version, _pin) in
                    batch.iter().filter_map(|(_, location)| pin_if_uncached(&reads, *location))
                {
                    file.will_need(version.unit * UNIT_BYTES, BLOCK_BYTES);
                }
            }
            for (version, _pin) in
                batch.iter().filter_map(|(_, location)| pin_if_uncached(&reads, *location))
            {
                if let Ok(description) = reads.load_header_blocking(version) {
                    reads.descriptions.insert(description);
                }
            }
        };
        self.reads.blocking_pool.run(job).await;
    }
}

fn pin(reads: &Arc<ReadContext>, location: Location) -> Option<(Version, PinGuard<'_>)> {
    let (first_region, seq) = reads.catalog.try_pin(location)?;
    Some((Version { unit: location.offset_units(), seq }, PinGuard::new(reads, first_region)))
}

/// Pins the object with key hash `hash`, at `location` or wherever eviction has moved it since the lookup.
fn pin_latest(
    reads: &Arc<ReadContext>,
    hash: u64,
    location: Location,
) -> Option<(Version, PinGuard<'_>)> {
    pin(reads, location).or_else(|| {
        let (new_location, (first_region, seq)) = reads.catalog.find_and_pin(hash)?;
        Some((
            Version { unit: new_location.offset_units(), seq },
            PinGuard::new(reads, first_region),
        ))
    })
}

/// Pins the object data at `location`, so that its header can be read from disk. Returns `None` if the header is already cached in memory,
/// or if the data is gone.
fn pin_if_uncached(
    reads: &Arc<ReadContext>,
    location: Location,
) -> Option<(Version, PinGuard<'_>)> {
    pin(reads, location).filter(|(version, _)| reads.descriptions.peek(*version).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RawDiskCache;

    #[tokio::test]
    async fn an_object_that_moved_after_its_lookup_is_pinned_at_its_new_location() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(16 << 20);
        let cache = builder.open().await.expect("opens");
        cache.store("moved", "body".into()).await.expect("stored");
        let reads = &cache.engine().reads;
        let (hash, location) = cache.iter().peek().expect("an entry");
        let version = pin(reads, location).expect("pinned").0;
        // A location in a segment that does not exist, as after eviction has freed it.
        let freed_location = Location::new(version.unit + 1, version.seq + 100, 1);
        assert!(pin(reads, freed_location).is_none());
        assert_eq!(pin_latest(reads, hash, freed_location).expect("followed").0, version);
        assert!(cache.remove("moved").await.expect("removed"));
        assert!(pin_latest(reads, hash, freed_location).is_none());
    }

    #[tokio::test]
    async fn the_scrubber_gets_an_object_that_moved_after_its_lookup() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(16 << 20);
        let cache = builder.open().await.expect("opens");
        cache.store("moved", "body".into()).await.expect("stored");
        let mut objects = cache.iter();
        let (hash, location) = objects.peek().expect("an entry");
        let version = pin(&cache.engine().reads, location).expect("pinned").0;
        let freed_location = Location::new(version.unit + 1, version.seq + 100, 1);
        let object = objects.advance_and_pin(hash, freed_location).expect("followed");
        assert_eq!(object.description().version, version);
        assert!(objects.next_pinned_blocking().is_none());
    }

    #[tokio::test]
    async fn descriptions_of_a_list_are_read_together() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(16 << 20);
        let cache = builder.open().await.expect("opens");
        for number in 0..READ_AHEAD_HEADERS + 20 {
            cache.store(&format!("a/{number}"), "body".into()).await.expect("stored");
        }
        let engine = cache.engine();
        let list = || ObjectIter::with_prefix(&engine.listing, "a/", 0);
        straightway_testing::wait_until("the sorted keys", || list().has_all_matches);
        let mut walk = list();
        for (_, location) in &walk.entries {
            engine.catalog.descriptions.remove(pin(&engine.reads, *location).expect("pinned").0);
        }
        walk.next().await.expect("an object").expect("read");
        let left =
            walk.entries.iter().filter(|(_, at)| pin_if_uncached(&engine.reads, *at).is_some());
        assert_eq!(left.count(), 20);
        let mut count = 1;
        while let Some(meta) = walk.next().await {
            count += usize::from(meta.is_ok());
        }
        assert_eq!(count, READ_AHEAD_HEADERS + 20);
    }
}
