//! Parsed object headers, and a size-limited cache of the recently used ones.
use std::convert::Infallible;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use crate::format::extent::{ChecksumStamp, ExtentView, HeaderExtras};
use crate::format::location::{ExtentRole, Location};
use crate::format::units::{CHUNK_BYTES, UNIT_BYTES};
use crate::meta::{ObjectMeta, Version};
use crate::state::places::{PART_LOCATION_BYTES, PartLocations};
use crate::state::tick_count::PerTickCounter;

/// The parsed header of a stored object or body part. Also tracks which ranges of the body have been verified.
#[derive(Debug)]
pub(crate) struct ExtentDescription {
    pub(crate) meta: ObjectMeta,
    pub(crate) extras: HeaderExtras,
    pub(crate) hash: u64,
    /// The value of the cache's purge counter when the object's upload began. Only later purges apply to the object.
    pub(crate) generation: u64,
    /// The value of the cache's purge counter when the object was last found not to be purged. Hits skip the purge rules until the counter
    /// changes.
    checked_generation: AtomicU64,
    pub(crate) version: Version,
    /// Absolute offset of the body.
    pub(crate) body_offset: u64,
    /// File offset of the checksums that follow the body.
    pub(crate) trailer_offset: u64,
    pub(crate) extent_len: u64,
    /// Whether the checksums are followed by a [`ChecksumStamp`], which ties them to this object.
    pub(crate) is_stamped: bool,
    /// The checksum of each 64 KiB chunk of the body, loaded on first use.
    pub(crate) checksums: OnceLock<Box<[[u8; 4]]>>,
    /// Held while a body range is verified, so that other readers wait for the result instead of repeating the work.
    pub(crate) verify_lock: Mutex<()>,
    /// One bit per 1 MiB of the body, set once that range has passed its checksums. The range must still be verified again if it is reread
    /// from disk (see `read/verify.rs`).
    verified_windows: Box<[AtomicU64]>,
    /// Number of windows (1 MiB body ranges) not verified yet. Makes checking the whole body a single load.
    unverified_count: AtomicU64,
    /// The [counter of small-object writes](super::pack_tail::PackTail::write_counter_at) when the body was last verified, if such writes
    /// were appending to the body's last disk block. Otherwise zero. An append drops that block from the page cache, and the counter lets
    /// readers tell that from memory pressure.
    pub(crate) tail_mark: AtomicU64,
    /// The last known locations of the body's parts, if the body is stored in parts.
    pub(crate) part_locations: Mutex<Option<Arc<PartLocations>>>,
    /// The number of times that the whole body was copied for encryption in the current timer tick (1 to 10 ms). A high count marks the
    /// object as hot, and its body is then cached on the heap.
    pub(crate) recent_copies: PerTickCounter,
}

/// The body is verified in steps of this many bytes.
pub(crate) const WINDOW_BYTES: u64 = 1 << 20;

impl ExtentDescription {
    pub(crate) fn new(
        meta: ObjectMeta,
        hash: u64,
        generation: u64,
        version: Version,
        offsets: ExtentOffsets,
        extras: HeaderExtras,
    ) -> Self {
        // A multi-part body needs no verification bits here, because each part tracks them in its own `ExtentDescription`.
        let inline_len = if extras.divided.is_some() { 0 } else { meta.len };
        let window_count = inline_len.div_ceil(WINDOW_BYTES);
        let word_count = usize::try_from(window_count.div_ceil(64)).unwrap_or(usize::MAX);
        let verified_windows = (0..word_count).map(|_| AtomicU64::new(0)).collect();
        let ExtentOffsets { body: body_offset, trailer: trailer_offset, extent_len, is_stamped } =
            offsets;
        Self {
            meta,
            extras,
            hash,
            generation,
            checked_generation: AtomicU64::new(generation),
            version,
            body_offset,
            trailer_offset,
            extent_len,
            is_stamped,
            checksums: OnceLock::new(),
            verify_lock: Mutex::default(),
            verified_windows,
            unverified_count: AtomicU64::new(window_count),
            tail_mark: AtomicU64::new(0),
            part_locations: Mutex::default(),
            recent_copies: PerTickCounter::default(),
        }
    }

    /// Builds a description from the header `view`, which was read at file offset `offset`. `unit` is that offset in 64-byte units.
    pub(crate) fn from_view(view: &ExtentView<'_>, offset: u64, unit: u64) -> Self {
        let meta = ObjectMeta {
            key: view.key().to_owned(),
            len: view.body_len(),
            content_type: view.content_type().map(str::to_owned),
            tags: view.tags().map(str::to_owned).collect(),
            stored_ms: view.stored_ms(),
            expires_ms: view.expires_ms(),
            last_modified_ms: view.last_modified_ms(),
            digest: view.digest(),
        };
        let offsets = ExtentOffsets {
            body: offset + u64::from(view.body_offset()),
            trailer: offset + view.trailer_offset(),
            extent_len: view.extent_len(),
            is_stamped: view.is_stamped,
        };
        let version = Version { unit, seq: view.seq() };
        Self::new(meta, view.key_hash(), view.generation(), version, offsets, view.extras())
    }

    /// Returns the [`Location`] that the index stores for this object or body part.
    pub(crate) fn location(&self) -> Location {
        let location = Location::new(self.version.unit, self.version.seq, self.units());
        location.with_role(self.role())
    }

    fn role(&self) -> ExtentRole {
        if self.extras.divided.is_some() {
            ExtentRole::Divided
        } else if !self.meta.key.starts_with('\0') {
            ExtentRole::Object
        } else if crate::format::part::is_key(&self.meta.key) {
            ExtentRole::Part
        } else {
            ExtentRole::Internal
        }
    }

    /// Whether the object appears in listings and purge counts. An expired object does so only if it was stored with `keep_when_expired`
    /// and a non-zero lifetime.
    pub(crate) fn is_listed(&self, now_ms: u64) -> bool {
        let meta = &self.meta;
        !meta.is_expired(now_ms)
            || (self.extras.outlives_expiry && !meta.is_expired(meta.stored_ms))
    }

    /// Returns the on-disk length, including header and checksums, in 64-byte units.
    pub(crate) fn units(&self) -> u64 {
        self.extent_len / UNIT_BYTES
    }

    /// Returns the indices of the windows (1 MiB body ranges) that overlap the body range `range`.
    pub(crate) fn window_indices(range: &Range<u64>) -> Range<u64> {
        if range.is_empty() {
            0..0
        } else {
            range.start / WINDOW_BYTES..(range.end - 1) / WINDOW_BYTES + 1
        }
    }

    /// Returns the body range of the 1 MiB verification unit with index `window`.
    pub(crate) fn window_range(&self, window: u64) -> Range<u64> {
        window * WINDOW_BYTES..((window + 1) * WINDOW_BYTES).min(self.meta.len)
    }

    /// The number of 64 KiB chunks stored after this header. Each chunk has one checksum.
    pub(crate) fn chunk_count(&self) -> usize {
        let inline_len = if self.extras.divided.is_some() { 0 } else { self.meta.len };
        usize::try_from(inline_len.div_ceil(CHUNK_BYTES as u64)).unwrap_or(usize::MAX / 8)
    }

    /// Length in bytes of the trailer: the chunk checksums and the optional [`ChecksumStamp`].
    pub(crate) fn trailer_len(&self) -> usize {
        4 * (self.chunk_count() + usize::from(self.is_stamped))
    }

    /// Parses the chunk checksums from `trailer`, the bytes that follow the body. Returns `None` if the trailer is truncated or was not
    /// written for this object.
    pub(crate) fn parse_checksums<'a>(&self, trailer: &'a [u8]) -> Option<&'a [[u8; 4]]> {
        let (checksums, rest) = trailer.as_chunks().0.split_at_checked(self.chunk_count())?;
        let stamp = ChecksumStamp { hash: self.hash, stored_ms: self.meta.stored_ms };
        let is_stamp_valid =
            !self.is_stamped || rest.first() == Some(&stamp.compute(checksums.as_flattened()));
        is_stamp_valid.then_some(checksums)
    }

    /// Returns the value of the cache's purge counter when the object was last found not to be purged. Hits skip the purge rules until the
    /// counter changes.
    pub(crate) fn checked_generation(&self) -> u64 {
        self.checked_generation.load(Ordering::Relaxed)
    }

    pub(crate) fn set_checked_generation(&self, generation: u64) {
        self.checked_generation.fetch_max(generation, Ordering::Relaxed);
    }

    pub(crate) fn is_verified(&self, window: u64) -> bool {
        let (word, mask) = Self::word_and_mask(window);
        self.verified_windows.get(word).is_some_and(|w| w.load(Ordering::Acquire) & mask != 0)
    }

    pub(crate) fn set_verified(&self, window: u64) {
        let (word, mask) = Self::word_and_mask(window);
        if let Some(w) = self.verified_windows.get(word)
            && w.fetch_or(mask, Ordering::AcqRel) & mask == 0
        {
            self.unverified_count.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Whether the whole body has passed its checksums.
    pub(crate) fn is_fully_verified(&self) -> bool {
        self.unverified_count.load(Ordering::Acquire) == 0
    }

    fn word_and_mask(window: u64) -> (usize, u64) {
        (usize::try_from(window / 64).unwrap_or(usize::MAX), 1 << (window % 64))
    }

    fn weight(&self) -> u64 {
        let tag_bytes: usize =
            self.meta.tags.iter().map(|tag| tag.len() + size_of::<String>()).sum();
        let text_bytes = self.meta.key.len()
            + self.meta.content_type.as_ref().map_or(0, String::len)
            + tag_bytes;
        // The total includes this struct, plus 112 bytes for the overhead of three allocations and a map slot.
        let attribute_bytes = self.extras.attributes.len();
        let part_count = self.extras.divided.map_or(0, |layout| layout.part_count(self.meta.len));
        let location_bytes = PART_LOCATION_BYTES
            * usize::try_from(part_count).unwrap_or(usize::MAX / PART_LOCATION_BYTES);
        let verification_bytes = self.verified_windows.len() * 8 + self.chunk_count() * 4;
        (size_of::<Self>()
            + text_bytes
            + attribute_bytes
            + location_bytes
            + verification_bytes
            + 112) as u64
    }
}

/// The file offsets of an extent's sections.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExtentOffsets {
    pub(crate) body: u64,
    pub(crate) trailer: u64,
    pub(crate) extent_len: u64,
    pub(crate) is_stamped: bool,
}

/// A size-limited cache of parsed extent headers. The key is the extent's [`Version`]: its file position and segment sequence number.
#[derive(Debug)]
pub(crate) struct DescriptionCache {
    cache: Cache<Version, Arc<ExtentDescription>, DescriptionWeighter>,
}

#[derive(Debug, Clone)]
struct DescriptionWeighter;

impl Weighter<Version, Arc<ExtentDescription>> for DescriptionWeighter {
    fn weight(&self, _key: &Version, description: &Arc<ExtentDescription>) -> u64 {
        description.weight()
    }
}

impl DescriptionCache {
    pub(crate) fn new(capacity_bytes: u64) -> Self {
        let estimated_items = usize::try_from(capacity_bytes / 400).unwrap_or(usize::MAX).max(16);
        Self {
            cache: Cache::with_weighter(
                estimated_items,
                capacity_bytes.max(1),
                DescriptionWeighter,
            ),
        }
    }

    pub(crate) fn find(&self, version: Version) -> Option<Arc<ExtentDescription>> {
        self.cache.get(&version)
    }

    /// Like [`Self::find`], but does not count as a use, so that a full scan does not displace frequently used entries.
    pub(crate) fn peek(&self, version: Version) -> Option<Arc<ExtentDescription>> {
        self.cache.peek(&version)
    }

    pub(crate) fn insert(&self, description: Arc<ExtentDescription>) {
        self.cache.insert(description.version, description);
    }

    /// Caches `description` and returns it. If another reader inserted one first, returns that instead, so that both readers share
    /// verification results.
    pub(crate) fn get_or_insert(
        &self,
        description: Arc<ExtentDescription>,
    ) -> Arc<ExtentDescription> {
        let version = description.version;
        let Ok(shared) =
            self.cache.get_or_insert_with(&version, || Ok::<_, Infallible>(description));
        shared
    }

    pub(crate) fn remove(&self, version: Version) {
        self.cache.remove(&version);
    }

    pub(crate) fn weight(&self) -> u64 {
        self.cache.weight()
    }
}
