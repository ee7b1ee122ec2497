//! Descriptions of objects from the headers of their extents.
use std::io;
use std::sync::Arc;

use straightway_buffer::PooledBuffer;

use crate::engine::Engine;
use crate::error::CacheError;
use crate::format::extent::{ExtentHeader, MAX_HEADER_BYTES};
use crate::format::location::Location;
use crate::format::units::{BLOCK_BYTES, UNIT_BYTES};
use crate::meta::Version;
use crate::state::description::Description;

impl Engine {
    /// Parses an extent's header, and checks that it belongs to `version`.
    pub(crate) fn parse_header(&self, buffer: &[u8], version: Version) -> Option<Arc<Description>> {
        let view = ExtentHeader::parse(buffer).ok()?;
        let offset = version.unit * UNIT_BYTES;
        let inside =
            offset.checked_add(view.extent_len()).is_some_and(|end| end <= self.layout.size);
        let genuine = view.seq() == version.seq && view.key_hash() == self.hash(view.key());
        (inside && genuine).then(|| Arc::new(Description::from_view(&view, offset, version.unit)))
    }

    /// Number of bytes to read for the header of an extent at `offset`. [`Self::longer_header`] says whether they
    /// suffice.
    pub(crate) fn header_read_len(&self, offset: u64) -> usize {
        usize::try_from((self.layout.size - offset).min(BLOCK_BYTES)).unwrap_or(0)
    }

    /// Number of bytes to read for the header at `offset` if it is longer than `found`.
    pub(crate) fn longer_header(&self, found: &[u8], offset: u64) -> Option<usize> {
        let len = ExtentHeader::len_of(found)?.min(MAX_HEADER_BYTES);
        let inside = len as u64 <= self.layout.size - offset;
        (len > found.len() && inside).then_some(len)
    }

    /// Reads the header of an extent on a thread that may block.
    pub(crate) fn read_header(&self, offset: u64) -> io::Result<PooledBuffer> {
        let mut len = self.header_read_len(offset);
        loop {
            let mut buffer = self.aligned(len)?;
            buffer.set_len(len).map_err(io::Error::other)?;
            self.device.read_at(&mut buffer, offset)?;
            match self.longer_header(&buffer, offset) {
                Some(longer) => len = longer,
                None => return Ok(buffer),
            }
        }
    }

    /// Reads the description of an extent from the device. `None`: the place has no header of this version.
    pub(crate) async fn load(
        self: &Arc<Self>,
        version: Version,
    ) -> Result<Option<Arc<Description>>, CacheError> {
        let offset = version.unit * UNIT_BYTES;
        let mut len = self.header_read_len(offset);
        let buffer = loop {
            match self.io.read(self.buffers.acquire(len)?, offset, len).await {
                Ok(buffer) => match self.longer_header(&buffer, offset) {
                    Some(longer) => len = longer,
                    None => break buffer,
                },
                Err(error) => {
                    self.counters.io_errors.add(1);
                    tracing::warn!(%error, offset, "a header could not be read; the object is dropped");
                    return Ok(None);
                }
            }
        };
        let description = self.parse_header(&buffer, version);
        if let Some(description) = &description {
            self.descriptions.insert(description.clone());
        }
        Ok(description)
    }

    /// As [`Self::load`], on a thread that may block. A description read here is not kept in memory.
    pub(crate) fn load_blocking(&self, version: Version) -> Result<Arc<Description>, CacheError> {
        let offset = version.unit * UNIT_BYTES;
        let buffer =
            self.read_header(offset).map_err(|source| self.io_error("reading a header", source))?;
        self.parse_header(&buffer, version)
            .ok_or_else(|| CacheError::Corrupt { key: String::new() })
    }

    /// Drops an entry whose header is damaged. The damage is counted and logged only once, because the entry leaves the
    /// index here.
    pub(crate) fn forget_unreadable(&self, hash: u64, location: Location) {
        if self.index.remove_if(hash, location) {
            self.gone(Some(location));
            self.counters.checksum_failures.add(1);
            tracing::warn!(
                offset = location.unit() * UNIT_BYTES,
                "an extent's header is damaged; the object is dropped"
            );
        }
    }
}
