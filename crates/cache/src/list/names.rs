//! Connects the sorted keys ([`crate::keys`]) and the engine. The engine stores the runs and finds missing names. The
//! keys find the objects for a prefix or a tag.
use std::io;
use std::sync::Arc;

use crate::durable::checkpoint;
use crate::format::extent::ExtentHeader;
use crate::format::location::Location;
use crate::format::rule::RuleScope;
use crate::format::units::{BLOCK, UNIT_BYTES};
use crate::keys::{Blobs, Collection, Objects};
use crate::list::Listing;
use crate::read::Object;
use crate::table::Table;

/// The engine, as the sorted keys use it.
pub(crate) struct Keeper<'a>(pub(crate) &'a Arc<Listing>);

impl Blobs for Keeper<'_> {
    fn write(&self, number: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.writes.write_blob(number, bytes)
    }

    fn read(&self, number: u64, offset: usize, buffer: &mut [u8]) -> io::Result<()> {
        self.0.writes.read_blob(number, offset, buffer)
    }

    fn remove(&self, number: u64) -> io::Result<bool> {
        self.0.writes.remove_blob(number)
    }
}

impl Objects for Keeper<'_> {
    fn hash(&self, key: &str) -> u64 {
        self.0.catalog.hash(key)
    }

    fn exists(&self, hash: u64) -> bool {
        self.0.catalog.index.find(hash).is_some()
    }

    fn count(&self) -> u64 {
        self.0.catalog.index.client_objects()
    }

    fn settle(&self) -> io::Result<()> {
        // Not all removals are journaled: an expired object is dropped without a record.
        checkpoint::write(&self.0.durable)
    }
}

/// The thread that writes and merges runs. Returns after the keys are stopped.
pub(crate) fn run(listing: &Arc<Listing>) {
    listing.keys.run(&Keeper(listing), &Keeper(listing));
}

/// The thread that finds missing names. Returns after the keys are stopped.
pub(crate) fn collect(listing: &Arc<Listing>) {
    while let Some(collection) = listing.keys.wait_until_missing() {
        if add_all(listing, &collection) {
            collection.finish();
        }
    }
}

/// If records lie closer together than this on average, several are read at a time.
const DENSE_BYTES: u64 = 16 * 1024;
/// Bytes that are read at a time then.
const TOGETHER: usize = 256 * 1024;

/// Adds the names of all objects, in the order of the file; `false`: it is time to stop.
fn add_all(listing: &Arc<Listing>, collection: &Collection<'_>) -> bool {
    let mut entries = client_entries(&listing.catalog.index);
    entries.sort_unstable_by_key(|(_, location)| location.unit());
    let Ok(mut buffer) = listing.disk.aligned(TOGETHER) else { return false };
    // The range of the file that the buffer has.
    let mut held = 0..0;
    for (at, (hash, location)) in entries.iter().enumerate() {
        let offset = location.unit() * UNIT_BYTES;
        if !held.contains(&offset) || held.end - offset < BLOCK as u64 {
            let later =
                entries.get(at + 64).map_or(u64::MAX, |(_, later)| later.unit() * UNIT_BYTES);
            let dense = later - offset < 64 * DENSE_BYTES;
            let len = if dense { TOGETHER as u64 } else { BLOCK as u64 };
            let len = len.min(listing.disk.layout.size - offset);
            let filled = usize::try_from(len).unwrap_or(BLOCK);
            let read = buffer.set_len(filled).is_ok()
                && listing.disk.device.read_at(&mut buffer, offset).is_ok();
            held = if read { offset..offset + len } else { offset..offset };
        }
        let start = usize::try_from(offset - held.start).unwrap_or(0);
        let longer = listing
            .disk
            .longer_header(&buffer[start..], offset)
            .and_then(|_| listing.disk.read_header(offset).ok());
        let header = ExtentHeader::parse(longer.as_deref().unwrap_or(&buffer[start..]));
        let genuine = header.ok().filter(|header| {
            header.key_hash() == *hash && Location::seq_low(header.seq()) == location.seq_bits()
        });
        let goes_on = match genuine {
            Some(header) => collection.add(header.key(), header.tags(), *hash),
            // It was moved since it was listed, or is gone.
            None => Object::pin_latest(&listing.reads, *hash, *location).is_none_or(|object| {
                let meta = object.meta();
                collection.add(&meta.key, meta.tags.iter().map(String::as_str), *hash)
            }),
        };
        if !goes_on {
            return false;
        }
    }
    true
}

/// All entries of the index for objects that clients can see.
pub(crate) fn client_entries(index: &Table) -> Vec<(u64, Location)> {
    let mut entries = Vec::new();
    for shard in 0..index.shards() {
        index.copy_shard(shard, &mut entries);
    }
    entries.retain(|(_, location)| !location.is_internal());
    entries
}

/// At most `at_most` keys of objects that begin with `prefix` and come after `after`, in order. `None`: names are missing. Blocks.
pub(crate) fn sorted(
    listing: &Arc<Listing>,
    prefix: &str,
    after: Option<&str>,
    at_most: usize,
) -> Option<Vec<String>> {
    let keeper = Keeper(listing);
    let mut keys = Vec::new();
    let mut found = listing.keys.with_prefix(&keeper, prefix, after)?;
    while keys.len() < at_most
        && let Some(key) = found.next()
    {
        let key = key.ok()?;
        if listing.catalog.index.find(listing.catalog.hash(&key)).is_some() {
            keys.push(key);
        }
    }
    Some(keys)
}

/// The hashes of all keys that a scope covers, and perhaps of others. `None`: names are missing, or there are more than
/// `at_most` hashes. Blocks.
pub(crate) fn covered(listing: &Arc<Listing>, scope: &RuleScope, at_most: u64) -> Option<Vec<u64>> {
    let keeper = Keeper(listing);
    let mut hashes = Vec::new();
    let mut add = |hash| {
        hashes.push(hash);
        hashes.len() as u64 <= at_most
    };
    let complete = match scope {
        RuleScope::Prefix(prefix) if prefix.is_empty() => false,
        RuleScope::Prefix(prefix) => listing
            .keys
            .with_prefix(&keeper, prefix, None)?
            .all(|key| key.is_ok_and(|key| add(listing.catalog.hash(&key)))),
        RuleScope::Tag(tag) => {
            listing.keys.with_tag(&keeper, tag)?.all(|hash| hash.is_ok_and(&mut add))
        }
    };
    complete.then_some(hashes)
}

#[cfg(test)]
mod tests {
    use straightway_testing::wait_until;

    use super::*;
    use crate::{RawDiskCache, StoreOptions};

    /// Without this, listings and purges would read the description of every object.
    #[tokio::test]
    async fn few_objects_among_many_are_found_without_the_others() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(16 << 20);
        let cache = builder.open().await.expect("opened");
        for number in 0..100 {
            let group = if number < 5 { "few" } else { "many" };
            let options = StoreOptions { tags: vec![group.into()], ..StoreOptions::default() };
            let key = format!("{group}/{number}");
            cache.store_with(&key, "body".into(), options).await.expect("stored");
        }
        for scope in [RuleScope::Prefix("few/".into()), RuleScope::Tag("few".into())] {
            let found = || covered(&cache.engine().listing, &scope, 20);
            // A new cache first looks for names that it may have stored before.
            wait_until("the sorted keys", || found().is_some());
            assert_eq!(found().map(|hashes| hashes.len()), Some(5), "{scope:?}");
        }
    }
}
