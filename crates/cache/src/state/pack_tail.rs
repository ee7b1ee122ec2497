//! [`PackTail`] distinguishes page cache evictions caused by small-object writes from those caused by memory pressure.
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::format::units::BLOCK_BYTES;

/// Tracks the partly filled block that the packer (the small-object writer) rewrites as it appends objects. Each rewrite evicts the block
/// from the page cache, which readers must not mistake for memory pressure.
#[derive(Debug, Default)]
pub(crate) struct PackTail {
    block_index: AtomicU64,
    /// A counter that rises before and after each write, so it is odd during one.
    write_counter: AtomicU64,
}

impl PackTail {
    /// Runs `write`, a disk write of small objects that ends at file offset `end`. Increments the write counter before and after the write.
    pub(crate) fn write<T>(&self, end: u64, write: impl FnOnce() -> T) -> T {
        self.write_counter.fetch_add(1, Ordering::SeqCst);
        let result = write();
        self.block_index.store(end / BLOCK_BYTES, Ordering::SeqCst);
        self.write_counter.fetch_add(1, Ordering::SeqCst);
        result
    }

    /// Returns the write counter if the file offset `end` is in the disk block to which small objects are being appended. Pass the result
    /// to [`Self::is_written_since`] to detect later rewrites of that block.
    pub(crate) fn write_counter_at(&self, end: u64) -> Option<NonZeroU64> {
        let write_counter = self.write_counter.load(Ordering::SeqCst);
        NonZeroU64::new(write_counter)
            .filter(|_| self.block_index.load(Ordering::SeqCst) == end / BLOCK_BYTES)
    }

    /// Whether a write was in progress when [`Self::write_counter_at`] returned `mark`, or has started since.
    pub(crate) fn is_written_since(&self, mark: NonZeroU64) -> bool {
        mark.get() % 2 == 1 || self.write_counter.load(Ordering::SeqCst) != mark.get()
    }
}
