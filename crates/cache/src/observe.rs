//! Notifies the program that opened the cache of changes to its objects.
use std::fmt;

use crate::meta::ObjectMeta;
use crate::scope::Purge;

/// Why an object left the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Removal {
    /// A client removed the object.
    Removed,
    /// The object was found expired, for example by a lookup or during eviction.
    Expired,
    /// The object was evicted to make space.
    Evicted,
    /// The object's bytes no longer match their checksum.
    Corrupt,
}

/// A listener that is notified when objects are stored, removed or purged. The eviction of a small object is reported only if its metadata
/// is cached in memory.
///
/// Called from the cache's own threads, after the change is visible: an implementation must not block.
pub trait Observer: fmt::Debug + Send + Sync + 'static {
    /// Called after an object was stored, including when it replaced an object with the same key.
    fn stored(&self, key: &str, meta: &ObjectMeta);
    /// Called after an object has left the cache. `reason` says why.
    fn removed(&self, key: &str, reason: Removal);
    /// Called once per purge, not once per purged object.
    fn purged(&self, purge: &Purge);
}

/// Ignores all changes.
#[derive(Debug)]
pub(crate) struct NoopObserver;

impl Observer for NoopObserver {
    fn stored(&self, _key: &str, _meta: &ObjectMeta) {}
    fn removed(&self, _key: &str, _reason: Removal) {}
    fn purged(&self, _purge: &Purge) {}
}
