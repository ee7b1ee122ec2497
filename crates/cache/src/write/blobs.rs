//! Blobs for the cache's own data, in extents that are never evicted and that clients cannot see.
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::durable::change::IndexChange;
use crate::error::CacheError;
use crate::format::crc32c;
use crate::format::extent::{self, ExtentHeader, HeaderExtras};
use crate::format::hash::hash_key;
use crate::format::keep::twin_distance;
use crate::format::location::{ExtentRole, Location};
use crate::format::units::{BLOCK, CHUNK_BYTES, UNIT_BYTES};
use crate::logged::LoggedResult as _;
use crate::meta::ObjectMeta;
use crate::read::Object;
use crate::segment::reserve::{PinnedReservation, SpaceRequest};
use crate::segment::space::SegmentClass;
use crate::state::claim::NewPart;
use crate::write::side::WriteContext;

/// How long a record waits for eviction to free space far from its twin. Other writers wait behind it.
const APART_TIMEOUT: Duration = Duration::from_secs(1);

/// Builds the key for the internal blob `number`. The key cannot collide with others, because client keys never start with NUL, and body
/// part keys are longer.
pub(crate) fn blob_key(number: u64) -> String {
    format!("\0{number:016x}")
}

/// Computes the index hash of the blob `number`.
pub(crate) fn blob_hash(secret: &[u8; 16], number: u64) -> u64 {
    hash_key(secret, &blob_key(number))
}

impl WriteContext {
    /// Stores or replaces a blob of at most 1 MiB. Blocks until the blob is durable.
    pub(crate) fn write_blob(self: &Arc<Self>, number: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_blob_in(number, bytes, |len| self.reserve_for_blob(len))
    }

    /// Durably stores a piece of a keep (a record that protects objects from eviction) as the internal blob `number`. Blocks. In a full
    /// cache, changing a keep may be the only way to free space. This write may therefore use the spare space that is reserved for
    /// eviction. For the same reason, it takes space in `avoided` if there is no other.
    pub(crate) fn write_keep_blob(
        self: &Arc<Self>,
        number: u64,
        bytes: &[u8],
        avoided: &[Range<u64>],
    ) -> io::Result<()> {
        let segments = &self.catalog.segments;
        self.write_blob_in(number, bytes, |len| {
            if !avoided.is_empty()
                && let Some(space) = self.reserve_apart(len, avoided.to_vec())
            {
                return Ok(space);
            }
            self.reserve_for_blob(len).or_else(|error| {
                segments
                    .try_reserve_leaving(1, SegmentClass::LargeMain, len, self.disk.align)
                    .ok_or(error)
            })
        })
    }

    fn reserve_apart(&self, len: u64, avoided: Vec<Range<u64>>) -> Option<PinnedReservation> {
        let catalog = &self.catalog;
        let anywhere = SpaceRequest::shared(SegmentClass::LargeMain, len, self.disk.align);
        let need = SpaceRequest { avoided, ..anywhere };
        // In a small file, all evictable objects may lie around the twin, and would be evicted in vain.
        let evictable_bytes = catalog.layout.capacity().saturating_sub(catalog.kept_bytes());
        if evictable_bytes > 3 * twin_distance(&catalog.layout)
            && let Ok(outcome) = self.reserve_or_enqueue(APART_TIMEOUT, need.clone())
            && let Ok(space) = outcome.or_else(tokio::sync::oneshot::Receiver::blocking_recv)
        {
            return Some(space);
        }
        let space = catalog.segments.try_allocate_leaving(2, &need);
        catalog.free_ahead_if_low();
        space
    }

    fn reserve_for_blob(&self, len: u64) -> Result<PinnedReservation, CacheError> {
        self.reserve_blocking(self.pin_wait, SegmentClass::LargeMain, len, self.disk.align)
    }

    fn write_blob_in(
        &self,
        number: u64,
        bytes: &[u8],
        reserve: impl FnOnce(u64) -> Result<PinnedReservation, CacheError>,
    ) -> io::Result<()> {
        let now_ms = self.catalog.clock.now_ms();
        let meta = ObjectMeta {
            key: blob_key(number),
            len: bytes.len() as u64,
            content_type: None,
            tags: Vec::new(),
            stored_ms: now_ms,
            expires_ms: None,
            last_modified_ms: now_ms,
            digest: None,
        };
        let hash = self.catalog.hash(&meta.key);
        let extras = HeaderExtras::default();
        let header = ExtentHeader::new(&meta, hash, self.catalog.rules.generation(), &extras);
        let shape = header.large_layout();
        let space = reserve(shape.extent_len).map_err(io::Error::other)?;
        let len = usize::try_from(shape.extent_len).map_err(io::Error::other)?;
        let mut buffer = self.disk.aligned_buffer(len)?;
        buffer.set_len(len).map_err(io::Error::other)?;
        buffer.fill(0);
        header.encode_into(&mut buffer, space.reservation.seq, &shape).map_err(io::Error::other)?;
        let checksums: Vec<u32> = bytes.chunks(CHUNK_BYTES).map(crc32c).collect();
        let trailer = extent::encode_trailer(&checksums, header.stamp());
        buffer[BLOCK..BLOCK + bytes.len()].copy_from_slice(bytes);
        buffer[BLOCK + bytes.len()..][..trailer.len()].copy_from_slice(&trailer);
        self.disk.device.write_at(&buffer, space.reservation.offset)?;
        let units = shape.extent_len / UNIT_BYTES;
        let location =
            Location::new(space.reservation.offset / UNIT_BYTES, space.reservation.seq, units);
        let location = location.with_role(ExtentRole::Internal);
        let change = IndexChange::InsertParts(vec![NewPart { hash, location, units }]);
        self.committer.commit_blocking(change, Some(space)).map_err(io::Error::other)?;
        self.disk.flush().map(drop)
    }

    /// Fills `buffer` from the internal blob `number`, starting at `offset`, and verifies the checksums. Blocks.
    pub(crate) fn read_blob(
        self: &Arc<Self>,
        number: u64,
        offset: usize,
        buffer: &mut [u8],
    ) -> io::Result<()> {
        let hash = self.catalog.hash(&blob_key(number));
        let location = self.catalog.index.find(hash).ok_or(io::ErrorKind::NotFound)?;
        let blob = Object::pin_latest(&self.reads, hash, location)
            .ok_or_log("an object cannot be read")
            .flatten()
            .ok_or(io::ErrorKind::NotFound)?;
        let range = offset as u64..(offset + buffer.len()) as u64;
        if range.end > blob.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        blob.fill_sparsely_blocking(buffer, &range).map_err(io::Error::other)
    }

    /// Removes the internal blob `number`, and returns whether it existed. The blob may reappear after a crash. Blocks.
    pub(crate) fn remove_blob(&self, number: u64) -> io::Result<bool> {
        let hash = self.catalog.hash(&blob_key(number));
        let exists = self.catalog.index.find(hash).is_some();
        let change = IndexChange::RemoveParts(vec![hash]);
        self.committer.commit_blocking(change, None).map_err(io::Error::other)?;
        Ok(exists)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Keep, RawDiskCache};

    /// Numbers that the sorted keys do not use.
    const ONE: u64 = u64::MAX;
    const OTHER: u64 = u64::MAX - 1;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_blob_stays_whatever_is_evicted_and_is_no_clients_object() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("c");
        let open = async || RawDiskCache::new(&path, 16 << 20, 4096, Duration::ZERO).await;
        let cache = open().await.expect("opens");
        let bytes = |seed: u8, len: usize| vec![seed; len];
        let writes = cache.engine().writes.clone();
        tokio::task::block_in_place(|| {
            writes.write_blob(ONE, &bytes(1, 1 << 20)).expect("written");
            writes.write_blob(OTHER, &bytes(2, 10)).expect("written");
            writes.write_blob(OTHER, &bytes(3, 200_000)).expect("replaced");
        });
        for round in 0..100u32 {
            let body = bytes::Bytes::from(vec![9; 500_000]);
            cache.store(&format!("k{round}"), body).await.expect("stored");
        }
        assert!(cache.stats().evictions > 50);
        drop(writes);
        cache.close().await.expect("closed");
        drop(cache);
        let cache = open().await.expect("opens");
        let engine = cache.engine();
        let read = |number, offset, len| {
            let mut buffer = vec![0; len];
            engine.writes.read_blob(number, offset, &mut buffer).map(|()| buffer)
        };
        assert!(read(ONE, 100, 1_000_000).expect("read") == bytes(1, 1_000_000));
        assert!(read(OTHER, 0, 200_000).expect("read") == bytes(3, 200_000));
        assert!(read(OTHER, 0, 200_001).is_err());
        let mut walk = cache.iter();
        while let Some(object) = walk.next().await {
            assert!(object.expect("readable").key.starts_with('k'));
        }
        let remove = || engine.writes.remove_blob(ONE).expect("removed");
        assert_eq!(tokio::task::block_in_place(|| (remove(), remove())), (true, false));
        assert_eq!(read(ONE, 0, 1).expect_err("gone").kind(), io::ErrorKind::NotFound);
    }

    #[tokio::test]
    async fn a_keep_can_be_changed_although_no_body_finds_room() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("c")).size(16 << 20);
        let cache = builder.pin_wait(Duration::ZERO).open().await.expect("opens");
        let segments = &cache.engine().catalog.segments;
        let reserve = || segments.try_reserve(SegmentClass::LargeMain, BLOCK as u64, BLOCK as u64);
        let _all_space: Vec<PinnedReservation> = std::iter::from_fn(reserve).collect();
        cache.store("body", vec![1; CHUNK_BYTES].into()).await.expect_err("no room");

        let name = "ledger".to_owned();
        let keep = Keep { name, until_ms: Keep::FOREVER, stems: Vec::new(), note: "rm".into() };
        cache.keep(keep.clone()).await.expect("written");
        assert!(cache.read_keep("ledger").await.expect("read") == Some(keep));
    }

    /// Each search for a prefix reads two blocks of each run, so its cost must not depend on the size of their blobs.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_read_of_a_blob_verifies_its_chunks_and_no_others() {
        use std::io::{Seek as _, Write as _};

        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("c");
        let cache = RawDiskCache::new(&path, 16 << 20, 4096, Duration::ZERO).await.expect("opens");
        let engine = cache.engine();
        tokio::task::block_in_place(|| {
            engine.writes.write_blob(ONE, &vec![1; 4 * CHUNK_BYTES]).expect("written");
            let location =
                engine.catalog.index.find(engine.catalog.hash(&blob_key(ONE))).expect("written");
            let in_last_chunk =
                location.offset_units() * UNIT_BYTES + (BLOCK + 4 * CHUNK_BYTES - 1) as u64;
            let mut file = std::fs::File::options().write(true).open(&path).expect("a file");
            file.seek(io::SeekFrom::Start(in_last_chunk)).expect("a place");
            file.write_all(&[2]).and_then(|()| file.sync_data()).expect("damaged");
            let read = |offset| engine.writes.read_blob(ONE, offset, &mut [0; BLOCK]);
            read(0).expect("a sound chunk");
            read(3 * CHUNK_BYTES).expect_err("a damaged chunk");
        });
    }

    /// The segment that the index names is gone.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_blob_without_its_segment_is_not_found() {
        let dir = tempfile::tempdir().expect("a folder");
        let cache = RawDiskCache::new(dir.path().join("c"), 4 << 20, 4096, Duration::ZERO).await;
        let cache = cache.expect("opens");
        let engine = cache.engine();
        tokio::task::block_in_place(|| engine.writes.write_blob(ONE, &[1; 10]).expect("written"));
        let hash = engine.catalog.hash(&blob_key(ONE));
        let now = engine.catalog.index.find(hash).expect("written");
        let gone = Location::new(now.offset_units(), now.seq_bits() + 1, now.size_units());
        assert!(engine.catalog.index.insert(hash, gone.with_role(ExtentRole::Internal)).is_ok());
        let read = tokio::task::block_in_place(|| engine.writes.read_blob(ONE, 0, &mut [0]));
        assert_eq!(read.expect_err("gone").kind(), io::ErrorKind::NotFound);
    }
}
