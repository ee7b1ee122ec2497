//! [`PackTail`]: tells the pages that the packer's writes drop from those that the system drops for lack of memory.
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::format::units::BLOCK_BYTES;

/// The block that the packer writes again with its next objects. That direct write drops the block's page.
#[derive(Debug, Default)]
pub(crate) struct PackTail {
    block: AtomicU64,
    /// A counter that rises before and after each write, so it is odd during one.
    writes: AtomicU64,
}

impl PackTail {
    /// Calls `write`, after which the objects end at this offset.
    pub(crate) fn write<T>(&self, end: u64, write: impl FnOnce() -> T) -> T {
        self.writes.fetch_add(1, Ordering::SeqCst);
        let written = write();
        self.block.store(end / BLOCK_BYTES, Ordering::SeqCst);
        self.writes.fetch_add(1, Ordering::SeqCst);
        written
    }

    /// A mark for [`Self::is_written_since`], if an extent that ends at this offset shares the block.
    pub(crate) fn mark(&self, end: u64) -> Option<NonZeroU64> {
        let writes = self.writes.load(Ordering::SeqCst);
        NonZeroU64::new(writes).filter(|_| self.block.load(Ordering::SeqCst) == end / BLOCK_BYTES)
    }

    /// Whether a write was under way at a mark, or has begun since.
    pub(crate) fn is_written_since(&self, mark: NonZeroU64) -> bool {
        mark.get() % 2 == 1 || self.writes.load(Ordering::SeqCst) != mark.get()
    }
}
