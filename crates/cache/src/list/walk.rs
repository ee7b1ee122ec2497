//! Scans the headers of all objects. Uses only the hash index, so it also works while the sorted key index is incomplete.
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use straightway_buffer::PooledBuffer;
use thiserror::Error;

use crate::error::CacheError;
use crate::format::extent::ExtentHeader;
use crate::format::location::Location;
use crate::format::part::DividedBody;
use crate::format::units::{BLOCK_BYTES, UNIT_BYTES};
use crate::read::{Object, ReadContext};
use crate::state::disk::Disk;

/// Number of index entries that are sorted by file offset in one batch. A batch takes 32 MiB.
const SORT_BATCH_ENTRIES: usize = 2 << 20;
/// Number of index entries whose headers are prefetched together.
const PREFETCH_HEADERS: usize = 64;
/// If object headers are less than this many bytes apart on average, a scan uses large sequential reads instead of one read per header.
const DENSE_GAP_BYTES: u64 = 16 * 1024;
/// The size of each sequential read when scanning closely spaced object headers.
const DENSE_READ_BYTES: usize = 256 * 1024;

/// A scan stops after this many consecutive unreadable headers. Each unreadable header removes its object from the cache, so continuing on
/// a failing disk would discard many objects.
const MAX_UNREADABLE_HEADERS: u32 = 8;
/// Delay after a failed header scan, so that a retry does not immediately fail again or drop more objects.
const FAILED_SCAN_DELAY: Duration = Duration::from_millis(250);

/// Why a scan of the headers ended early.
#[derive(Debug, Error)]
pub(crate) enum WalkError {
    /// The visitor returned `false`.
    #[error("the scan of the headers was stopped")]
    Stopped,
    #[error("there is no memory to read the headers of objects")]
    NoBuffer(#[source] io::Error),
    #[error("the headers of some objects cannot be read")]
    Read(#[source] CacheError),
    #[error("the headers of some objects cannot be read: several in a row are lost")]
    Lost,
    #[error("the headers of some objects cannot be read: an object in the index does not open")]
    Unopened,
}

impl WalkError {
    /// Logs the error with its causes, for callers that only repeat the scan or report it as incomplete.
    pub(crate) fn log(&self) {
        let error = self as &dyn std::error::Error;
        tracing::debug!(error, "a scan of the cache is incomplete");
    }
}

/// The fields of an object's header that a walk passes to its visitor.
pub(crate) struct VisitedHeader<'a> {
    pub(crate) hash: u64,
    pub(crate) location: Location,
    pub(crate) generation: u64,
    pub(crate) key: &'a str,
    pub(crate) tags: Vec<&'a str>,
    pub(crate) attributes: &'a [u8],
    pub(crate) body_len: u64,
    pub(crate) divided: Option<DividedBody>,
}

/// Calls `visit` with the header of every object that exists throughout the scan, even if the object moves on disk. Fails if `visit`
/// returns `false` or reads fail. Blocks.
pub(crate) fn walk(
    reads: &Arc<ReadContext>,
    mut visit: impl FnMut(&VisitedHeader<'_>) -> bool,
) -> Result<(), WalkError> {
    let index = &reads.catalog.index;
    let mut entries = Vec::new();
    let mut shard_entries = Vec::new();
    for shard in 0..index.shard_count() {
        index.copy_shard(shard, &mut shard_entries);
        entries.extend(
            shard_entries.drain(..).filter(|(_, location)| !location.is_part_or_internal()),
        );
        if entries.len() < SORT_BATCH_ENTRIES && shard + 1 < index.shard_count() {
            continue;
        }
        walk_entries(reads, &mut entries, &mut visit)?;
        entries.clear();
    }
    Ok(())
}

/// Sorts `entries` by file offset, and calls `visit` with each object's header. Fails if `visit` returns `false` or reads
/// fail. Blocks.
pub(crate) fn walk_entries(
    reads: &Arc<ReadContext>,
    entries: &mut [(u64, Location)],
    visit: &mut impl FnMut(&VisitedHeader<'_>) -> bool,
) -> Result<(), WalkError> {
    let buffer = reads.disk.aligned_buffer(DENSE_READ_BYTES).map_err(WalkError::NoBuffer)?;
    let mut window =
        HeaderScanBuffer { disk: &reads.disk, buffer, buffered_range: 0..0, has_failed: false };
    let mut consecutive_losses = 0;
    entries.sort_unstable_by_key(|(_, location)| location.offset_units());
    for batch in entries.chunks(PREFETCH_HEADERS) {
        let is_dense = window.check_dense_or_prefetch(batch);
        for (hash, location) in batch {
            match window.visit(*hash, *location, is_dense, visit) {
                Some(true) => {}
                Some(false) => return Err(WalkError::Stopped),
                None => visit_pinned(reads, *hash, *location, visit)?,
            }
            let is_lost = window.has_failed && reads.catalog.is_gone(*hash, *location);
            consecutive_losses = if is_lost { consecutive_losses + 1 } else { 0 };
            if consecutive_losses == MAX_UNREADABLE_HEADERS {
                std::thread::sleep(FAILED_SCAN_DELAY);
                return Err(WalkError::Lost);
            }
        }
    }
    Ok(())
}

/// Pins an object and passes its header to `visit`. This is the slow path, for objects that have moved or whose header exceeds one block.
fn visit_pinned(
    reads: &Arc<ReadContext>,
    hash: u64,
    location: Location,
    visit: &mut impl FnMut(&VisitedHeader<'_>) -> bool,
) -> Result<(), WalkError> {
    let object = Object::pin_latest(reads, hash, location).map_err(|error| {
        std::thread::sleep(FAILED_SCAN_DELAY);
        WalkError::Read(error)
    })?;
    let Some(object) = object else {
        let is_gone = reads.catalog.is_gone(hash, location);
        return if is_gone { Ok(()) } else { Err(WalkError::Unopened) };
    };
    let meta = object.meta();
    let generation = object.description().generation;
    let tags = meta.tags.iter().map(String::as_str).collect();
    let should_continue = visit(&VisitedHeader {
        hash,
        location: object.location(),
        generation,
        key: &meta.key,
        tags,
        attributes: object.attributes(),
        body_len: meta.len,
        divided: object.part_layout(),
    });
    if should_continue { Ok(()) } else { Err(WalkError::Stopped) }
}

/// A read buffer for scanning object headers. Holds the most recently read range of the cache file.
struct HeaderScanBuffer<'a> {
    disk: &'a Disk,
    buffer: PooledBuffer,
    buffered_range: Range<u64>,
    /// Whether the last read failed.
    has_failed: bool,
}

impl HeaderScanBuffer<'_> {
    /// Returns `true` if the headers of `entries` are close enough together for sequential reads. Otherwise starts to prefetch each header.
    fn check_dense_or_prefetch(&self, entries: &[(u64, Location)]) -> bool {
        let offsets = || entries.iter().map(|(_, location)| location.offset_units() * UNIT_BYTES);
        let span = offsets().next_back().unwrap_or(0) - offsets().next().unwrap_or(0);
        let is_dense = span < entries.len() as u64 * DENSE_GAP_BYTES && entries.len() > 1;
        if let Some(file) = self.disk.device.file().filter(|_| !is_dense) {
            offsets().for_each(|offset| file.will_need(offset, BLOCK_BYTES));
        }
        is_dense
    }

    /// Calls `visit` with an entry's header, and returns the result. Returns `None` if the block at `location` does not hold that entry's
    /// complete header.
    fn visit(
        &mut self,
        hash: u64,
        location: Location,
        is_dense: bool,
        visit: &mut impl FnMut(&VisitedHeader<'_>) -> bool,
    ) -> Option<bool> {
        let offset = location.offset_units() * UNIT_BYTES;
        if offset < self.buffered_range.start || self.buffered_range.end < offset + BLOCK_BYTES {
            let len = if is_dense { DENSE_READ_BYTES as u64 } else { BLOCK_BYTES };
            let len = len.min(self.disk.layout.size.checked_sub(offset)?);
            self.buffered_range = 0..0;
            self.buffer.set_len(usize::try_from(len).ok()?).ok()?;
            let result = self.disk.device.read_at(&mut self.buffer, offset);
            self.has_failed = result.is_err();
            result.ok()?;
            self.buffered_range = offset..offset + len;
        }
        let start = usize::try_from(offset - self.buffered_range.start).ok()?;
        let header = ExtentHeader::parse(&self.buffer[start..]).ok()?;
        let matches_entry =
            header.key_hash() == hash && Location::seq_low(header.seq()) == location.seq_bits();
        let generation = header.generation();
        let key = header.key();
        let tags = header.tags().collect();
        let attributes = header.attributes();
        let body_len = header.body_len();
        let divided = header.part_layout();
        let header =
            VisitedHeader { hash, location, generation, key, tags, attributes, body_len, divided };
        matches_entry.then(|| visit(&header))
    }
}
