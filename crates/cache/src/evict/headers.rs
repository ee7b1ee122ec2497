//! Reads the headers of a segment's objects. Reads of small objects are batched, because a segment may hold 100,000 of them.
use std::sync::Arc;

use crate::error::CacheError;
use crate::evict::EvictionContext;
use crate::format::location::Location;
use crate::format::units::{BLOCK_BYTES, UNIT_BYTES};
use crate::meta::Version;
use crate::read::ReadContext;
use crate::segment::space::Segment;
use crate::state::catalog::Catalog;
use crate::state::description::ExtentDescription;

/// The read size in bytes for scanning the headers in a segment of small objects.
const WINDOW_BYTES: u64 = 256 * 1024;

/// A buffered reader for the object headers of a segment that is being evicted. Expects ascending file offsets.
pub(super) struct HeaderReader<'a> {
    reads: &'a ReadContext,
    catalog: &'a Catalog,
    segment: &'a Segment,
    buffer: Vec<u8>,
    /// The file range for which `buffer` was last filled.
    buffered_range: std::ops::Range<u64>,
}

impl<'a> HeaderReader<'a> {
    pub(super) fn new(eviction: &'a EvictionContext, segment: &'a Segment) -> Self {
        Self {
            reads: &eviction.reads,
            catalog: &eviction.catalog,
            segment,
            buffer: Vec::new(),
            buffered_range: 0..0,
        }
    }

    /// Reads the metadata of the object or body part at `location`. Fails if its header is damaged or unreadable.
    pub(super) fn describe(
        &mut self,
        location: Location,
    ) -> Result<Arc<ExtentDescription>, CacheError> {
        let version = Version { unit: location.offset_units(), seq: self.segment.seq };
        let cached = self.catalog.descriptions.find(version);
        cached
            .or_else(|| self.parse_in_window(version))
            .map_or_else(|| self.reads.load_header_blocking(version), Ok)
    }

    fn parse_in_window(&mut self, version: Version) -> Option<Arc<ExtentDescription>> {
        let offset = self.segment.kind.is_small().then_some(version.unit * UNIT_BYTES)?;
        if !self.buffered_range.contains(&offset) {
            self.buffered_range = offset..offset + WINDOW_BYTES;
            let len = self.segment.cursor.saturating_sub(offset).min(WINDOW_BYTES + BLOCK_BYTES);
            self.buffer.resize(usize::try_from(len).ok()?, 0);
            if self.reads.device.read_at(&mut self.buffer, offset).is_err() {
                self.buffer.clear();
            }
        }
        let header =
            self.buffer.get(usize::try_from(offset - self.buffered_range.start).ok()?..)?;
        self.reads.parse_header(header, version)
    }
}
