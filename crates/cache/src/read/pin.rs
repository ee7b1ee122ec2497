//! Guards that hold a segment pin while an object is being opened, or while memory-mapped bytes are in use.
use std::sync::Arc;

use crate::read::side::ReadContext;

/// The owner of a memory-mapped [`bytes::Bytes`]. Holds the slice, and a pin that stops its disk space from being reused.
pub(super) struct MappedBody<S, P> {
    pub(super) slice: S,
    pub(super) _pin: P,
}

impl<S: AsRef<[u8]>, P> AsRef<[u8]> for MappedBody<S, P> {
    fn as_ref(&self) -> &[u8] {
        self.slice.as_ref()
    }
}

/// Releases a pin when it is dropped, unless [`Self::into_raw`] passed the pin on.
pub(crate) struct PinGuard<'a> {
    reads: &'a Arc<ReadContext>,
    pub(super) first_region: u32,
}

impl<'a> PinGuard<'a> {
    pub(crate) fn new(reads: &'a Arc<ReadContext>, first_region: u32) -> Self {
        Self { reads, first_region }
    }

    /// Consumes the guard without unpinning. The caller must release the pin later.
    pub(super) fn into_raw(self) -> (Arc<ReadContext>, u32) {
        let pin = (self.reads.clone(), self.first_region);
        std::mem::forget(self);
        pin
    }
}

impl Drop for PinGuard<'_> {
    fn drop(&mut self) {
        self.reads.catalog.pins().unpin(self.first_region);
    }
}
