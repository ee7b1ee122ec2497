//! Reads object metadata from the on-disk headers.

use std::sync::Arc;
use std::time::Instant;

use straightway_buffer::PooledBuffer;

use crate::error::CacheError;
use crate::format::extent::ExtentHeader;
use crate::format::units::UNIT_BYTES;
use crate::io::stall;
use crate::meta::Version;
use crate::read::side::ReadContext;
use crate::state::description::ExtentDescription;

impl ReadContext {
    /// Parses the object header in `buffer`. Returns `None` if the header is invalid, or was not written for the segment that `version`
    /// identifies.
    pub(crate) fn parse_header(
        &self,
        buffer: &[u8],
        version: Version,
    ) -> Option<Arc<ExtentDescription>> {
        let header = ExtentHeader::parse(buffer).ok()?;
        let offset = version.unit * UNIT_BYTES;
        let is_in_bounds =
            offset.checked_add(header.extent_len()).is_some_and(|end| end <= self.disk.layout.size);
        let is_in_bounds = is_in_bounds && header.body_len() <= self.disk.layout.size;
        let is_valid =
            header.seq() == version.seq && header.key_hash() == self.catalog.hash(header.key());
        (is_in_bounds && is_valid)
            .then(|| Arc::new(ExtentDescription::from_view(&header, offset, version.unit)))
    }

    /// Reads `len` bytes at `offset` if they are in the page cache, which is much cheaper than waking an I/O thread. Returns `None` if they
    /// are not, if memory is short, or on an I/O error. The caller then falls back to a normal read.
    pub(super) fn read_if_in_memory(
        &self,
        offset: u64,
        len: usize,
    ) -> Result<Option<PooledBuffer>, CacheError> {
        // Skip the attempt under memory pressure. Even a non-blocking read allocates memory for missing pages, and that allocation would be
        // slow.
        if self.pressure.is_active(|| self.uptime_ms(Instant::now())) {
            return Ok(None);
        }
        let mut buffer = self.disk.short_buffer(len)?;
        buffer.set_len(len)?;
        match self.disk.device.read_now(&mut buffer, offset) {
            Ok(Some(read_len)) if read_len == len => return Ok(Some(buffer)),
            // Reset the stall detector, because `read_now` started a disk read of the missing pages but did not block on it.
            Ok(Some(_)) => stall::reset_baseline(),
            Ok(None) | Err(_) => {}
        }
        Ok(None)
    }

    /// Reads, parses and caches the object header at the file position that `version` identifies. Returns `None` if no valid header for
    /// that version is there.
    pub(crate) async fn load_header(
        self: &Arc<Self>,
        version: Version,
    ) -> Result<Option<Arc<ExtentDescription>>, CacheError> {
        let offset = version.unit * UNIT_BYTES;
        let mut len = self.disk.header_read_len(offset);
        let buffer = loop {
            let result = match self.read_if_in_memory(offset, len)? {
                Some(buffer) => Ok(buffer),
                None => self.disk.io.read(self.disk.short_buffer(len)?, offset, len).await,
            };
            match result {
                Ok(buffer) => match self.disk.longer_header_len(&buffer, offset) {
                    Some(header_len) => len = header_len,
                    None => break Some(buffer),
                },
                Err(error) => {
                    self.catalog.counters.io_errors.add(1);
                    tracing::warn!(%error, offset, "a header could not be read");
                    break None;
                }
            }
        };
        let description = match buffer {
            Some(buffer) => self.parse_header(&buffer, version),
            None => Box::pin(self.retry_load_header(version)).await?,
        };
        Ok(description.map(|description| self.descriptions.get_or_insert(description)))
    }

    /// Retries a failed header read on a blocking thread, which can also test whether the whole disk is failing.
    async fn retry_load_header(
        self: &Arc<Self>,
        version: Version,
    ) -> Result<Option<Arc<ExtentDescription>>, CacheError> {
        let reads = self.clone();
        let job = self.blocking_pool.run(move || reads.load_header_blocking(version));
        match job.await.ok_or(CacheError::Closed)? {
            Err(error) if self.should_drop_object(&error, None) => Ok(None),
            loaded => loaded.map(Some),
        }
    }

    /// Reads and parses the object header at the location given by `version`, without caching the result. Fails with
    /// [`CacheError::Corrupt`] if the header is invalid. Blocks.
    pub(crate) fn load_header_blocking(
        &self,
        version: Version,
    ) -> Result<Arc<ExtentDescription>, CacheError> {
        let offset = version.unit * UNIT_BYTES;
        let buffer = self.read_with_retry("reading a header", || self.disk.read_header(offset))?;
        self.parse_header(&buffer, version)
            .ok_or_else(|| CacheError::Corrupt { key: String::new() })
    }
}
