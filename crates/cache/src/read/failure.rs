//! Decides whether a failed read removes its object. A kept (eviction-exempt) object may have no other source, so it survives a temporary
//! disk failure.
use std::io::{self, IoSliceMut};
use std::time::Instant;

use crate::error::CacheError;
use crate::format::units::BLOCK;
use crate::read::side::ReadContext;

/// The `what` text that marks a [`CacheError::Io`] as a bad sector, meaning that the data is permanently lost.
const READING_BAD_SECTOR: &str = "reading a bad sector";

impl ReadContext {
    /// Calls `read`. If it fails, tests the disk by reading the superblock, and retries once if the disk works. `operation` names the
    /// operation in the error. Blocks.
    ///
    /// # Errors
    /// Returns [`CacheError::Io`]. If the cache has kept objects, a permanent loss is marked as [`READING_BAD_SECTOR`], and any other
    /// failure may be temporary.
    pub(super) fn read_with_retry<T>(
        &self,
        operation: &'static str,
        mut read: impl FnMut() -> io::Result<T>,
    ) -> Result<T, CacheError> {
        let source = match read() {
            Ok(value) => return Ok(value),
            Err(source) => source,
        };
        self.catalog.counters.io_errors.add(1);
        let is_bad_sector = match self.can_read_superblock().then(read) {
            Some(Ok(value)) => return Ok(value),
            Some(Err(source)) => {
                self.is_bad_sector(&source)
                    && self.bad_sectors.lock().admit(self.uptime_ms(Instant::now()))
            }
            None => false,
        };
        self.catalog.counters.inconclusive_reads.add(u64::from(!is_bad_sector));
        let has_keeps = self.catalog.keep_table().is_some();
        let operation = if is_bad_sector && has_keeps { READING_BAD_SECTOR } else { operation };
        Err(CacheError::Io { what: operation, path: self.disk.path.clone(), source })
    }

    /// Whether a read error should remove the object from the cache. Corruption and bad sectors always remove it. Other I/O errors remove
    /// it unless it is protected from eviction. If `key` is `None` and the cache protects any object, this object is assumed to be
    /// protected.
    pub(super) fn should_drop_object(&self, error: &CacheError, key: Option<&str>) -> bool {
        match (error, key) {
            (CacheError::Corrupt { .. } | CacheError::Io { what: READING_BAD_SECTOR, .. }, _) => {
                true
            }
            (CacheError::Io { .. }, Some(key)) => self.catalog.kept_until(key).is_none(),
            (CacheError::Io { .. }, None) => self.catalog.keep_table().is_none(),
            _ => false,
        }
    }

    /// Whether `error` indicates a bad sector: its kind is not transient, and the disk can still read its superblock. To rule out a brief
    /// outage, the caller must also have [read the superblock](Self::can_read_superblock) before the failed read. Blocks.
    pub(crate) fn is_bad_sector(&self, error: &io::Error) -> bool {
        use io::ErrorKind::{Interrupted, InvalidInput, OutOfMemory, TimedOut, WouldBlock};
        !matches!(error.kind(), Interrupted | InvalidInput | OutOfMemory | TimedOut | WouldBlock)
            && self.can_read_superblock()
    }

    /// Whether the superblock is readable. Used to distinguish a bad sector from a failure of the whole disk. Blocks.
    pub(crate) fn can_read_superblock(&self) -> bool {
        self.probe_disk().is_ok()
    }

    /// Tests the disk by reading the superblock, bypassing the page cache. Blocks.
    pub(crate) fn probe_disk(&self) -> io::Result<()> {
        let mut block = self.disk.aligned_buffer(BLOCK)?;
        block.set_len(BLOCK).map_err(io::Error::other)?;
        self.disk.device.read_direct(&mut [IoSliceMut::new(&mut block)], 0)
    }
}
