//! Fetches objects from other members and serves them while they arrive. Concurrent readers share one transfer.
//!
//! All readers of an object share one transfer ([`fill`]) and read at their own pace. No reader can delay or cancel that transfer. A reader
//! gets a separate pass-through transfer (`passage.rs`) if it wants a range, if the local store has no room, or if the disk or the sending
//! member stalls.
mod ended;
mod holders;
mod passage;

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use straightway_arrival::{Arrival, Next, Publisher, Reader, Sink, Unfilled, fill};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Sleep, sleep};

use self::ended::FetchOutcome;
use self::holders::HolderReader;
use self::passage::{PassThroughChunks, spawn_pass_through};
use crate::catalogue::ObjectEntry;
use crate::error::ClusterError;
use crate::ids::ObjectId;
use crate::node::objects::attributes::AttributeExchange;
use crate::node::objects::replicas::Replicas;
use crate::store::{ObjectInfo, ObjectSink, StoreError};

/// Maximum number of objects fetched at a time.
const MAX_FETCHES: usize = 256;
/// Maximum number of pass-through transfers, each of which streams to one reader without storing the bytes locally.
const MAX_PASS_THROUGHS: usize = 256;
/// Maximum number of concurrent hedged transfers. A reader starts such a transfer for itself when the fetch that it shares with other
/// readers stalls.
const MAX_HEDGED_TRANSFERS: usize = 64;
/// How long a reader waits on a stalled shared fetch before it starts a separate transfer.
const HEDGE_DELAY: Duration = Duration::from_secs(2);

/// The result of asking for an object that another member holds.
#[derive(Debug)]
pub enum Fetched {
    /// The object is being transferred from another member, and its bytes can be read from this stream.
    Arriving(Arriving),
    /// The object was fetched for another reader, and is stored here by now.
    Here,
}

/// The bytes of an object that is being fetched, in order.
#[derive(Debug)]
pub struct Arriving {
    source: ReadMode,
    /// Receives the outcome of the fetch. `None` if this reader streams the bytes without storing them locally.
    outcome_rx: Option<watch::Receiver<Option<FetchOutcome>>>,
}

#[derive(Debug)]
enum ReadMode {
    /// Reads from the transfer that all readers of the object share.
    Shared(Box<SharedFetchReader>),
    /// Reads from a separate transfer whose bytes are not stored locally.
    PassThrough(PassThroughChunks),
    /// The stream has ended with an error.
    Failed,
}

/// One reader of an object transfer that is shared among all concurrent readers.
struct SharedFetchReader {
    fetcher: Arc<ObjectFetcher>,
    entry: Arc<ObjectEntry>,
    reader: Reader,
    /// Detects a stalled transfer while this reader waits: `(bytes received when the timer started, timer)`.
    stall_timer: Option<(u64, Pin<Box<Sleep>>)>,
}

impl fmt::Debug for SharedFetchReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedFetchReader").field("reader", &self.reader).finish_non_exhaustive()
    }
}

/// Asserts at compile time that `Arriving` is `Send` and `Sync`, as some of the HTTP bodies that contain it require.
const _: fn() = || {
    fn check<T: Send + Sync>() {}
    check::<Arriving>();
};

impl Arriving {
    /// Returns the next chunk, or `None` when the stream ends. The stream may end before the object does. The caller must then await
    /// [`Arriving::stored`] and read the rest from the local store.
    pub async fn next(&mut self) -> Option<Result<Bytes, ClusterError>> {
        std::future::poll_fn(|cx| self.poll_next(cx)).await
    }

    /// Polls for the next chunk, or `None` when the stream ends. This is the poll form of [`Arriving::next`].
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, ClusterError>>> {
        loop {
            let shared_reader = match &mut self.source {
                ReadMode::Shared(shared_reader) => shared_reader,
                ReadMode::PassThrough(chunks) => return chunks.poll_recv(cx),
                ReadMode::Failed => return Poll::Ready(None),
            };
            let next = match shared_reader.reader.poll_next(cx) {
                Poll::Ready(next) => next,
                Poll::Pending => {
                    ready!(shared_reader.poll_hedge_delay(cx));
                    if let Some(chunks) =
                        shared_reader.start_hedged_transfer(self.outcome_rx.as_ref())
                    {
                        self.source = ReadMode::PassThrough(chunks);
                    }
                    continue;
                }
            };
            shared_reader.stall_timer = None;
            let error = match next {
                Next::Bytes(bytes) => return Poll::Ready(Some(Ok(bytes))),
                Next::Elsewhere if shared_reader.reader.arrival().outcome() == Some(false) => {
                    match shared_reader.start_pass_through() {
                        Ok(pass_through) => {
                            *self = pass_through;
                            continue;
                        }
                        Err(error) => error,
                    }
                }
                Next::End | Next::Elsewhere => return Poll::Ready(None),
                Next::Broken => shared_reader.failure(self.outcome_rx.as_ref()),
            };
            self.source = ReadMode::Failed;
            return Poll::Ready(Some(Err(error)));
        }
    }

    /// Waits until the object is stored locally. Returns `false` if it will not be stored. In that case, read the rest with
    /// [`crate::Cluster::fetch_range`].
    pub async fn stored(&mut self) -> bool {
        match &mut self.outcome_rx {
            Some(outcome_rx) => FetchOutcome::wait_for(outcome_rx).await == FetchOutcome::Stored,
            None => false,
        }
    }
}

impl SharedFetchReader {
    fn remaining_range(&self) -> Range<u64> {
        self.reader.at()..self.entry.len
    }

    fn poll_hedge_delay(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let start_timer = || (self.reader.arrival().arrived(), Box::pin(sleep(HEDGE_DELAY)));
        self.stall_timer.get_or_insert_with(start_timer).1.as_mut().poll(cx)
    }

    /// Starts a separate transfer for this reader after the shared fetch has timed out. Returns `None` if bytes have arrived meanwhile or
    /// the concurrency limit is reached.
    fn start_hedged_transfer(
        &mut self,
        outcome_rx: Option<&watch::Receiver<Option<FetchOutcome>>>,
    ) -> Option<PassThroughChunks> {
        let (bytes_at_start, _) = self.stall_timer.take()?;
        if self.reader.arrival().arrived() > bytes_at_start {
            return None;
        }
        let permit = self.fetcher.hedge_permits.clone().try_acquire_owned().ok()?;
        Some(spawn_pass_through(
            &self.fetcher.replicas,
            &self.entry,
            self.remaining_range(),
            permit,
            outcome_rx.cloned(),
        ))
    }

    /// Switches this reader to a separate pass-through transfer, because the object will not be stored locally.
    fn start_pass_through(&self) -> Result<Arriving, ClusterError> {
        self.fetcher.fetch_range(&self.entry, self.remaining_range())
    }

    fn failure(&self, outcome_rx: Option<&watch::Receiver<Option<FetchOutcome>>>) -> ClusterError {
        if outcome_rx.is_some_and(|outcome_rx| *outcome_rx.borrow() == Some(FetchOutcome::Failed)) {
            return unavailable_error(&self.entry);
        }
        // The stream broke, but the fetch has not failed. That means that the digest was wrong and the object is being fetched again.
        StoreError::Digest.into()
    }
}

/// Fetches objects from other members. Tracks the fetches in progress, so that concurrent readers share one transfer.
pub(crate) struct ObjectFetcher {
    replicas: Arc<Replicas>,
    attributes: Arc<AttributeExchange>,
    running_fetches: Mutex<HashMap<ObjectId, RunningFetch>>,
    pass_through_permits: Arc<Semaphore>,
    hedge_permits: Arc<Semaphore>,
}

/// A fetch in progress.
#[derive(Debug, Clone)]
struct RunningFetch {
    arrival: Arc<Arrival>,
    outcome_rx: watch::Receiver<Option<FetchOutcome>>,
}

impl ObjectFetcher {
    pub(crate) fn new(replicas: Arc<Replicas>, attributes: Arc<AttributeExchange>) -> Self {
        Self {
            replicas,
            attributes,
            running_fetches: Mutex::default(),
            pass_through_permits: Arc::new(Semaphore::new(MAX_PASS_THROUGHS)),
            hedge_permits: Arc::new(Semaphore::new(MAX_HEDGED_TRANSFERS)),
        }
    }

    /// Starts or joins a fetch of the object, and returns a stream of the arriving bytes. Returns `Fetched::Here` if the fetch has already
    /// stored the object.
    pub(crate) fn fetch(
        self: &Arc<Self>,
        entry: &Arc<ObjectEntry>,
    ) -> Result<Fetched, ClusterError> {
        let RunningFetch { arrival, outcome_rx } = self.begin_fetch(entry)?;
        if *outcome_rx.borrow() == Some(FetchOutcome::Stored) {
            return Ok(Fetched::Here);
        }
        let fetcher = self.clone();
        let entry = entry.clone();
        let reader = arrival.reader(0, None);
        let source = ReadMode::Shared(Box::new(SharedFetchReader {
            fetcher,
            entry,
            reader,
            stall_timer: None,
        }));
        Ok(Fetched::Arriving(Arriving { source, outcome_rx: Some(outcome_rx) }))
    }

    /// Fetches an object into the local store, and waits until the fetch ends. Returns `false` if the object cannot be stored locally.
    pub(crate) async fn prefetch(
        self: &Arc<Self>,
        entry: &Arc<ObjectEntry>,
    ) -> Result<bool, ClusterError> {
        let RunningFetch { mut outcome_rx, .. } = self.begin_fetch(entry)?;
        match FetchOutcome::wait_for(&mut outcome_rx).await {
            FetchOutcome::Stored => Ok(true),
            FetchOutcome::NoSpace => Ok(false),
            FetchOutcome::Failed => Err(unavailable_error(entry)),
        }
    }

    /// Returns the running fetch of the object, or starts a new fetch. Fails if too many fetches are running.
    fn begin_fetch(
        self: &Arc<Self>,
        entry: &Arc<ObjectEntry>,
    ) -> Result<RunningFetch, ClusterError> {
        let mut running_fetches = self.running_fetches.lock();
        if let Some(running_fetch) = running_fetches.get(&entry.object) {
            return Ok(running_fetch.clone());
        }
        if running_fetches.len() >= MAX_FETCHES {
            return Err(ClusterError::Busy { what: "the queue of objects being fetched" });
        }
        let publisher = Publisher::default();
        let (outcome_tx, outcome_rx) = watch::channel(None);
        let running_fetch = RunningFetch { arrival: publisher.arrival().clone(), outcome_rx };
        running_fetches.insert(entry.object, running_fetch.clone());
        drop(running_fetches);
        let fetcher = self.clone();
        let entry = entry.clone();
        let fetch = Fetch { fetcher, entry, outcome_tx, outcome: FetchOutcome::Failed, publisher };
        self.replicas.runtime.spawn(fetch.run());
        Ok(running_fetch)
    }

    /// Fetches a part of an object for a client, without storing it here.
    pub(crate) fn fetch_range(
        &self,
        entry: &Arc<ObjectEntry>,
        range: Range<u64>,
    ) -> Result<Arriving, ClusterError> {
        let permit = self.pass_through_permits.clone().try_acquire_owned();
        let permit = permit.map_err(|_| ClusterError::Busy { what: "the queue of readers" })?;
        Ok(Arriving {
            source: ReadMode::PassThrough(spawn_pass_through(
                &self.replicas,
                entry,
                range,
                permit,
                None,
            )),
            outcome_rx: None,
        })
    }

    /// Whether the local store has the object with the expected digest. Another fetch may have stored it since the reader's lookup.
    async fn has_local_copy(&self, entry: &ObjectEntry) -> bool {
        let description = self.replicas.store.describe(entry.object).await;
        description.is_ok_and(|description| {
            description.is_some_and(|(info, _)| info.digest == Some(entry.digest))
        })
    }
}

/// The task that downloads one object. On drop, it unregisters from the `ObjectFetcher` and sends the `outcome` to the readers.
struct Fetch {
    fetcher: Arc<ObjectFetcher>,
    entry: Arc<ObjectEntry>,
    outcome_tx: watch::Sender<Option<FetchOutcome>>,
    outcome: FetchOutcome,
    /// Passes the arriving bytes to readers. Dropping the publisher before the body ends breaks their streams. When the fetch ends, it
    /// sends its outcome first and drops the publisher second. So if a reader's stream breaks and there is no outcome yet, the fetch is
    /// being retried.
    publisher: Publisher,
}

impl Drop for Fetch {
    fn drop(&mut self) {
        self.fetcher.running_fetches.lock().remove(&self.entry.object);
        self.outcome_tx.send_replace(Some(self.outcome));
    }
}

impl Fetch {
    async fn run(mut self) {
        let replicas = self.fetcher.replicas.clone();
        let entry = self.entry.clone();
        match self.download().await {
            Ok(()) => {
                self.outcome = FetchOutcome::Stored;
                replicas.copy_reporter.report_gained(replicas.peers.id, entry.object);
                // Delete the new copy if the object was removed from the catalogue during the download.
                replicas.delete_unreferenced(vec![entry.object]).await;
            }
            Err(DownloadError::NoSpace) => {
                self.outcome = FetchOutcome::NoSpace;
                self.publisher.leave(false);
            }
            Err(DownloadError::Failed(error)) => {
                tracing::debug!(key = %entry.key, %error, "an object could not be fetched");
            }
        }
    }

    async fn download(&mut self) -> Result<(), DownloadError> {
        let fetcher = self.fetcher.clone();
        let entry = self.entry.clone();
        if fetcher.has_local_copy(&entry).await {
            self.publisher.leave(true);
            return Ok(());
        }
        let info = ObjectInfo::from(&*entry);
        let mut holders = HolderReader::new(&fetcher.replicas, &entry);
        loop {
            let sink = fetcher.replicas.store.create(entry.object, &info).await;
            let mut sink = sink.map_err(DownloadError::from)?;
            self.publisher.read_along(sink.follow());
            let copy = LocalCopyWriter { attributes: &fetcher.attributes, entry: &entry, sink };
            let error = match fill(&self.publisher, &mut holders, copy).await {
                Ok(()) => return Ok(()),
                Err(Unfilled::Upstream(error)) => DownloadError::Failed(error),
                Err(Unfilled::Store(error)) => DownloadError::from(error),
            };
            let has_wrong_digest =
                matches!(error, DownloadError::Failed(ClusterError::Store(StoreError::Digest)));
            if !has_wrong_digest || !holders.has_more() {
                return Err(error);
            }
            // The bytes had the wrong digest. Retry with a new stream, because readers that have received some of those bytes cannot
            // continue.
            if self.publisher.arrival().arrived() > 0 {
                self.reset_publisher();
            }
        }
    }

    fn reset_publisher(&mut self) {
        let publisher = Publisher::default();
        if let Some(running_fetch) = self.fetcher.running_fetches.lock().get_mut(&self.entry.object)
        {
            running_fetch.arrival = publisher.arrival().clone();
        }
        self.publisher = publisher;
    }
}

/// Writes a fetched object and its attributes to the local store.
struct LocalCopyWriter<'a> {
    attributes: &'a AttributeExchange,
    entry: &'a ObjectEntry,
    sink: Box<dyn ObjectSink>,
}

impl Sink for LocalCopyWriter<'_> {
    type Error = StoreError;

    async fn write(&mut self, chunk: &Bytes) -> Result<(), StoreError> {
        self.sink.write(chunk.clone()).await
    }

    async fn finish(self) -> Result<(), StoreError> {
        self.attributes.finish_copy(self.entry, self.sink).await
    }
}

/// Why an object could not be fetched into the local store.
enum DownloadError {
    /// This node's store refused the object.
    NoSpace,
    Failed(ClusterError),
}

impl From<StoreError> for DownloadError {
    fn from(error: StoreError) -> Self {
        if matches!(error, StoreError::Digest) {
            return Self::Failed(error.into());
        }
        tracing::debug!(%error, "a fetched object could not be stored here");
        Self::NoSpace
    }
}

fn unavailable_error(entry: &ObjectEntry) -> ClusterError {
    let reason = format!("no member could send the bytes of {:?}", entry.key);
    ClusterError::Refused { reason }
}
