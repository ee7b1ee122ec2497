//! A body that several readers stream during its download, each at its own pace.
//!
//! The newest bytes stay in memory and are shared by reference. A lagging reader gets older bytes from the store, so it slows down neither
//! the other readers nor the upstream. If the body cannot be stored, its bytes stay in memory until the slowest reader has consumed them,
//! or until a faster reader calls [`Reader::overtake`].
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// Number of a body's most recent bytes that stay in memory for its readers until the body is stored.
const RECENT_BYTES: u64 = 1 << 20;
/// Number of bytes that a lagging reader reads from the store at a time.
const COPY_BYTES: u64 = 64 * 1024;

/// Read access to the part of a body that has been written to the store so far.
pub trait Written: fmt::Debug + Send + Sync {
    /// Waits until the store has written the data at offset `offset`, and reads up to `max_len` bytes. Yields `None` if the write is no
    /// longer in progress, because it has completed or was abandoned.
    fn copy(&self, offset: u64, max_len: usize) -> Copying;
}

/// A pending read of bytes that a running download writes to the store. [`Written::copy`] returns it.
pub type Copying = Pin<Box<dyn Future<Output = Option<Bytes>> + Send>>;

/// A body that is being downloaded into a store. Any number of readers can stream it during the download.
#[derive(Debug, Default)]
pub struct Arrival {
    progress: Mutex<Progress>,
    /// Wakes the writer when it waits for readers. Notified when a reader is dropped, or makes progress on a body that is not being stored.
    reader_progress: Notify,
    /// Notified once it is known whether the body was stored.
    outcome_known: Notify,
}

#[derive(Debug, Default)]
struct Progress {
    /// The newest pieces of the body, each with its offset.
    recent_chunks: VecDeque<(u64, Bytes)>,
    arrived_bytes: u64,
    end: Option<BodyEnd>,
    /// Whether the store has the body.
    is_stored: bool,
    /// Whether the store stopped accepting the body before all of it was written.
    has_store_failed: bool,
    /// Read access to the part of the body that is already in the store.
    partial_copy: Option<Arc<dyn Written>>,
    readers: BTreeMap<u64, ReaderState>,
    next_reader_id: u64,
    /// The number of live [`MemoryRetentionGuard`] guards. While there are any, buffered bytes are not trimmed from memory as they reach the store.
    guard_count: usize,
}

/// How the body ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BodyEnd {
    Complete,
    Failed,
    /// The transfer stopped early, so readers must get the remaining bytes from another source.
    Abandoned,
}

/// A reader's offset and waker, which the writer uses to apply backpressure and to announce new bytes.
#[derive(Debug, Default)]
struct ReaderState {
    offset: u64,
    waker: Option<Waker>,
    /// Whether the download no longer waits for this slow reader. Set by [`Reader::overtake`].
    is_overtaken: bool,
}

impl Progress {
    fn start(&self) -> u64 {
        self.recent_chunks.front().map_or(self.arrived_bytes, |(offset, _)| *offset)
    }

    /// The bytes from `offset` to the end of the piece that contains it. `None` if that piece is not in memory.
    fn piece_at(&self, offset: u64) -> Option<Bytes> {
        let next_index = self.recent_chunks.partition_point(|(start, _)| *start <= offset);
        let (start, chunk) = self.recent_chunks.get(next_index.checked_sub(1)?)?;
        let offset_in_chunk = usize::try_from(offset - start).ok()?;
        (offset_in_chunk < chunk.len()).then(|| chunk.slice(offset_in_chunk..))
    }

    /// Returns the offset of the slowest reader that the download must wait for, or `None` if there are no readers. Readers left behind by
    /// [`Reader::overtake`] count only if no others remain.
    fn slowest_offset(&self) -> Option<u64> {
        self.readers
            .values()
            .map(|reader| (reader.is_overtaken, reader.offset))
            .min()
            .map(|(_, offset)| offset)
    }

    /// Whether a reader at offset `offset` has at least `RECENT_BYTES` of unread bytes in memory. If the body is not being stored, the
    /// download must then pause to bound its memory.
    fn must_wait_for(&self, offset: u64) -> bool {
        self.arrived_bytes.saturating_sub(offset.max(self.start())) >= RECENT_BYTES
    }

    /// Drops the bytes that readers can get from the store.
    fn trim(&mut self) {
        if self.has_store_failed || self.guard_count > 0 {
            return;
        }
        if self.is_stored && self.arrived_bytes - self.start() > COPY_BYTES {
            // Free the buffer, because readers can now continue from the stored body.
            self.recent_chunks.clear();
        }
        while self.arrived_bytes - self.start() > RECENT_BYTES && self.recent_chunks.len() > 1 {
            self.recent_chunks.pop_front();
        }
    }

    fn take_wakers(&mut self) -> Vec<Waker> {
        self.readers.values_mut().filter_map(|reader| reader.waker.take()).collect()
    }

    /// Whether the body was stored. `None` until that is known.
    fn outcome(&self) -> Option<bool> {
        let has_stopped =
            self.has_store_failed || matches!(self.end, Some(BodyEnd::Failed | BodyEnd::Abandoned));
        (self.is_stored || has_stopped).then_some(self.is_stored)
    }
}

impl Arrival {
    /// Number of bytes that have been passed to the readers so far.
    pub fn arrived(&self) -> u64 {
        self.progress.lock().arrived_bytes
    }

    /// Whether no more bytes will arrive, because the transfer has completed, failed or been stopped early.
    pub fn has_ended(&self) -> bool {
        self.progress.lock().end.is_some()
    }

    /// Whether any reader exists.
    pub fn has_readers(&self) -> bool {
        !self.progress.lock().readers.is_empty()
    }

    /// Whether a reader may need bytes that are no longer in memory.
    pub fn has_lagging_readers(&self) -> bool {
        let progress = self.progress.lock();
        progress.readers.values().any(|reader| reader.offset < progress.start())
    }

    /// Waits until all readers are dropped. The writer calls this after the body has ended.
    pub async fn readers_gone(&self) {
        while self.has_readers() {
            self.reader_progress.notified().await;
        }
    }

    /// Whether the body was stored. `None` until that is known.
    pub fn outcome(&self) -> Option<bool> {
        self.progress.lock().outcome()
    }

    /// Waits until storing the body has succeeded or failed. Returns `true` on success.
    pub async fn is_stored(&self) -> bool {
        loop {
            let outcome_known = self.outcome_known.notified();
            if let Some(outcome) = self.outcome() {
                return outcome;
            }
            outcome_known.await;
        }
    }

    /// Creates a reader for the bytes from offset `start` up to `end`. With `None`, it reads to the
    /// end of the body.
    pub fn reader(self: &Arc<Self>, start: u64, end: Option<u64>) -> Reader {
        let mut progress = self.progress.lock();
        let id = progress.next_reader_id;
        progress.next_reader_id += 1;
        progress.readers.insert(id, ReaderState { offset: start, ..ReaderState::default() });
        drop(progress);
        Reader {
            arrival: self.clone(),
            id,
            offset: start,
            end,
            may_use_partial_copy: false,
            pending_read: None,
        }
    }

    /// Returns the whole body if it is complete and buffered as a single chunk, so that the caller needs no [`Reader`].
    #[doc(hidden)]
    pub fn complete_body(&self) -> Option<Bytes> {
        let progress = self.progress.lock();
        let is_single_chunk =
            progress.end == Some(BodyEnd::Complete) && progress.recent_chunks.len() == 1;
        progress.piece_at(0).filter(|_| is_single_chunk)
    }

    /// Returns a guard that keeps the buffered bytes and all future bytes in memory, for a reader that is created later. The caller must
    /// limit the body's length, because this buffer is unbounded.
    #[doc(hidden)]
    pub fn keep(self: &Arc<Self>) -> MemoryRetentionGuard {
        self.progress.lock().guard_count += 1;
        MemoryRetentionGuard(self.clone())
    }

    /// Passes the next bytes to the readers.
    pub(crate) fn publish(&self, chunk: Bytes) {
        let mut progress = self.progress.lock();
        let offset = progress.arrived_bytes;
        progress.arrived_bytes += chunk.len() as u64;
        progress.recent_chunks.push_back((offset, chunk));
        progress.trim();
        wake(progress);
    }

    /// Records that the body will not be stored. A reader whose next bytes are no longer in memory gets [`Next::Elsewhere`].
    pub(crate) fn give_up_storing(&self) {
        let mut progress = self.progress.lock();
        progress.has_store_failed = true;
        wake(progress);
        self.outcome_known.notify_waiters();
    }

    /// Applies backpressure to a body that is not being stored: waits until the slowest reader has caught up enough to buffer more bytes.
    /// Returns `false` if there are no readers.
    pub(crate) async fn wait_for_capacity(&self) -> bool {
        loop {
            let reader_progress = self.reader_progress.notified();
            {
                let mut progress = self.progress.lock();
                let Some(slowest_offset) = progress.slowest_offset() else { return false };
                while progress
                    .recent_chunks
                    .get(1)
                    .is_some_and(|(next_offset, _)| *next_offset <= slowest_offset)
                {
                    progress.recent_chunks.pop_front();
                }
                if !progress.must_wait_for(slowest_offset) {
                    return true;
                }
            }
            reader_progress.await;
        }
    }

    /// Marks the body as complete. First passes `last_chunk` to the readers: the final chunk, if it was withheld until the digest was
    /// verified.
    pub(crate) fn finish(&self, last_chunk: Option<Bytes>) {
        if let Some(last_chunk) = last_chunk {
            self.publish(last_chunk);
        }
        self.end(BodyEnd::Complete);
    }

    fn end(&self, end: BodyEnd) {
        let mut progress = self.progress.lock();
        progress.end.get_or_insert(end);
        wake(progress);
        self.outcome_known.notify_waiters();
    }

    /// Marks the body as stored, and wakes the readers.
    pub(crate) fn mark_stored(&self) {
        let mut progress = self.progress.lock();
        progress.is_stored = true;
        progress.trim();
        wake(progress);
        self.outcome_known.notify_waiters();
    }
}

/// A guard that keeps the bytes of a body in memory, even after the body is stored. It slows down
/// neither the upstream nor the readers.
#[derive(Debug)]
#[doc(hidden)]
pub struct MemoryRetentionGuard(Arc<Arrival>);

impl MemoryRetentionGuard {
    /// Whether the body is complete, and all of it is in memory.
    pub fn is_fully_buffered(&self) -> bool {
        let progress = self.0.progress.lock();
        progress.end == Some(BodyEnd::Complete) && progress.start() == 0
    }
}

impl Drop for MemoryRetentionGuard {
    fn drop(&mut self) {
        let mut progress = self.0.progress.lock();
        progress.guard_count -= 1;
        progress.trim();
    }
}

/// Wakes all readers after the lock is released.
fn wake(mut progress: MutexGuard<'_, Progress>) {
    let wakers = progress.take_wakers();
    drop(progress);
    wakers.into_iter().for_each(Waker::wake);
}

/// The writing side of an [`Arrival`]. If it is dropped before the body has ended, the readers get
/// [`Next::Broken`].
#[derive(Debug, Default)]
pub struct Publisher(Arc<Arrival>);

impl Publisher {
    /// The shared body, from which readers are created.
    pub fn arrival(&self) -> &Arc<Arrival> {
        &self.0
    }

    /// Sets the source from which lagging readers get bytes that are already in the store and no longer in memory.
    pub fn read_along(&self, partial_copy: Option<Arc<dyn Written>>) {
        self.0.progress.lock().partial_copy = partial_copy;
    }

    /// Ends the transfer early. Readers get [`Next::Elsewhere`], which tells them to fetch the remaining bytes from another source.
    /// `is_stored` says whether the store already has the body.
    pub fn leave(&self, is_stored: bool) {
        self.0.progress.lock().is_stored |= is_stored;
        self.0.end(BodyEnd::Abandoned);
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.0.end(BodyEnd::Failed);
    }
}

/// The result of [`Reader::poll_next`].
#[derive(Debug)]
pub enum Next {
    /// The next bytes.
    Bytes(Bytes),
    /// The remaining bytes must be read from another source. That is the store if
    /// [`Arrival::is_stored`] returns `true`.
    Elsewhere,
    /// The reader has reached the end of the body or of its requested range.
    End,
    /// The transfer failed before the body was complete.
    Broken,
}

/// Reads a range of an arriving body at its own pace.
pub struct Reader {
    arrival: Arc<Arrival>,
    id: u64,
    offset: u64,
    end: Option<u64>,
    /// Whether [`Self::stay`] has allowed this reader to go on using the store's partial copy ([`Written`]). Normally, a lagging reader
    /// must switch to another source once storing has succeeded or failed.
    may_use_partial_copy: bool,
    /// The pending read from the store. The mutex is never locked. It only makes the reader `Sync`,
    /// which some types of HTTP bodies must be.
    pending_read: Option<Mutex<Copying>>,
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader")
            .field("offset", &self.offset)
            .field("end", &self.end)
            .finish_non_exhaustive()
    }
}

impl Reader {
    /// The body that this reader reads.
    pub fn arrival(&self) -> &Arc<Arrival> {
        &self.arrival
    }

    /// The offset in the body of the next byte to read.
    pub fn at(&self) -> u64 {
        self.offset
    }

    /// Whether this reader's next bytes are no longer in memory, and it is known that the body will not be stored.
    pub fn is_too_late(&self) -> bool {
        let progress = self.arrival.progress.lock();
        self.offset < progress.start() && progress.outcome() == Some(false)
    }

    /// Lets this reader continue even though it got [`Next::Elsewhere`]. Use this if the store has rejected or lost the finished body. If
    /// the reader then needs bytes that are no longer in memory, it gets them from the store's partial copy ([`Written`]).
    ///
    /// Returns whether the reader can continue. It can if the body has arrived completely, or is still arriving but no longer being stored.
    /// The reader gets [`Next::Elsewhere`] again if it needs bytes that were never written.
    pub fn stay(&mut self) -> bool {
        let progress = self.arrival.progress.lock();
        self.may_use_partial_copy =
            progress.end.map_or(progress.has_store_failed, |end| end == BodyEnd::Complete);
        self.may_use_partial_copy
    }

    /// Whether the download is paused for a reader that is slower than this one. This happens only if the body is not being stored.
    pub fn is_held_back(&self) -> bool {
        let progress = self.arrival.progress.lock();
        progress.has_store_failed
            && progress
                .slowest_offset()
                .is_some_and(|offset| offset < self.offset && progress.must_wait_for(offset))
    }

    /// Resumes the download without waiting for the slow readers that [hold it back](Self::is_held_back). A slow reader gets
    /// [`Next::Elsewhere`] if its next bytes leave memory before it reads them.
    pub fn overtake(&self) {
        let mut progress = self.arrival.progress.lock();
        let mut readers = std::mem::take(&mut progress.readers);
        for (id, reader) in &mut readers {
            reader.is_overtaken =
                *id != self.id && (reader.is_overtaken || progress.must_wait_for(reader.offset));
        }
        progress.readers = readers;
        drop(progress);
        self.arrival.reader_progress.notify_one();
    }

    /// Polls for the next bytes of the body. The other variants of [`Next`] say why no more bytes follow.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Next> {
        if self.end == Some(self.offset) {
            return Poll::Ready(Next::End);
        }
        if let Some(pending_read) = &mut self.pending_read {
            let read_result = ready!(pending_read.get_mut().as_mut().poll(cx));
            self.pending_read = None;
            return Poll::Ready(read_result.map_or(Next::Elsewhere, |chunk| self.take(chunk)));
        }
        let arrival = self.arrival.clone();
        let mut progress = arrival.progress.lock();
        let buffer_start = progress.start();
        if self.offset < buffer_start {
            let may_copy = self.may_use_partial_copy || progress.outcome().is_none();
            let partial_copy = progress.partial_copy.clone().filter(|_| may_copy);
            drop(progress);
            let Some(partial_copy) = partial_copy else { return Poll::Ready(Next::Elsewhere) };
            // Read no further than `buffer_start`, where the in-memory bytes begin. The store may already have the last chunk, which
            // readers must not see until the digest is verified.
            let max_len =
                usize::try_from(COPY_BYTES.min(buffer_start - self.offset)).unwrap_or(usize::MAX);
            self.pending_read = Some(Mutex::new(partial_copy.copy(self.offset, max_len)));
            return self.poll_next(cx);
        }
        let has_store_failed = progress.has_store_failed;
        let chunk = progress.piece_at(self.offset);
        if let Some(reader) = progress.readers.get_mut(&self.id) {
            reader.offset = self.offset;
            reader.is_overtaken = false;
            reader.waker = chunk.is_none().then(|| cx.waker().clone());
        }
        if has_store_failed {
            arrival.reader_progress.notify_one();
        }
        match (chunk, progress.end) {
            (Some(chunk), _) => {
                drop(progress);
                Poll::Ready(self.take(chunk))
            }
            (None, Some(BodyEnd::Complete)) => Poll::Ready(Next::End),
            (None, Some(BodyEnd::Failed)) => Poll::Ready(Next::Broken),
            (None, Some(BodyEnd::Abandoned)) => Poll::Ready(Next::Elsewhere),
            (None, None) => Poll::Pending,
        }
    }

    fn take(&mut self, mut chunk: Bytes) -> Next {
        if let Some(end) = self.end {
            chunk.truncate(usize::try_from(end - self.offset).unwrap_or(usize::MAX));
        }
        self.offset += chunk.len() as u64;
        Next::Bytes(chunk)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.arrival.progress.lock().readers.remove(&self.id);
        self.arrival.reader_progress.notify_one();
    }
}
