//! The packer: one thread that writes small objects together, so that they share blocks.
//!
//! A partly filled last block is rewritten when more objects are appended to it. That is safe for readers, because the earlier objects'
//! bytes stay the same, and whole blocks are written with `O_DIRECT`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use straightway_buffer::PooledBuffer;

use crate::device::Device;
use crate::durable::change::IndexChange;
use crate::durable::queue::QueuedChange;
use crate::error::CacheError;
use crate::format::extent::{self, ExtentHeader, MAX_HEADER_BYTES};
use crate::format::units::{BLOCK, BLOCK_BYTES, UNIT_BYTES};
use crate::meta::Version;
use crate::queue::Receiver;
use crate::segment::reserve::PinnedReservation;
use crate::segment::space::SegmentClass;
use crate::state::description::{ExtentDescription, ExtentOffsets};
use crate::state::disk::Disk;
use crate::state::pack_tail::PackTail;
use crate::write::pending;
use crate::write::queue::{ExtentContent, QueuedObject};
use crate::write::side::WriteContext;

/// Maximum time that a small object waits to be batched with others into one disk write (see [`crate::ObjectWriter::share_writes`]).
const MAX_BATCH_DELAY: Duration = Duration::from_millis(8);

/// A write batch accepts no more objects once it has this many bytes, so that one batch cannot delay the next for long.
const BATCH_BYTES: usize = 4 << 20;
/// Base size in bytes of the buffer in which small objects are batched for writing. The actual buffer has extra room for two maximum-size
/// small objects with their headers.
const PACK_BYTES: usize = 256 * 1024;

/// Runs the thread that writes small objects in batches. Returns once [`PackQueue::stop`](super::queue::PackQueue::stop) has been called
/// and all queued objects are committed.
pub(crate) fn run(writes: &Arc<WriteContext>, queue: &Receiver<QueuedObject>) {
    let mut pack = match PackBuffer::new(&writes.disk, writes.disk.pack_tail.clone()) {
        Ok(pack) => pack,
        Err(error) => {
            return tracing::error!(%error, "the packer stops, because its buffer cannot be allocated");
        }
    };
    while let Some(first) = queue.recv() {
        queue.wait_for_batch(first.queued_at + MAX_BATCH_DELAY);
        let mut batch_bytes = first.content.unwritten_bytes();
        let mut batch = vec![first];
        while batch_bytes < BATCH_BYTES
            && let Some(next) = queue.try_recv()
        {
            batch_bytes += next.content.unwritten_bytes();
            batch.push(next);
        }
        store_batch(writes, &mut pack, batch);
    }
    // Wait for pending commits before exiting, because they add to the key index, which shutdown closes next.
    wait_for_commits(writes);
}

/// Blocks until the commit thread has applied or rejected all changes submitted so far.
fn wait_for_commits(writes: &WriteContext) {
    drop(writes.committer.commit_blocking(IndexChange::InsertParts(Vec::new()), None));
}

fn store_batch(writes: &Arc<WriteContext>, pack: &mut PackBuffer, batch: Vec<QueuedObject>) {
    let mut changes = Vec::with_capacity(batch.len());
    let parts = batch.iter().filter_map(|object| object.content.part.as_ref());
    let write_result = pending::write_all(&*writes.disk.device, parts.collect());
    for object in batch {
        if let (Err(error), Some(_)) = (&write_result, &object.content.part) {
            drop(
                object
                    .reply
                    .send(Err(writes.disk.io_error("writing an object", clone_io_error(error)))),
            );
            continue;
        }
        let len = header(&object.content).small_layout().extent_len;
        let free_space = writes.segments.try_reserve(SegmentClass::SmallProbation, len, UNIT_BYTES);
        let space = if let Some(space) = free_space {
            Ok(space)
        } else {
            // Commit the packed objects before waiting for space, because the reclaimer may need the segments that they
            // pin.
            flush_and_submit(writes, pack, std::mem::take(&mut changes));
            wait_for_commits(writes);
            let timeout = writes.pin_wait.saturating_sub(object.queued_at.elapsed());
            writes.reserve_blocking(timeout, SegmentClass::SmallProbation, len, UNIT_BYTES)
        };
        let QueuedObject { content, expected_extent, upload, parts_guard, reply, permit, .. } =
            object;
        let catalog = &writes.catalog;
        let is_renewal = content.is_renewal;
        pack.replaces_kept |= catalog.kept_until(&content.meta.key).is_some()
            && catalog.index.find(content.hash).is_some();
        match space.and_then(|space| Ok((encode_into_pack(writes, pack, *content, &space)?, space)))
        {
            Ok((description, space)) => {
                let change = IndexChange::Insert {
                    description,
                    current: expected_extent,
                    upload,
                    parts_guard,
                    renews: is_renewal,
                };
                changes.push(QueuedChange::new(change, space, reply, permit));
            }
            Err(error) => drop(reply.send(Err(error))),
        }
    }
    flush_and_submit(writes, pack, changes);
}

/// Writes the buffered objects to disk, and hands them to the commit thread. That thread replies to the callers while the next batch is
/// written.
fn flush_and_submit(writes: &WriteContext, pack: &mut PackBuffer, changes: Vec<QueuedChange>) {
    // If a kept object is being replaced, flush the data before committing. Otherwise a power failure could persist the journal entry but
    // lose the new data, leaving neither version.
    let replaces_kept = std::mem::take(&mut pack.replaces_kept);
    let flush = |()| if replaces_kept { writes.disk.flush().map(drop) } else { Ok(()) };
    match pack.flush(&*writes.disk.device).and_then(flush) {
        Ok(()) => writes.committer.submit_all(changes),
        Err(error) => {
            for change in changes {
                change.fail(writes.disk.io_error("writing small objects", clone_io_error(&error)));
            }
        }
    }
}

/// Copies an error, so that one failed write can be reported to the callers of all its objects.
fn clone_io_error(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

/// Serialises a small object into the write buffer `pack`, at the offset reserved by `space`.
fn encode_into_pack(
    writes: &WriteContext,
    pack: &mut PackBuffer,
    content: ExtentContent,
    space: &PinnedReservation,
) -> Result<Arc<ExtentDescription>, CacheError> {
    let header = header(&content);
    let shape = header.small_layout();
    let reservation = space.reservation;
    let offsets = ExtentOffsets {
        body: reservation.offset + u64::from(shape.body_offset),
        trailer: reservation.offset + shape.trailer_offset,
        extent_len: shape.extent_len,
        is_stamped: true,
    };
    let destination = pack.reserve(&*writes.disk.device, reservation.offset, shape.extent_len);
    destination
        .and_then(|destination| {
            header.encode_into(destination, reservation.seq, &shape).map_err(io::Error::other)?;
            extent::put_body(destination, &shape, &content.body, header.stamp());
            Ok(())
        })
        .map_err(|source| writes.disk.io_error("packing a small object", source))?;
    let version = Version { unit: reservation.offset / UNIT_BYTES, seq: reservation.seq };
    let ExtentContent { meta, extras, hash, generation, .. } = content;
    Ok(Arc::new(ExtentDescription::new(meta, hash, generation, version, offsets, extras)))
}

fn header(content: &ExtentContent) -> ExtentHeader<'_> {
    let ExtentContent { meta, extras, hash, generation, .. } = content;
    ExtentHeader::new(meta, *hash, *generation, extras)
}

/// A write buffer that collects small objects with adjacent file offsets, and writes them as whole blocks.
pub(crate) struct PackBuffer {
    buffer: PooledBuffer,
    /// File offset of the buffer's first byte. Always a multiple of the block size.
    base_offset: u64,
    /// The number of bytes of the buffer that are in use.
    len: usize,
    /// Number of leading buffer bytes already written to disk, rounded down to whole blocks. The next write starts here.
    written_bytes: usize,
    /// Whether some bytes are not on the device yet.
    is_dirty: bool,
    /// Whether a buffered object replaces an eviction-exempt object. If so, the disk is flushed before the commit, so that a power failure
    /// cannot lose both versions.
    replaces_kept: bool,
    tail: Arc<PackTail>,
}

impl PackBuffer {
    pub(crate) fn new(disk: &Disk, tail: Arc<PackTail>) -> io::Result<Self> {
        Ok(Self {
            buffer: disk.aligned_buffer(PACK_BYTES + 2 * (64 * 1024 + MAX_HEADER_BYTES))?,
            base_offset: 0,
            len: 0,
            written_bytes: 0,
            is_dirty: false,
            replaces_kept: false,
            tail,
        })
    }

    /// Returns `len` zeroed bytes of the buffer for an extent at file offset `offset`. Flushes first if the buffer is full or the extent is
    /// not adjacent to the buffered ones.
    pub(crate) fn reserve(
        &mut self,
        device: &dyn Device,
        offset: u64,
        len: u64,
    ) -> io::Result<&mut [u8]> {
        let len = usize::try_from(len).map_err(io::Error::other)?;
        let is_adjacent = self.len > 0 && offset == self.base_offset + self.len as u64;
        if !is_adjacent || self.len + len > self.buffer.capacity() {
            self.flush(device)?;
            self.start_at(device, offset, is_adjacent)?;
        }
        let start = self.len;
        self.len += len;
        self.is_dirty = true;
        let destination = &mut self.buffer.as_mut_capacity()[start..start + len];
        destination.fill(0);
        Ok(destination)
    }

    /// Writes the blocks that are not on the device yet, the last one padded with zeros.
    pub(crate) fn flush(&mut self, device: &dyn Device) -> io::Result<()> {
        let end = self.len.next_multiple_of(BLOCK);
        if !self.is_dirty {
            return Ok(());
        }
        let buffer = self.buffer.as_mut_capacity();
        buffer[self.len..end].fill(0);
        let write = || {
            device.write_at(
                &buffer[self.written_bytes..end],
                self.base_offset + self.written_bytes as u64,
            )
        };
        self.tail.write(self.base_offset + self.len as u64, write)?;
        self.written_bytes = self.len / BLOCK * BLOCK;
        self.is_dirty = false;
        Ok(())
    }

    /// Moves the buffer to `offset` in the file. Writes cover whole blocks, so the buffer must also hold the bytes from the start of the
    /// block up to `offset`. If `offset` directly follows the buffered data (`is_adjacent`), the buffer already has those bytes. Otherwise
    /// they are read from disk.
    fn start_at(&mut self, device: &dyn Device, offset: u64, is_adjacent: bool) -> io::Result<()> {
        let base_offset = offset / BLOCK_BYTES * BLOCK_BYTES;
        let prefix_len = usize::try_from(offset - base_offset).map_err(io::Error::other)?;
        let buffer = self.buffer.as_mut_capacity();
        if is_adjacent {
            buffer.copy_within(self.len - prefix_len..self.len, 0);
        } else if prefix_len > 0 {
            device.read_at(&mut buffer[..BLOCK], base_offset)?;
        }
        self.base_offset = base_offset;
        self.len = prefix_len;
        self.written_bytes = 0;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Instant;

    use bytes::Bytes;
    use futures_util::FutureExt;
    use straightway_testing::{PATIENCE, wait_until};
    use tokio::sync::{Semaphore, oneshot};

    use super::*;
    use crate::RawDiskCache;
    use crate::durable::change::ExpectedExtent;
    use crate::format::extent::HeaderExtras;
    use crate::meta::ObjectMeta;
    use crate::state::rules::PurgeRules;
    use crate::write::queue::PackQueue;

    fn content() -> Box<ExtentContent> {
        let meta = ObjectMeta {
            key: "key".to_owned(),
            len: 5,
            content_type: None,
            tags: Vec::new(),
            stored_ms: 1,
            expires_ms: None,
            last_modified_ms: 1,
            digest: None,
        };
        let body = Bytes::from_static(b"bytes");
        Box::new(ExtentContent {
            meta,
            extras: HeaderExtras::default(),
            hash: 7,
            generation: 0,
            body,
            part: None,
            is_renewal: false,
        })
    }

    #[test]
    fn a_full_queue_does_not_block_the_thread_of_a_store() {
        let (queue, receiver) = PackQueue::new();
        let rules = PurgeRules::new(0, Vec::new(), 0);
        let (report, reports) = mpsc::channel();
        std::thread::spawn(move || {
            // Each caller gives up at once, and its object stays in the queue.
            for _ in 0..1000 {
                let store =
                    queue.store(content(), ExpectedExtent::Any, rules.begin_upload(7), None, true);
                assert!(store.now_or_never().is_none());
            }
            report.send(()).expect("the test waits");
        });
        reports.recv_timeout(PATIENCE).expect("no store blocks");
        drop(receiver);
    }

    #[tokio::test]
    async fn the_next_object_is_written_while_the_journal_is_busy() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(16 << 20);
        let (cache, device) = RawDiskCache::on_faulty_device(builder).expect("opens");
        let layout = &cache.engine().disk.layout;
        device.block_writes(layout.journal_offsets[0]..layout.checkpoint_offsets[0]);
        let body = "the body of the first object";
        let mut first = std::pin::pin!(cache.store("first", body.into()));
        assert!(first.as_mut().now_or_never().is_none());
        // The committer may be busy with the start's own records before the packer has written anything.
        wait_until("the first object is in the file", || {
            let file = std::fs::read(dir.path().join("cache")).expect("read");
            file.windows(body.len()).any(|bytes| bytes == body.as_bytes())
        });
        wait_until("the committer writes", || device.has_blocked_write());

        // Only the packer's write can bring this error.
        device.fail_writes(layout.data_offset..u64::MAX);
        let second = tokio::time::timeout(PATIENCE, cache.store("second", "2".into())).await;
        device.fail_writes(0..0);
        device.block_writes(0..0);
        assert!(matches!(second, Ok(Err(CacheError::Io { .. }))), "{second:?}");
        first.await.expect("stored");
    }

    #[tokio::test]
    async fn the_packer_ends_only_after_its_objects_are_committed() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(16 << 20);
        let (cache, device) = RawDiskCache::on_faulty_device(builder).expect("opens");
        let writes = cache.engine().writes.clone();
        let (queue, receiver) = PackQueue::new();
        device.block_writes(
            writes.disk.layout.journal_offsets[0]..writes.disk.layout.checkpoint_offsets[0],
        );
        let store = queue.store(
            content(),
            ExpectedExtent::Any,
            writes.catalog.rules.begin_upload(7),
            None,
            true,
        );
        assert!(store.now_or_never().is_none());
        queue.stop();
        let packer = std::thread::spawn(move || {
            run(&writes, &receiver);
            writes.catalog.index.find(7)
        });
        wait_until("the committer writes", || device.has_blocked_write());
        device.block_writes(0..0);
        assert!(packer.join().expect("no panic").is_some());
    }

    #[tokio::test]
    async fn waiting_in_the_queue_counts_as_waiting_for_space() {
        let dir = tempfile::tempdir().expect("a folder");
        let hour = Duration::from_hours(1);
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(4 << 20).pin_wait(hour);
        let cache = builder.open().await.expect("opens");
        let writes = cache.engine().writes.clone();
        let reserve =
            |len| writes.segments.try_reserve(SegmentClass::SmallProbation, len, UNIT_BYTES);
        // Whole regions, and then the rest of the last one.
        let mut all: Vec<PinnedReservation> = std::iter::from_fn(|| reserve(60_000)).collect();
        all.extend(std::iter::from_fn(|| reserve(UNIT_BYTES)));
        let (reply, answer) = oneshot::channel();
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("one is free");
        let late = QueuedObject {
            content: content(),
            expected_extent: ExpectedExtent::Any,
            upload: writes.catalog.rules.begin_upload(7),
            parts_guard: None,
            queued_at: Instant::now().checked_sub(hour).expect("the clock goes back so far"),
            reply,
            permit,
        };
        std::thread::spawn(move || {
            let mut pack = PackBuffer::new(&writes.disk, Arc::default()).expect("a buffer");
            store_batch(&writes, &mut pack, vec![late]);
        });
        let answer = tokio::time::timeout(PATIENCE, answer).await.expect("it waits no longer");
        let refused = answer.expect("an answer");
        assert!(matches!(refused, Err(CacheError::NoSpace { .. })), "{refused:?}");
        drop(all);
    }
}
