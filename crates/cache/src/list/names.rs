//! Connects the key index ([`crate::keys`]) to the cache, which stores and rebuilds the index and queries it by prefix or tag.
use std::io;
use std::sync::Arc;

use crate::durable::checkpoint;

use crate::format::rule::RuleScope;

use crate::keys::{BlobStore, ObjectLookup};
use crate::list::ListContext;
use crate::list::walk::{VisitedHeader, WalkError, walk};

/// Gives the key index its blob storage and its lookups of objects.
pub(crate) struct KeyIndexBackend<'a>(pub(crate) &'a Arc<ListContext>);

impl BlobStore for KeyIndexBackend<'_> {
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

impl ObjectLookup for KeyIndexBackend<'_> {
    fn hash(&self, key: &str) -> u64 {
        self.0.catalog.hash(key)
    }

    fn exists(&self, hash: u64) -> bool {
        self.0.catalog.index.find(hash).is_some()
    }

    fn count(&self) -> u64 {
        self.0.catalog.index.client_object_count()
    }

    fn settle(&self) -> io::Result<()> {
        // Write a checkpoint, because flushing the journal is not enough: removals of expired objects are not journaled.
        checkpoint::write(&self.0.durable)
    }
}

/// Runs the thread that writes and merges the key index's sorted runs. Returns when the key index is stopped.
pub(crate) fn run(listing: &Arc<ListContext>) {
    listing.key_index.run(&KeyIndexBackend(listing), &KeyIndexBackend(listing));
}

/// Runs the thread that rebuilds missing key index entries from the object headers. Returns when the key index is stopped.
pub(crate) fn run_rebuilder(listing: &Arc<ListContext>) {
    while let Some(collection) = listing.key_index.next_rebuild_pass() {
        let add = |header: &VisitedHeader<'_>| {
            collection.add(header.key, header.tags.iter().copied(), header.hash)
        };
        if walk(&listing.reads, add).inspect_err(WalkError::log).is_ok() {
            collection.finish();
        }
    }
}

/// Returns up to `limit` keys, in order, that start with `prefix` and sort after `after`. Returns `None` if the key index is incomplete.
/// Blocks.
pub(crate) fn sorted_keys(
    listing: &Arc<ListContext>,
    prefix: &str,
    after: Option<&str>,
    limit: usize,
) -> Option<Vec<String>> {
    let backend = KeyIndexBackend(listing);
    let mut keys = Vec::new();
    let mut key_scan = listing.key_index.scan_prefix(&backend, prefix, after)?;
    while keys.len() < limit
        && let Some(key) = key_scan.next()
    {
        let key = key.ok()?;
        if listing.catalog.index.find(listing.catalog.hash(&key)).is_some() {
            keys.push(key);
        }
    }
    Some(keys)
}

/// Returns the key hashes of all objects that match `scope`, possibly with false positives. Returns `None` if the key index is incomplete,
/// the prefix is empty, or there are more than `limit` hashes. Blocks.
pub(crate) fn hashes_in_scope(
    listing: &Arc<ListContext>,
    scope: &RuleScope,
    limit: u64,
) -> Option<Vec<u64>> {
    let backend = KeyIndexBackend(listing);
    let mut hashes = Vec::new();
    let mut add = |hash| {
        hashes.push(hash);
        hashes.len() as u64 <= limit
    };
    let is_complete = match scope {
        RuleScope::Prefix(prefix) if prefix.is_empty() => false,
        RuleScope::Prefix(prefix) => listing
            .key_index
            .scan_prefix(&backend, prefix, None)?
            .all(|key| key.is_ok_and(|key| add(listing.catalog.hash(&key)))),
        RuleScope::Tag(tag) => {
            listing.key_index.scan_tag(&backend, tag)?.all(|hash| hash.is_ok_and(&mut add))
        }
    };
    is_complete.then_some(hashes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RawDiskCache, StoreOptions};

    #[test]
    fn a_new_cache_lists_its_keys_before_its_threads_have_run() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(16 << 20);
        let unstarted = crate::open::open(builder, None, |file| file).expect("opened");
        assert_eq!(sorted_keys(&unstarted.engine.listing, "", None, 1), Some(Vec::new()));
    }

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
            let found = hashes_in_scope(&cache.engine().listing, &scope, 20);
            assert_eq!(found.map(|hashes| hashes.len()), Some(5), "{scope:?}");
        }
    }
}
