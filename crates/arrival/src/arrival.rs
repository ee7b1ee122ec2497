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
    /// Waits until the store has written the data at offset `at`, and reads up to `max_len` bytes. Yields `None` if the write is no longer
    /// in progress, because it has completed or was abandoned.
    fn copy(&self, at: u64, max_len: usize) -> Copying;
}

/// The future of [`Written::copy`].
pub type Copying = Pin<Box<dyn Future<Output = Option<Bytes>> + Send>>;

/// A body that is being downloaded into a store. Any number of readers can stream it during the download.
#[derive(Debug, Default)]
pub struct Arrival {
    progress: Mutex<Progress>,
    /// Wakes the writer when it waits for readers. Notified when a reader is dropped, or makes progress on a body that is not being stored.
    taken: Notify,
    /// Notified once it is known whether the body was stored.
    settled: Notify,
}

#[derive(Debug, Default)]
struct Progress {
    /// The newest pieces of the body, each with its offset.
    recent: VecDeque<(u64, Bytes)>,
    arrived: u64,
    end: Option<End>,
    /// Whether the store has the body.
    stored: bool,
    /// Whether the store stopped accepting the body before all of it was written.
    unstored: bool,
    /// Read access to the part of the body that is already in the store.
    written: Option<Arc<dyn Written>>,
    readers: BTreeMap<u64, Waiting>,
    next_reader: u64,
    /// The number of live [`KeptBytes`] guards. While there are any, buffered bytes are not trimmed from memory as they reach the store.
    keepers: usize,
}

/// How the body ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Whole,
    Broken,
    /// The transfer stopped early, so readers must get the remaining bytes from another source.
    Left,
}

/// A reader's offset and waker, which the writer uses to apply backpressure and to announce new bytes.
#[derive(Debug, Default)]
struct Waiting {
    at: u64,
    waker: Option<Waker>,
    /// Whether the download no longer waits for this slow reader. Set by [`Reader::overtake`].
    is_overtaken: bool,
}

impl Progress {
    fn start(&self) -> u64 {
        self.recent.front().map_or(self.arrived, |(at, _)| *at)
    }

    /// The bytes from offset `at` to the end of the piece that contains it. `None` if that piece is
    /// not in memory.
    fn piece_at(&self, at: u64) -> Option<Bytes> {
        let next = self.recent.partition_point(|(start, _)| *start <= at);
        let (start, piece) = self.recent.get(next.checked_sub(1)?)?;
        let skipped = usize::try_from(at - start).ok()?;
        (skipped < piece.len()).then(|| piece.slice(skipped..))
    }

    /// Returns the offset of the slowest reader that the download must wait for, or `None` if there are no readers. Readers left behind by
    /// [`Reader::overtake`] count only if no others remain.
    fn slowest_offset(&self) -> Option<u64> {
        self.readers.values().map(|reader| (reader.is_overtaken, reader.at)).min().map(|(_, at)| at)
    }

    /// Whether a reader at offset `at` has at least `RECENT_BYTES` of unread bytes in memory. If the body is not being stored, the download
    /// must then pause to bound its memory.
    fn must_wait_for(&self, at: u64) -> bool {
        self.arrived.saturating_sub(at.max(self.start())) >= RECENT_BYTES
    }

    /// Drops the bytes that readers can get from the store.
    fn trim(&mut self) {
        if self.unstored || self.keepers > 0 {
            return;
        }
        if self.stored && self.arrived - self.start() > COPY_BYTES {
            // Free the buffer, because readers can now continue from the stored body.
            self.recent.clear();
        }
        while self.arrived - self.start() > RECENT_BYTES && self.recent.len() > 1 {
            self.recent.pop_front();
        }
    }

    fn take_wakers(&mut self) -> Vec<Waker> {
        self.readers.values_mut().filter_map(|reader| reader.waker.take()).collect()
    }

    /// Whether the body was stored. `None` until that is known.
    fn outcome(&self) -> Option<bool> {
        let is_over = self.unstored || matches!(self.end, Some(End::Broken | End::Left));
        (self.stored || is_over).then_some(self.stored)
    }
}

impl Arrival {
    /// Number of bytes that have been passed to the readers so far.
    pub fn arrived(&self) -> u64 {
        self.progress.lock().arrived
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
        progress.readers.values().any(|reader| reader.at < progress.start())
    }

    /// Waits until all readers are dropped. The writer calls this after the body has ended.
    pub async fn readers_gone(&self) {
        while self.has_readers() {
            self.taken.notified().await;
        }
    }

    /// Whether the body was stored. `None` until that is known.
    pub fn outcome(&self) -> Option<bool> {
        self.progress.lock().outcome()
    }

    /// Waits until storing the body has succeeded or failed. Returns `true` on success.
    pub async fn is_stored(&self) -> bool {
        loop {
            let settled = self.settled.notified();
            if let Some(outcome) = self.outcome() {
                return outcome;
            }
            settled.await;
        }
    }

    /// Creates a reader for the bytes from offset `start` up to `end`. With `None`, it reads to the
    /// end of the body.
    pub fn reader(self: &Arc<Self>, start: u64, end: Option<u64>) -> Reader {
        let mut progress = self.progress.lock();
        let id = progress.next_reader;
        progress.next_reader += 1;
        progress.readers.insert(id, Waiting { at: start, ..Waiting::default() });
        drop(progress);
        Reader { arrival: self.clone(), id, at: start, end, stays: false, copying: None }
    }

    /// Returns the whole body if it is complete and buffered as a single chunk, so that the caller needs no [`Reader`].
    #[doc(hidden)]
    pub fn whole(&self) -> Option<Bytes> {
        let progress = self.progress.lock();
        let is_whole = progress.end == Some(End::Whole) && progress.recent.len() == 1;
        progress.piece_at(0).filter(|_| is_whole)
    }

    /// Returns a guard that keeps the buffered bytes and all future bytes in memory, for a reader that is created later. The caller must
    /// limit the body's length, because this buffer is unbounded.
    #[doc(hidden)]
    pub fn keep(self: &Arc<Self>) -> KeptBytes {
        self.progress.lock().keepers += 1;
        KeptBytes(self.clone())
    }

    /// Passes the next bytes to the readers.
    pub(crate) fn publish(&self, piece: Bytes) {
        let mut progress = self.progress.lock();
        let at = progress.arrived;
        progress.arrived += piece.len() as u64;
        progress.recent.push_back((at, piece));
        progress.trim();
        wake(progress);
    }

    /// Records that the body will not be stored. A reader whose next bytes are no longer in memory gets [`Next::Elsewhere`].
    pub(crate) fn give_up_storing(&self) {
        let mut progress = self.progress.lock();
        progress.unstored = true;
        wake(progress);
        self.settled.notify_waiters();
    }

    /// Applies backpressure to a body that is not being stored: waits until the slowest reader has caught up enough to buffer more bytes.
    /// Returns `false` if there are no readers.
    pub(crate) async fn wait_for_capacity(&self) -> bool {
        loop {
            let taken = self.taken.notified();
            {
                let mut progress = self.progress.lock();
                let Some(slowest) = progress.slowest_offset() else { return false };
                while progress.recent.get(1).is_some_and(|(next, _)| *next <= slowest) {
                    progress.recent.pop_front();
                }
                if !progress.must_wait_for(slowest) {
                    return true;
                }
            }
            taken.await;
        }
    }

    /// Marks the body as complete. First passes `last` to the readers: the final chunk, if it was withheld until the digest was verified.
    pub(crate) fn finish(&self, last: Option<Bytes>) {
        if let Some(last) = last {
            self.publish(last);
        }
        self.end(End::Whole);
    }

    fn end(&self, end: End) {
        let mut progress = self.progress.lock();
        progress.end.get_or_insert(end);
        wake(progress);
        self.settled.notify_waiters();
    }

    /// Marks the body as stored, and wakes the readers.
    pub(crate) fn mark_stored(&self) {
        let mut progress = self.progress.lock();
        progress.stored = true;
        progress.trim();
        wake(progress);
        self.settled.notify_waiters();
    }
}

/// A guard that keeps the bytes of a body in memory, even after the body is stored. It slows down
/// neither the upstream nor the readers.
#[derive(Debug)]
#[doc(hidden)]
pub struct KeptBytes(Arc<Arrival>);

impl KeptBytes {
    /// Whether the body is complete, and all of it is in memory.
    pub fn is_whole(&self) -> bool {
        let progress = self.0.progress.lock();
        progress.end == Some(End::Whole) && progress.start() == 0
    }
}

impl Drop for KeptBytes {
    fn drop(&mut self) {
        let mut progress = self.0.progress.lock();
        progress.keepers -= 1;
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
    pub fn read_along(&self, written: Option<Arc<dyn Written>>) {
        self.0.progress.lock().written = written;
    }

    /// Ends the transfer early. Readers get [`Next::Elsewhere`], which tells them to fetch the remaining bytes from another source.
    /// `stored` says whether the store already has the body.
    pub fn leave(&self, stored: bool) {
        self.0.progress.lock().stored |= stored;
        self.0.end(End::Left);
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.0.end(End::Broken);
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
    at: u64,
    end: Option<u64>,
    /// Whether [`Self::stay`] has allowed this reader to go on using the store's partial copy ([`Written`]). Normally, a lagging reader
    /// must switch to another source once storing has succeeded or failed.
    stays: bool,
    /// The pending read from the store. The mutex is never locked. It only makes the reader `Sync`,
    /// which some types of HTTP bodies must be.
    copying: Option<Mutex<Copying>>,
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader")
            .field("at", &self.at)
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
        self.at
    }

    /// Whether this reader's next bytes are no longer in memory, and it is known that the body will not be stored.
    pub fn is_too_late(&self) -> bool {
        let progress = self.arrival.progress.lock();
        self.at < progress.start() && progress.outcome() == Some(false)
    }

    /// Lets this reader continue even though it got [`Next::Elsewhere`]. Use this if the store has rejected or lost the finished body. If
    /// the reader then needs bytes that are no longer in memory, it gets them from the store's partial copy ([`Written`]).
    ///
    /// Returns whether the reader can continue. It can if the body has arrived completely, or is still arriving but no longer being stored.
    /// The reader gets [`Next::Elsewhere`] again if it needs bytes that were never written.
    pub fn stay(&mut self) -> bool {
        let progress = self.arrival.progress.lock();
        self.stays = progress.end.map_or(progress.unstored, |end| end == End::Whole);
        self.stays
    }

    /// Whether the download is paused for a reader that is slower than this one. This happens only if the body is not being stored.
    pub fn is_held_back(&self) -> bool {
        let progress = self.arrival.progress.lock();
        progress.unstored
            && progress
                .slowest_offset()
                .is_some_and(|at| at < self.at && progress.must_wait_for(at))
    }

    /// Resumes the download without waiting for the slow readers that [hold it back](Self::is_held_back). A slow reader gets
    /// [`Next::Elsewhere`] if its next bytes leave memory before it reads them.
    pub fn overtake(&self) {
        let mut progress = self.arrival.progress.lock();
        let mut readers = std::mem::take(&mut progress.readers);
        for (id, reader) in &mut readers {
            reader.is_overtaken =
                *id != self.id && (reader.is_overtaken || progress.must_wait_for(reader.at));
        }
        progress.readers = readers;
        drop(progress);
        self.arrival.taken.notify_one();
    }

    /// Polls for the next bytes of the body. The other variants of [`Next`] say why no more bytes follow.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Next> {
        if self.end == Some(self.at) {
            return Poll::Ready(Next::End);
        }
        if let Some(copying) = &mut self.copying {
            let copied = ready!(copying.get_mut().as_mut().poll(cx));
            self.copying = None;
            return Poll::Ready(copied.map_or(Next::Elsewhere, |piece| self.take(piece)));
        }
        let arrival = self.arrival.clone();
        let mut progress = arrival.progress.lock();
        let start = progress.start();
        if self.at < start {
            let may_copy = self.stays || progress.outcome().is_none();
            let written = progress.written.clone().filter(|_| may_copy);
            drop(progress);
            let Some(written) = written else { return Poll::Ready(Next::Elsewhere) };
            // Read no further than `start`, where the in-memory bytes begin. The store may already have the last chunk, which readers must
            // not see until the digest is verified.
            let max_len = usize::try_from(COPY_BYTES.min(start - self.at)).unwrap_or(usize::MAX);
            self.copying = Some(Mutex::new(written.copy(self.at, max_len)));
            return self.poll_next(cx);
        }
        let unstored = progress.unstored;
        let piece = progress.piece_at(self.at);
        if let Some(reader) = progress.readers.get_mut(&self.id) {
            reader.at = self.at;
            reader.is_overtaken = false;
            reader.waker = piece.is_none().then(|| cx.waker().clone());
        }
        if unstored {
            arrival.taken.notify_one();
        }
        match (piece, progress.end) {
            (Some(piece), _) => {
                drop(progress);
                Poll::Ready(self.take(piece))
            }
            (None, Some(End::Whole)) => Poll::Ready(Next::End),
            (None, Some(End::Broken)) => Poll::Ready(Next::Broken),
            (None, Some(End::Left)) => Poll::Ready(Next::Elsewhere),
            (None, None) => Poll::Pending,
        }
    }

    fn take(&mut self, mut piece: Bytes) -> Next {
        if let Some(end) = self.end {
            piece.truncate(usize::try_from(end - self.at).unwrap_or(usize::MAX));
        }
        self.at += piece.len() as u64;
        Next::Bytes(piece)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.arrival.progress.lock().readers.remove(&self.id);
        self.arrival.taken.notify_one();
    }
}
