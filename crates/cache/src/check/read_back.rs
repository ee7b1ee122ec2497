//! [`ReadBack`]: reads one object from the disk itself, in steps, and compares it with its checksums.
//!
//! The check bypasses the page cache, the in-memory body cache and the metadata cache. They would hide damage on the disk, and the check
//! would fill them with data that no client wants. Nothing is pinned between steps, so the caller may pause for any time.
use std::io::{self, IoSliceMut};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::CacheError;
use crate::format::crc32c;
use crate::format::extent::ExtentHeader;
use crate::format::location::Location;
use crate::format::part::DividedBody;
use crate::format::units::{BLOCK_BYTES, CHUNK_BYTES, LONG_BUFFER_BYTES, UNIT_BYTES};
use crate::meta::Version;
use crate::observe::Removal;
use crate::read::ReadContext;
use crate::read::pin::PinGuard;
use crate::state::description::ExtentDescription;

const CHUNK: u64 = CHUNK_BYTES as u64;
/// Maximum number of bytes that one [`ReadBack::step`] reads from a contiguously stored body. Only older formats store longer bodies
/// contiguously.
const STEP_BYTES: u64 = 32 * CHUNK;

/// An incremental check of one stored object against its checksums. Does not affect the eviction order.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct ReadBack {
    reads: Arc<ReadContext>,
    key: Arc<str>,
    hash: u64,
    location: Location,
    /// The object's metadata, or `None` until its header has been read.
    description: Option<Arc<ExtentDescription>>,
    position: Option<u64>,
    drops_unreadable: bool,
}

/// Why a call to [`ReadBack::step`] could not verify the next piece of the object.
enum StepFailure {
    /// The object was removed, replaced or moved.
    Gone,
    Damaged,
    Unreadable(io::Error),
    /// An error that does not indicate damage on the disk, such as a failed buffer allocation.
    Other(CacheError),
}

/// A buffered reader for one extent (a stored header and body). Pins the extent, so that its space is not reused.
struct ExtentReader<'a> {
    reads: &'a ReadContext,
    version: Version,
    buffer: Bytes,
    /// The file offset of the bytes in `buffer`, or `u64::MAX` before the first read.
    buffer_offset: u64,
    _pin: PinGuard<'a>,
}

impl ReadBack {
    /// Begins the check of a key's object. `None`: the index has no object for the key.
    pub(crate) fn for_key(reads: &Arc<ReadContext>, key: &str) -> Option<Self> {
        let hash = reads.catalog.hash(key);
        let location = reads.catalog.index.find(hash)?;
        Some(Self {
            reads: reads.clone(),
            key: key.into(),
            hash,
            location,
            description: None,
            position: Some(0),
            drops_unreadable: false,
        })
    }

    /// Makes later steps remove the object from the cache if it cannot be read. The object is removed only if the superblock is readable
    /// before and after the error, which rules out a failure of the whole disk.
    pub fn drop_if_unreadable(&mut self) {
        self.drops_unreadable = true;
    }

    /// The key of the object that is checked.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns an ID for this stored copy of the object. The ID survives a restart, but changes when the object is rewritten on this or
    /// another disk.
    pub fn copy_id(&self) -> u64 {
        self.hash ^ self.location.offset_units() ^ self.location.seq_bits().reverse_bits()
    }

    /// The body offset at which the next [`Self::step`] begins. `None` once the whole object has passed the check.
    pub fn position(&self) -> Option<u64> {
        self.position
    }

    /// Resumes from the [position](Self::position) that an earlier check with the same [`Self::copy_id`] has reached.
    pub fn seek(&mut self, position: u64) {
        self.position = Some(position);
    }

    /// Checks about the next MiB, and returns the number of body bytes checked. Cancel-safe.
    ///
    /// # Errors
    /// | error | meaning |
    /// |---|---|
    /// | [`CacheError::Corrupt`] | the object is damaged, and was dropped |
    /// | [`CacheError::PreconditionFailed`] | the key has no object any more, or another copy |
    /// | any other | nothing is known about the object, which stays |
    pub async fn step(&mut self) -> Result<u64, CacheError> {
        let mut check = self.clone();
        let job = move || check.step_blocking().map(|bytes| (check, bytes));
        let (check, bytes) =
            self.reads.blocking_pool.run(job).await.ok_or(CacheError::Closed)??;
        *self = check;
        Ok(bytes)
    }

    /// Like [`Self::step`], but returns the checked bytes without copying them, and never drops the object.
    pub async fn read(&mut self) -> Result<Vec<Bytes>, CacheError> {
        let mut check = self.clone();
        let job = move || {
            let mut chunks = Vec::new();
            match check.try_step(&mut |chunk| chunks.push(chunk)) {
                Ok(_) => Ok((check, chunks)),
                Err(failure) => Err(check.error_for(failure)),
            }
        };
        let (check, chunks) =
            self.reads.blocking_pool.run(job).await.ok_or(CacheError::Closed)??;
        *self = check;
        Ok(chunks)
    }

    fn step_blocking(&mut self) -> Result<u64, CacheError> {
        let may_drop_unreadable = self.drops_unreadable && self.reads.can_read_superblock();
        let failure = match self.try_step(&mut drop) {
            Ok(bytes) => return Ok(bytes),
            Err(StepFailure::Unreadable(source))
                if may_drop_unreadable && self.reads.is_bad_sector(&source) =>
            {
                StepFailure::Damaged
            }
            Err(failure) => failure,
        };
        if matches!(failure, StepFailure::Damaged) {
            let catalog = &self.reads.catalog;
            match &self.description {
                Some(description) => {
                    catalog.drop_unusable(description, self.location, Removal::Corrupt);
                }
                None => catalog.forget_unreadable(self.hash, self.location),
            }
        }
        Err(self.error_for(failure))
    }

    fn error_for(&self, failure: StepFailure) -> CacheError {
        let key = self.key.to_string();
        match failure {
            StepFailure::Gone => CacheError::PreconditionFailed { key },
            StepFailure::Damaged => CacheError::Corrupt { key },
            StepFailure::Unreadable(source) => {
                self.reads.disk.io_error("checking an object", source)
            }
            StepFailure::Other(error) => error,
        }
    }

    /// Checks the next piece. `on_chunk` gets its bytes, which are sound only if the step succeeds.
    fn try_step(&mut self, on_chunk: &mut dyn FnMut(Bytes)) -> Result<u64, StepFailure> {
        let Some(position) = self.position else { return Ok(0) };
        let reads = self.reads.clone();
        let pinned = reads.catalog.find_and_pin(self.hash).ok_or(StepFailure::Gone)?;
        let mut extent = ExtentReader::new(&reads, pinned);
        if !pinned.0.is_same_extent(self.location) {
            return Err(StepFailure::Gone);
        }
        let object = match self.description.clone() {
            Some(description) => description,
            None => self.description.insert(extent.read_header(self.hash)?).clone(),
        };
        let len = object.meta.len;
        let checked_range = match object.extras.divided {
            _ if position >= len => len..len,
            Some(divided) => {
                self.check_part(divided, divided.part_at(position, len), len, on_chunk)?
            }
            None => {
                let start = position / STEP_BYTES * STEP_BYTES;
                extent.check_body(&object, start..len.min(start + STEP_BYTES), on_chunk)?
            }
        };
        self.position = Some(checked_range.end).filter(|end| *end < len);
        reads.catalog.counters.scrubbed_bytes.add(checked_range.end - checked_range.start);
        Ok(checked_range.end - checked_range.start)
    }

    /// Verifies one part of a body of `len` bytes, and returns the range of the body that the part holds.
    fn check_part(
        &self,
        divided: DividedBody,
        part: u64,
        len: u64,
        on_chunk: &mut dyn FnMut(Bytes),
    ) -> Result<Range<u64>, StepFailure> {
        let catalog = &self.reads.catalog;
        let hash = catalog.part_hash(divided.body_id, part);
        let Some(pinned) = catalog.find_and_pin(hash) else {
            // A missing part is normal, because eviction removes parts one by one. It counts as damage only if the object is protected from
            // eviction and has not been replaced.
            let is_kept = catalog.kept_until(&self.key).is_some()
                && catalog
                    .index
                    .find(self.hash)
                    .is_some_and(|location| location.is_same_extent(self.location));
            return Err(if is_kept { StepFailure::Damaged } else { StepFailure::Gone });
        };
        let mut extent = ExtentReader::new(&self.reads, pinned);
        let description = extent.read_header(hash)?;
        let range = divided.part_range(part, len);
        if description.meta.len != range.end - range.start {
            return Err(StepFailure::Damaged);
        }
        extent.check_body(&description, 0..description.meta.len, on_chunk)?;
        Ok(range)
    }
}

impl<'a> ExtentReader<'a> {
    /// Creates a reader for the stored object or body part at `location`. The caller must have pinned its segment against reuse; the reader
    /// releases that pin on drop.
    fn new(
        reads: &'a Arc<ReadContext>,
        (location, (first_region, seq)): (Location, (u32, u64)),
    ) -> Self {
        let pin = PinGuard::new(reads, first_region);
        let version = Version { unit: location.offset_units(), seq };
        Self { reads, version, buffer: Bytes::new(), buffer_offset: u64::MAX, _pin: pin }
    }

    /// Reads and parses the stored header. Fails if the header is damaged or its key hash differs from `hash`.
    fn read_header(&mut self, hash: u64) -> Result<Arc<ExtentDescription>, StepFailure> {
        let reads = self.reads;
        let version = self.version;
        let offset = version.unit * UNIT_BYTES;
        let prefix = self.read_range(offset..offset + UNIT_BYTES, 0)?;
        let len = ExtentHeader::peek_len(&prefix).ok_or(StepFailure::Damaged)?;
        let header = self.read_range(offset..offset + len as u64, 0)?;
        let description = reads.parse_header(&header, version);
        description.filter(|description| description.hash == hash).ok_or(StepFailure::Damaged)
    }

    /// Verifies `range` of the body against the stored checksums, and returns `range`. The range must cover whole 64 KiB chunks, except at
    /// the end of the body.
    fn check_body(
        &mut self,
        extent: &ExtentDescription,
        range: Range<u64>,
        on_chunk: &mut dyn FnMut(Bytes),
    ) -> Result<Range<u64>, StepFailure> {
        let is_whole = range == (0..extent.meta.len);
        let end_of_trailer = extent.trailer_offset + extent.trailer_len() as u64;
        let read_ahead_end = if is_whole { end_of_trailer } else { extent.body_offset + range.end };
        let mut checksums = Vec::new();
        for start in range.clone().step_by(CHUNK_BYTES) {
            let chunk =
                extent.body_offset + start..extent.body_offset + range.end.min(start + CHUNK);
            let chunk = self.read_range(chunk, read_ahead_end)?;
            checksums.extend(crc32c(&chunk).to_le_bytes());
            on_chunk(chunk);
        }
        let is_intact = if is_whole {
            let trailer = self.read_range(extent.trailer_offset..end_of_trailer, 0)?;
            extent
                .parse_checksums(&trailer)
                .is_some_and(|stored_checksums| stored_checksums.as_flattened() == checksums)
        } else {
            let checksum_offset = extent.trailer_offset + range.start / CHUNK * 4;
            self.read_range(checksum_offset..checksum_offset + checksums.len() as u64, 0)?
                == checksums
        };
        if is_intact { Ok(range) } else { Err(StepFailure::Damaged) }
    }

    /// Reads `range` of the file, at most 64 KiB. Read-ahead stops at the offset `read_ahead_end`, so that a bad sector in the next object
    /// does not count as damage to this object.
    fn read_range(&mut self, range: Range<u64>, read_ahead_end: u64) -> Result<Bytes, StepFailure> {
        let to_index = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX);
        if range.start < self.buffer_offset
            || range.end - self.buffer_offset > self.buffer.len() as u64
        {
            self.buffer_offset = range.start / BLOCK_BYTES * BLOCK_BYTES;
            let len =
                range.end.max(read_ahead_end).next_multiple_of(BLOCK_BYTES) - self.buffer_offset;
            // Earlier chunks may still refer to the previous buffer. If none does, the pool hands it out again.
            self.buffer = Bytes::new();
            let buffer = self.reads.disk.spare_buffer(LONG_BUFFER_BYTES);
            let mut buffer = buffer.map_err(|error| StepFailure::Other(error.into()))?;
            let resized = buffer.set_len(to_index(len).min(LONG_BUFFER_BYTES));
            resized.map_err(|error| StepFailure::Other(error.into()))?;
            let buffers = &mut [IoSliceMut::new(&mut buffer)];
            let read = self.reads.device.read_direct(buffers, self.buffer_offset);
            read.map_err(StepFailure::Unreadable)?;
            self.buffer = buffer.freeze();
        }
        let buffer_range =
            to_index(range.start - self.buffer_offset)..to_index(range.end - self.buffer_offset);
        Ok(self.buffer.slice_ref(self.buffer.get(buffer_range).ok_or(StepFailure::Damaged)?))
    }
}

#[cfg(test)]
mod tests {
    use straightway_testing::{flip_on_disk, offset_from, offset_of, random_bytes, rounds};

    use super::*;
    use crate::RawDiskCache;

    const LENGTHS: [usize; 5] = [40, 5000, 65_536, 300_001, 3_000_000];

    /// Checks a whole object, and returns the number of bytes found sound.
    async fn read_back(cache: &RawDiskCache, key: &str) -> Result<u64, CacheError> {
        let mut check = cache.read_back(key).expect("an object");
        let mut bytes = 0;
        while check.position().is_some() {
            bytes += check.step().await?;
        }
        Ok(bytes)
    }

    #[tokio::test]
    async fn damage_on_the_disk_is_found_although_memory_has_the_sound_object() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("cache");
        let cache = RawDiskCache::builder(&path).size(64 << 20).open().await.expect("opens");
        cache.store("empty", Vec::new().into()).await.expect("stored");
        assert_eq!(read_back(&cache, "empty").await.expect("sound"), 0);
        let places = ["key", "first byte", "last byte", "checksum"];
        let lengths = LENGTHS.into_iter().step_by(rounds(3, 1));
        let cases = lengths.flat_map(|len| places.map(|place| (len, place)));
        for (seed, (len, place)) in (1..).zip(cases) {
            let key = format!("the {place} of {len} bytes");
            let body = random_bytes(seed, len);
            cache.store(&key, body.clone().into()).await.expect("stored");
            assert!(cache.lookup(&key).await.expect("read").is_some());
            assert_eq!(read_back(&cache, &key).await.expect("sound"), len as u64);

            let location = cache.read_back(&key).expect("an object").location;
            let end = offset_of(&path, &body[len - 32..]) + 32;
            let offset = match place {
                // The key index may have written the key too, at a lower offset.
                "key" => offset_from(&path, location.offset_units() * UNIT_BYTES, key.as_bytes()),
                "first byte" => offset_of(&path, &body[..32]),
                "last byte" => end - 1,
                _ => end,
            };
            let _writer = flip_on_disk(&path, offset);
            let found = read_back(&cache, &key).await;
            assert!(matches!(found, Err(CacheError::Corrupt { .. })), "{key}: {found:?}");
            assert!(cache.read_back(&key).is_none(), "{key} stays");
            assert_eq!(cache.stats().checksum_failures, seed, "{key}");
        }
    }

    #[tokio::test]
    async fn a_bad_sector_costs_its_object_on_request_and_a_failing_disk_costs_none() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("cache");
        let builder = RawDiskCache::builder(&path).size(16 << 20);
        let (cache, device) = RawDiskCache::on_faulty_device(builder).expect("opens");
        let body = random_bytes(1, 300_000);
        cache.store("key", body.clone().into()).await.expect("stored");

        let sector = offset_of(&path, &body[20_000..20_032]);
        device.fail_reads(sector..sector + 1);
        let mut check = cache.read_back("key").expect("an object");
        assert!(matches!(check.step().await, Err(CacheError::Io { .. })));

        check.drop_if_unreadable();
        device.fail_reads(0..u64::MAX);
        assert!(matches!(check.step().await, Err(CacheError::Io { .. })));
        device.fail_reads(0..0);
        assert_eq!(read_back(&cache, "key").await.expect("sound"), 300_000);

        device.fail_reads(sector..sector + 1);
        assert!(matches!(check.step().await, Err(CacheError::Corrupt { .. })));
        assert!(cache.read_back("key").is_none());
    }

    #[tokio::test]
    async fn a_copy_has_its_id_until_it_is_written_again() {
        let folder = tempfile::tempdir().expect("a folder");
        let builder = || RawDiskCache::builder(folder.path().join("cache")).size(16 << 20);
        let cache = builder().open().await.expect("opens");
        cache.store("key", "body".into()).await.expect("stored");
        let id = cache.read_back("key").expect("an object").copy_id();
        cache.close().await.expect("closed");
        drop(cache);

        let cache = builder().open().await.expect("opens");
        assert!(cache.lookup("key").await.expect("read").is_some());
        let mut earlier = cache.read_back("key").expect("an object");
        assert_eq!(earlier.copy_id(), id);
        cache.store("key", "body".into()).await.expect("stored");
        assert_ne!(cache.read_back("key").expect("an object").copy_id(), id);
        assert!(matches!(earlier.step().await, Err(CacheError::PreconditionFailed { .. })));
    }
}
