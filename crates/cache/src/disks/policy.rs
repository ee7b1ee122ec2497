//! [`DiskPolicy`]: how a multi-disk cache treats kept objects when disks leave and return.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::cache::RawDiskCache;
use crate::cache::retain::RetainPredicate;
use crate::config::CacheBuilder;
use crate::error::CacheError;
use crate::format::keep::Keep;
use crate::read::Object;

/// How a multi-disk cache treats a disk that returns after an absence.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct DiskPolicy {
    /// Builds the predicate that selects which objects survive when a disk rejoins the cache. It is called as `spared(old, current)`, with
    /// the disk's and the cache's [`Keep`] records (exemptions from eviction). By default, an object survives if its record has the same
    /// `note` field in both lists. So change the record before purging a protected object, or a rejoining disk could bring the object back.
    pub spared: fn(&[Keep], &[Keep]) -> RetainPredicate,
    /// Like `spared`, but for a disk that was put back from a backup. By default, all its objects survive.
    pub spared_if_restored: fn(&[Keep], &[Keep]) -> RetainPredicate,
    /// Returns whether an object is only a placeholder for a missing object. If a returning disk has the real object, that object replaces
    /// the placeholder although it is older.
    pub is_stopgap: fn(&Object) -> bool,
    /// Whether the [`Keep`] records, which protect objects from eviction, are also stored outside the cache. If so, the cache may start
    /// even if every disk that stored them is missing.
    pub has_other_record: bool,
    /// Whether objects are likely to be kept later. If so, or if some are kept already, no cache file is created under an empty mount point.
    pub expects_keeps: bool,
    /// The names of two keeps with a rising sequence number, which reveals a restored disk. The caller writes a number to the second keep
    /// only after it has written it to the first one.
    pub sequence_keeps: fn() -> [String; 2],
    /// Reads the number in one of the `sequence_keeps`.
    pub sequence_of: fn(&Keep) -> Option<u64>,
    /// The function that opens a disk. The simulator replaces it.
    pub(crate) open: fn(CacheBuilder) -> BoxFuture<'static, Result<RawDiskCache, CacheError>>,
}

impl Default for DiskPolicy {
    fn default() -> Self {
        Self {
            spared: retain_unchanged_keeps,
            spared_if_restored: |_, _| Arc::new(|_, _| true),
            is_stopgap: |_| false,
            has_other_record: false,
            expects_keeps: false,
            sequence_keeps: Default::default,
            sequence_of: |_| None,
            open: |builder| Box::pin(builder.open()),
        }
    }
}

fn retain_unchanged_keeps(old_keeps: &[Keep], current_keeps: &[Keep]) -> RetainPredicate {
    let notes: HashMap<_, _> = old_keeps.iter().map(|keep| (&keep.name, &keep.note)).collect();
    let unchanged_keeps =
        current_keeps.iter().filter(|keep| notes.get(&keep.name) == Some(&&keep.note));
    let stems: HashSet<_> =
        unchanged_keeps.flat_map(|keep| &keep.stems).map(|entry| entry.stem.clone()).collect();
    Arc::new(move |key, _| Keep::stems_of(key).any(|stem| stems.contains(stem)))
}
