//! All entries in memory, with an index for each way to find them.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use super::entry::ObjectEntry;
use crate::ids::{ObjectId, RaftId};

/// Maximum number of interned content types and tags. Interning saves memory, because most entries use the same few strings.
const MAX_INTERNED_STRINGS: usize = 4096;

/// Estimates an upper bound for the memory of one entry, including index overhead. `string_lens` has the lengths of the key, content type
/// and content encoding, and `tags` the tag lengths. Interned strings count in full, so the result depends only on this entry.
pub(crate) fn entry_memory(string_lens: [usize; 3], tags: impl Iterator<Item = usize>) -> u64 {
    const ENTRY_BYTES: usize = 512;
    const TAG_BYTES: usize = 80;
    // An `Arc<str>` adds 16 bytes of reference counts, and the allocator rounds the size up by at most a quarter.
    let string_memory = |len: usize| (len + 16) * 5 / 4;
    let tags: usize = tags.map(|len| TAG_BYTES + string_memory(len)).sum();
    (ENTRY_BYTES + string_lens.map(string_memory).iter().sum::<usize>() + tags) as u64
}

fn memory_of(entry: &ObjectEntry) -> u64 {
    let string_lens = [entry.key.len(), entry.content_type.len(), entry.content_encoding.len()];
    entry_memory(string_lens, entry.tags.iter().map(|tag| tag.len()))
}

/// The in-memory object entries, indexed by key, object ID, age, tag, expiry time and under-replication.
#[derive(Debug, Default)]
pub(super) struct EntryIndex {
    by_key: BTreeMap<Arc<str>, Arc<ObjectEntry>>,
    /// The same entries as `by_key`, in a hash map, which makes exact lookups three times faster. Never iterated over.
    by_key_hashed: HashMap<Arc<str>, Arc<ObjectEntry>>,
    /// The tag index, as `(tag, key)` pairs. A separate key set per tag would cost 200 more bytes for each tag that is used only once.
    by_tag: BTreeSet<(Arc<str>, Arc<str>)>,
    /// The object IDs, oldest first, keyed by the log index of the command that stored each object.
    by_age: BTreeMap<u64, ObjectId>,
    /// Maps each object ID to its key. Never iterated over, because hash order differs between members and commands must be deterministic.
    by_object: HashMap<ObjectId, Arc<str>>,
    by_expiry: BTreeSet<(u64, ObjectId)>,
    /// Under-replicated objects, keyed by the log index at which they were stored.
    under_replicated: BTreeMap<u64, ObjectId>,
    /// Incremented whenever an object becomes under-replicated, or more under-replicated than it was.
    replica_loss_count: u64,
    body_bytes: u64,
    memory_bytes: u64,
    interned_strings: BTreeSet<Arc<str>>,
}

impl EntryIndex {
    pub(super) fn get(&self, key: &str) -> Option<&Arc<ObjectEntry>> {
        self.by_key_hashed.get(key)
    }

    pub(super) fn by_object(&self, object: ObjectId) -> Option<&Arc<ObjectEntry>> {
        self.by_object.get(&object).and_then(|key| self.by_key_hashed.get(key))
    }

    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// The total body size of all entries, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.body_bytes
    }

    /// The sum of [`entry_memory`] over all entries.
    pub(super) fn memory(&self) -> u64 {
        self.memory_bytes
    }

    /// Iterates over the oldest entries until their total memory reaches `memory_bytes` bytes. Skips internal records, whose keys start
    /// with `\x01`.
    pub(super) fn oldest(&self, mut memory_bytes: u64) -> impl Iterator<Item = &Arc<ObjectEntry>> {
        let entries = self.by_age.values().filter_map(|object| self.by_object(*object));
        entries.filter(|entry| !entry.key.starts_with('\u{1}')).take_while(move |entry| {
            let is_needed = memory_bytes > 0;
            memory_bytes = memory_bytes.saturating_sub(memory_of(entry));
            is_needed
        })
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Arc<ObjectEntry>> {
        self.by_key.values()
    }

    /// Iterates in key order over the entries whose keys start with `prefix` and sort after `after`.
    pub(super) fn range<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&str>,
    ) -> impl Iterator<Item = &'a Arc<ObjectEntry>> {
        let start = match after {
            Some(after) if after >= prefix => Bound::Excluded(after),
            _ => Bound::Included(prefix),
        };
        self.by_key
            .range::<str, _>((start, Bound::Unbounded))
            .take_while(move |(key, _)| key.starts_with(prefix))
            .map(|(_, entry)| entry)
    }

    /// Keys of the objects that bear a tag.
    pub(super) fn keys_with_tag(&self, tag: &str) -> impl Iterator<Item = &Arc<str>> {
        let tag: Arc<str> = tag.into();
        let pairs = self.by_tag.range((Arc::clone(&tag), Arc::<str>::from(""))..);
        pairs.take_while(move |(entry_tag, _)| *entry_tag == tag).map(|(_, key)| key)
    }

    /// Iterates over the objects that have expired by `now_ms`, earliest expiry first.
    pub(super) fn expired(&self, now_ms: u64) -> impl Iterator<Item = ObjectId> {
        self.by_expiry
            .iter()
            .take_while(move |(expires_ms, _)| *expires_ms <= now_ms)
            .map(|(_, object)| *object)
    }

    /// Iterates in log order over the under-replicated entries whose log index is in `indexes`.
    pub(super) fn under_replicated(
        &self,
        indexes: impl RangeBounds<u64>,
    ) -> impl Iterator<Item = &Arc<ObjectEntry>> {
        self.under_replicated.range(indexes).filter_map(|(_, object)| self.by_object(*object))
    }

    /// How many times an object has become under-replicated, or more under-replicated than it was, since this index was built.
    pub(super) fn under_replication_events(&self) -> u64 {
        self.replica_loss_count
    }

    /// Number of entries with missing copies.
    pub(super) fn under_replicated_len(&self) -> usize {
        self.under_replicated.len()
    }

    /// Interns `text`. Once the intern table is full, new strings are allocated but not remembered.
    pub(super) fn intern(&mut self, text: &str) -> Arc<str> {
        if let Some(interned) = self.interned_strings.get(text) {
            return Arc::clone(interned);
        }
        let text: Arc<str> = text.into();
        if self.interned_strings.len() < MAX_INTERNED_STRINGS {
            self.interned_strings.insert(Arc::clone(&text));
        }
        text
    }

    /// Adds an entry. Its key must not be in the index yet.
    pub(super) fn insert(&mut self, entry: Arc<ObjectEntry>) {
        let key = &entry.key;
        self.by_object.insert(entry.object, Arc::clone(key));
        for tag in entry.tags.iter() {
            self.by_tag.insert((Arc::clone(tag), Arc::clone(key)));
        }
        if entry.expires_ms != 0 {
            self.by_expiry.insert((entry.expires_ms, entry.object));
        }
        if entry.missing() > 0 {
            self.under_replicated.insert(entry.index, entry.object);
        }
        self.body_bytes = self.body_bytes.wrapping_add(entry.len);
        self.memory_bytes += memory_of(&entry);
        self.by_age.insert(entry.index, entry.object);
        self.by_key_hashed.insert(Arc::clone(key), Arc::clone(&entry));
        self.by_key.insert(Arc::clone(key), entry);
    }

    /// Removes the entry of a key.
    pub(super) fn remove(&mut self, key: &str) -> Option<Arc<ObjectEntry>> {
        let entry = self.by_key.remove(key)?;
        self.by_key_hashed.remove(key);
        self.by_object.remove(&entry.object);
        for tag in entry.tags.iter() {
            self.by_tag.remove(&(Arc::clone(tag), Arc::clone(&entry.key)));
        }
        if entry.expires_ms != 0 {
            self.by_expiry.remove(&(entry.expires_ms, entry.object));
        }
        self.under_replicated.remove(&entry.index);
        self.body_bytes = self.body_bytes.wrapping_sub(entry.len);
        self.memory_bytes -= memory_of(&entry);
        self.by_age.remove(&entry.index);
        Some(entry)
    }

    /// Updates which members store a copy of `entry` and how many copies were evicted. Returns the updated entry.
    pub(super) fn set_holders(
        &mut self,
        entry: &Arc<ObjectEntry>,
        holders: Arc<[RaftId]>,
        evicted_copies: u8,
    ) -> Arc<ObjectEntry> {
        let new_entry =
            Arc::new(ObjectEntry { holders, evicted: evicted_copies, ..ObjectEntry::clone(entry) });
        self.replica_loss_count += u64::from(new_entry.missing() > entry.missing());
        if new_entry.missing() > 0 {
            self.under_replicated.insert(new_entry.index, new_entry.object);
        } else {
            self.under_replicated.remove(&new_entry.index);
        }
        self.by_key.insert(Arc::clone(&new_entry.key), Arc::clone(&new_entry));
        self.by_key_hashed.insert(Arc::clone(&new_entry.key), Arc::clone(&new_entry));
        new_entry
    }
}
