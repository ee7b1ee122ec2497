//! [`DiskPolicy`]: what the user of a set of disks decides about kept objects.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::cache::RawDiskCache;
use crate::cache::retain::SpareTest;
use crate::config::CacheBuilder;
use crate::error::CacheError;
use crate::format::keep::Keep;
use crate::read::Object;

/// How a set treats disks that have been away.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct DiskPolicy {
    /// Chooses the objects that stay on a disk that returns, from the keeps on that disk and the present ones. The disk has missed purges,
    /// so a purge of a kept object must change its keep first. By default, the objects of unchanged keeps stay.
    pub spared: fn(&[Keep], &[Keep]) -> SpareTest,
    /// Whether an object only says that the real one is missing. It gives way to an older version on a disk that returns.
    pub is_stopgap: fn(&Object) -> bool,
    /// Whether the keeps are also recorded elsewhere, so that the set may start without all disks that had them.
    pub has_other_record: bool,
    /// The function that opens a disk. The simulator replaces it.
    pub(crate) open: fn(CacheBuilder) -> BoxFuture<'static, Result<RawDiskCache, CacheError>>,
}

impl Default for DiskPolicy {
    fn default() -> Self {
        Self {
            spared: unchanged,
            is_stopgap: |_| false,
            has_other_record: false,
            open: |builder| Box::pin(builder.open()),
        }
    }
}

fn unchanged(earlier: &[Keep], present: &[Keep]) -> SpareTest {
    let notes: HashMap<_, _> = earlier.iter().map(|keep| (&keep.name, &keep.note)).collect();
    let same = present.iter().filter(|keep| notes.get(&keep.name) == Some(&&keep.note));
    let stems: HashSet<_> =
        same.flat_map(|keep| &keep.stems).map(|declared| declared.stem.clone()).collect();
    Arc::new(move |key, _| Keep::stems_of(key).any(|stem| stems.contains(stem)))
}
