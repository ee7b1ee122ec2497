//! Writes large bodies in parts.
//!
//! Chunks are collected until they fill a part. One call writes the part with its header and checksums, while the
//! chunks of the next part are collected.
//!
//! A part is journaled, relocated and verified like any other extent. Its key is derived ([`crate::format::part`]), and no client can use
//! it. The object's metadata record identifies the body, and is journaled after all parts. Removing the record also removes the parts
//! ([`crate::evict::orphans`]), and evicting a part first removes the record. So a lookup finds either the whole object or nothing.
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::durable::change::IndexChange;
use crate::error::CacheError;
use crate::format::crc32c;
use crate::format::extent::{self, ExtentHeader, HeaderExtras};
use crate::format::location::{ExtentRole, Location};
use crate::format::part::{self, DividedBody};
use crate::format::units::{BLOCK, CHUNK_BYTES, UNIT_BYTES};
use crate::frames::buffer::WindowInserter;
use crate::io::{Completion, IoGuard};
use crate::meta::ObjectMeta;
use crate::segment::reserve::{Lane, SpaceRequest};
use crate::segment::space::SegmentClass;
use crate::state::claim::{NewPart, PARTS_PER_BATCH, PartsGuard, SharedPartsGuard};
use crate::state::progress::{WriteProgress, WrittenPart};
use crate::write::budget::BudgetShare;
use crate::write::pending::PendingPart;
use crate::write::side::WriteContext;
use crate::write::tail::BodyTail;

/// Properties that all parts of a body share.
#[derive(Debug)]
struct SharedPartProperties {
    /// The header extension with the object's key hash, which links each part back to its object.
    owner: HeaderExtras,
    generation: u64,
    now_ms: u64,
    divided: DividedBody,
    kind: SegmentClass,
}

/// Writes a body, part by part.
#[derive(Debug)]
pub(crate) struct PartWriter {
    writes: Arc<WriteContext>,
    common: SharedPartProperties,
    /// Complete 64 KiB chunks collected for the next part. Their checksums are in `sums`.
    chunks: Vec<Bytes>,
    sums: Vec<u32>,
    /// The write in flight: its completion, the part, and the number of body bytes in that part.
    under_way: Option<(Completion<()>, WrittenPart, u64)>,
    announced: Option<u64>,
    /// Number of parts for which disk space has been reserved.
    parts: u64,
    /// The number of parts allocated by all uploads ([`WriteContext::parts_placed`]), as of this body's latest part. A higher number later
    /// shows that another upload is writing at the same time.
    placed: u64,
    parts_guard: Arc<SharedPartsGuard>,
    /// This upload's share of the space budget for uploads in progress. `None` for a single-part body, which pins its space only during the
    /// write.
    share: Option<BudgetShare>,
    lane: Option<Arc<Lane>>,
    progress: Arc<WriteProgress>,
    windows: WindowInserter,
}

/// The minimum number of parts for which a large body gets segments of its own. Shorter bodies share segments with concurrent uploads.
const MIN_LANE_PARTS: u64 = 8;
/// Maximum length of a body whose disk write may be batched with others. For longer bodies, the cost of a separate system call is
/// negligible.
const MAX_BATCHED_BODY_BYTES: u64 = 256 * 1024;

impl PartWriter {
    pub(crate) fn new(
        writes: &Arc<WriteContext>,
        owner: u64,
        generation: u64,
        progress: Arc<WriteProgress>,
    ) -> Result<Self, CacheError> {
        let mut body_id = [0; 8];
        getrandom::fill(&mut body_id)
            .map_err(|error| writes.disk.io_error("naming a body", std::io::Error::other(error)))?;
        let layout = DividedBody {
            body_id: u64::from_le_bytes(body_id),
            part_bytes: part::choose_size(writes.disk.region_size()),
        };
        let skips_probation = writes.catalog.ghosts.take(owner);
        let kind =
            if skips_probation { SegmentClass::LargeMain } else { SegmentClass::LargeProbation };
        let attributes = Bytes::copy_from_slice(&owner.to_le_bytes());
        let owner = HeaderExtras { attributes, ..HeaderExtras::default() };
        let common = SharedPartProperties {
            owner,
            generation,
            now_ms: writes.clock.now_ms(),
            divided: layout,
            kind,
        };
        progress.body_id.get_or_init(|| layout.body_id);
        Ok(Self {
            windows: WindowInserter::new(layout.body_id),
            writes: writes.clone(),
            common,
            chunks: Vec::new(),
            sums: Vec::new(),
            under_way: None,
            announced: None,
            parts: 0,
            placed: 0,
            parts_guard: writes.catalog.parts_guards.begin(layout),
            share: None,
            lane: None,
            progress,
        })
    }

    /// Sets the length that the body will have, if it is known.
    pub(crate) fn with_len(self, announced_len: Option<u64>) -> Self {
        Self { announced: announced_len, ..self }
    }

    /// If `is_kept` (the object is exempt from eviction), writes the body directly to the segments for kept objects, which saves moving it
    /// later.
    pub(crate) fn with_kept(mut self, is_kept: bool) -> Self {
        if is_kept {
            self.common.kind = SegmentClass::LargeKept;
        }
        self
    }

    /// Buffers a full 64 KiB chunk, which must be aligned for the device. Once enough chunks are buffered, starts writing them as the next
    /// part of the body, and waits for the previous write to finish.
    pub(crate) async fn put(&mut self, chunk: Bytes) -> Result<(), CacheError> {
        if let Some(share) = &self.share {
            share.record_activity(self.writes.clock.now_ms());
        }
        self.sums.push(crc32c(&chunk));
        self.windows.add(self.writes.disk.frames(), &chunk, false);
        self.chunks.push(chunk);
        self.write_part_if_full(0).await
    }

    /// Starts writing one part of the body once enough bytes are buffered. The count includes `extra_bytes` bytes that the caller is about
    /// to add. A body's last part may be longer than the others, so nothing is written while the bytes would still fit in a last part.
    async fn write_part_if_full(&mut self, extra_bytes: usize) -> Result<(), CacheError> {
        if self.buffered_bytes_plus(extra_bytes) <= self.common.divided.max_last_part_bytes() {
            return Ok(());
        }
        self.admit_part()?;
        let chunks_per_part = self.common.divided.part_bytes as usize / CHUNK_BYTES;
        let chunks = self.chunks.drain(..chunks_per_part).collect();
        let checksums: Vec<u32> = self.sums.drain(..chunks_per_part).collect();
        let (part, guard) = self.prepare_part(chunks, BodyTail::default(), &checksums).await?;
        self.start_write(part, guard).await
    }

    /// Charges the next part of the body to the disk space budget for uploads in progress. Called for every part except the last. If the
    /// body is long and is being interleaved with other uploads, also gives it its own segments.
    fn admit_part(&mut self) -> Result<(), CacheError> {
        let writes = &self.writes;
        let layout = self.common.divided;
        let part_bytes = u64::from(layout.part_bytes);
        let now_ms = writes.clock.now_ms();
        let share = self.share.get_or_insert_with(|| {
            let (budget, kept_bytes) = writes.budget_for(self.common.kind.is_kept());
            budget.register(self.announced, now_ms, kept_bytes)
        });
        let len = self.announced.unwrap_or((self.parts + 1) * part_bytes);
        if !share.grow(part_bytes, now_ms) {
            return Err(writes.no_space_error(len));
        }
        // Open a lane (dedicated segments) only if other uploads are interleaving their parts with this one. A lone upload already has the
        // shared segment to itself.
        let is_interleaved =
            self.parts > 0 && writes.parts_placed.load(Ordering::Relaxed) != self.placed;
        if self.lane.is_none() && is_interleaved && layout.part_count(len) >= MIN_LANE_PARTS {
            self.lane = Some(writes.segments.open_lane(layout.body_id));
        }
        Ok(())
    }

    /// Writes the rest of the body. The body's parts are committed in batches, and the last batch is left to be committed with the object.
    /// Returns a guard that removes all parts when dropped, unless [`PartsGuard::disarm`] was called.
    pub(crate) async fn finish(mut self, tail: BodyTail) -> Result<PartsGuard, CacheError> {
        self.write_part_if_full(tail.len()).await?;
        let (part, guard) = self.prepare_last_part(tail).await?;
        self.start_write(part, guard).await?;
        self.wait_for_write().await?;
        self.progress.finish();
        self.finish_parts_guard().await
    }

    /// Completes the body, and returns the guard that protects its parts until the commit. If the body is a single short part, also returns
    /// that part unwritten, so that the caller can batch the write with others.
    pub(crate) async fn finish_batched(
        mut self,
        tail: BodyTail,
    ) -> Result<(PartsGuard, Option<PendingPart>), CacheError> {
        let buffered_bytes = self.buffered_bytes_plus(tail.len());
        let max_len = MAX_BATCHED_BODY_BYTES.min(self.common.divided.max_last_part_bytes());
        if self.parts > 0 || buffered_bytes > max_len {
            return Ok((self.finish(tail).await?, None));
        }
        // Hold the I/O guard until the parts guard is finished, so that the eviction thread does not mistake this unwritten part for a
        // written one.
        let (part, _guard) = self.prepare_last_part(tail).await?;
        Ok((self.finish_parts_guard().await?, Some(part)))
    }

    /// Returns the number of body bytes buffered for the next part, plus `extra_bytes`.
    fn buffered_bytes_plus(&self, extra_bytes: usize) -> u64 {
        (self.chunks.len() * CHUNK_BYTES + extra_bytes) as u64
    }

    async fn prepare_last_part(
        &mut self,
        tail: BodyTail,
    ) -> Result<(PendingPart, IoGuard), CacheError> {
        let chunks = std::mem::take(&mut self.chunks);
        let mut checksums = std::mem::take(&mut self.sums);
        if !tail.is_empty() {
            checksums.push(crc32c(&tail));
        }
        if let BodyTail::Shared(tail) = &tail {
            self.windows.add(self.writes.disk.frames(), tail, true);
        }
        self.prepare_part(chunks, tail, &checksums).await
    }

    async fn finish_parts_guard(self) -> Result<PartsGuard, CacheError> {
        let mut parts_guard = self.parts_guard.lock().await.take().ok_or(CacheError::Closed)?;
        let writes = &self.writes;
        // Check that the parts that the eviction thread indexed early are still there. A full index or a damaged header may have dropped
        // one.
        if parts_guard
            .unpinned_hashes()
            .iter()
            .any(|hash| writes.catalog.index.find(*hash).is_none())
        {
            return Err(writes.no_space_error(u64::from(parts_guard.layout.part_bytes)));
        }
        self.mark_lane_newest(&parts_guard);
        let early_parts = parts_guard.close();
        for batch in early_parts.chunks(PARTS_PER_BATCH) {
            writes.committer.commit(IndexChange::InsertParts(batch.to_vec()), None).await?;
        }
        Ok(parts_guard)
    }

    /// Moves this body's dedicated segments to the back of the eviction order. Otherwise the first segments of a slow upload would already
    /// be due for eviction when the upload completes.
    fn mark_lane_newest(&self, parts_guard: &PartsGuard) {
        for run in parts_guard.pinned_runs().iter().filter(|_| self.lane.is_some()) {
            let bytes: u64 = run.parts.iter().map(|part| part.units * UNIT_BYTES).sum();
            if bytes > self.writes.disk.region_size() / 2 {
                self.writes.segments.mark_newest(run.first_region());
            }
        }
    }

    async fn wait_for_write(&mut self) -> Result<(), CacheError> {
        if let Some((completion, part, body_bytes)) = self.under_way.take() {
            completion
                .await
                .map_err(|source| self.writes.disk.io_error("writing an object", source))?;
            self.progress.add(part, body_bytes);
        }
        Ok(())
    }

    /// Starts writing a part, and then waits for the previous part's write. This order keeps the device busy. `guard` pins the part's disk
    /// space during the write.
    async fn start_write(
        &mut self,
        pending: PendingPart,
        guard: IoGuard,
    ) -> Result<(), CacheError> {
        let PendingPart { buffers, offset, part, body_bytes, .. } = pending;
        let completion = self.writes.io.write(buffers, offset, guard);
        self.wait_for_write().await?;
        self.under_way = Some((completion, part, body_bytes));
        Ok(())
    }

    /// Prepares the next part of the body for writing: reserves disk space, and puts a header before the chunks and checksums after them.
    /// Returns the part, and a guard that pins the reserved space.
    async fn prepare_part(
        &mut self,
        chunks: Vec<Bytes>,
        tail: BodyTail,
        checksums: &[u32],
    ) -> Result<(PendingPart, IoGuard), CacheError> {
        let writes = self.writes.clone();
        let key = part::key(self.common.divided.body_id, self.parts);
        let meta = ObjectMeta {
            key: String::from_utf8_lossy(&key).into_owned(),
            len: (chunks.len() * CHUNK_BYTES + tail.len()) as u64,
            content_type: None,
            tags: Vec::new(),
            stored_ms: self.common.now_ms,
            expires_ms: None,
            last_modified_ms: self.common.now_ms,
            digest: None,
        };
        let hash = writes.catalog.hash(&meta.key);
        let header = ExtentHeader::new(&meta, hash, self.common.generation, &self.common.owner);
        let shape = header.large_layout();
        let len = shape.extent_len;
        let align = writes.disk.align;
        let lane = self.lane.clone();
        let space = writes
            .reserve(SpaceRequest { lane, ..SpaceRequest::shared(self.common.kind, len, align) })
            .await?;
        let reservation = space.reservation;
        let mut buffers = Vec::with_capacity(chunks.len() + 4);
        let mut header_block = writes.disk.short_buffer(BLOCK)?;
        header_block.as_mut_capacity().fill(0);
        header.encode_into(header_block.as_mut_capacity(), reservation.seq, &shape).map_err(
            |error| writes.disk.io_error("encoding a header", std::io::Error::other(error)),
        )?;
        header_block.set_len(BLOCK)?;
        buffers.push(header_block.freeze());
        buffers.extend(chunks);
        tail.append_padded(
            &extent::encode_trailer(checksums, header.stamp()),
            &writes.disk.memory.short,
            &mut buffers,
        )?;
        let units = shape.extent_len / UNIT_BYTES;
        let location = Location::new(reservation.offset / UNIT_BYTES, reservation.seq, units);
        let location = location.with_role(ExtentRole::Part);
        let mut parts_guard = self.parts_guard.lock().await;
        let guard = parts_guard
            .as_mut()
            .ok_or(CacheError::Closed)?
            .add(NewPart { hash, location, units }, space);
        self.parts += 1;
        self.placed = writes.parts_placed.fetch_add(1, Ordering::Relaxed) + 1;
        let part = WrittenPart { hash, location, seq: reservation.seq };
        let offset = reservation.offset;
        let progress = self.progress.clone();
        Ok((PendingPart { buffers, offset, part, body_bytes: meta.len, progress }, guard))
    }
}

#[cfg(test)]
#[cfg(not(any(miri, loom)))]
mod tests {
    use std::io::{self, IoSlice};

    use parking_lot::{Condvar, Mutex};
    use straightway_testing::{PATIENCE, random_bytes};

    use super::*;
    use crate::RawDiskCache;
    use crate::device::file::FileAccess;
    use crate::device::{CacheFile, Device};

    /// A test device that blocks the first part's write until the second part's write arrives, to prove that the writes overlap.
    struct Pairing {
        file: CacheFile,
        parts: Mutex<usize>,
        arrived: Condvar,
    }

    impl Device for Pairing {
        fn len(&self) -> u64 {
            self.file.len()
        }

        fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
            self.file.read_at(buffer, offset)
        }

        fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
            self.file.write_at(buffer, offset)
        }

        fn write_vectored_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
            let mut parts = self.parts.lock();
            *parts += 1;
            self.arrived.notify_all();
            if self.arrived.wait_while_for(&mut parts, |parts| *parts < 2, PATIENCE).timed_out() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.file.write_vectored_at(buffers, offset)
        }

        fn sync(&self) -> io::Result<()> {
            self.file.sync()
        }
    }

    #[tokio::test]
    async fn the_device_gets_the_next_part_before_it_has_written_the_previous_one() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("cache");
        let builder = || RawDiskCache::builder(&path).size(64 << 20);
        builder().open().await.expect("formatted").close().await.expect("closed");
        let file = CacheFile::open_existing(&path, FileAccess { portable: true }).expect("a file");
        let device = Arc::new(Pairing { file, parts: Mutex::new(0), arrived: Condvar::new() });
        let opened = crate::open::open_on(builder(), device).and_then(RawDiskCache::start);
        let cache = opened.expect("opens");
        let body = Bytes::from(random_bytes(1, 3 << 20));
        cache.store("k", body.clone()).await.expect("stored");
        assert!(cache.lookup("k").await.expect("read") == Some(body));
    }
}
