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
    /// The object's lifetime ended, and a reader found it expired.
    Expired,
    /// The object's space was needed.
    Evicted,
    /// The object's bytes no longer match their checksum.
    Corrupt,
}

/// A listener that is notified of every change to the set of objects.
///
/// Called from the cache's own threads, after the change is visible: an implementation must not block.
pub trait Observer: fmt::Debug + Send + Sync + 'static {
    /// An object was stored, or replaced one of the same key.
    fn stored(&self, key: &str, meta: &ObjectMeta);
    /// An object is gone.
    fn removed(&self, key: &str, why: Removal);
    /// Called once per purge, not once per purged object.
    fn purged(&self, what: &Purge);
}

/// Ignores all changes.
#[derive(Debug)]
pub(crate) struct NoObserver;

impl Observer for NoObserver {
    fn stored(&self, _key: &str, _meta: &ObjectMeta) {}
    fn removed(&self, _key: &str, _why: Removal) {}
    fn purged(&self, _what: &Purge) {}
}
