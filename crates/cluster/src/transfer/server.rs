//! Transfers that peers begin.
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use iroh::endpoint::{RecvStream, SendStream};
use straightway_buffer::LargeBufferPool;

use super::parts::{TransferFrame, chunk_pool};
use super::sources::ReaderSource;
use super::stream::{BodyPiece, BodyReader, PROGRESS_TIMEOUT, TransferReceiver, TransferSender};
use super::talk::{
    TransferAnswer, TransferRequest, decode_object_id, decode_opening, encode_answer, invalid,
};
use super::{ChunkSource, SnapshotMark};
use crate::error::ClusterError;
use crate::ids::{ObjectId, RaftId};
use crate::net::BulkHandler;
use crate::store::{BoxFuture, ObjectInfo, ObjectReader, ObjectSink, ObjectStore, StoreError};

/// A snapshot that is open for reading.
pub type OpenSnapshot = (SnapshotMark, Box<dyn ChunkSource>);

/// Provides snapshots of the state machine.
pub trait SnapshotStore: fmt::Debug + Send + Sync + 'static {
    /// Opens the snapshot at the log index `index`, or the newest snapshot if `index` is 0. Returns `None` if there is no such snapshot.
    fn open(&self, index: u64) -> BoxFuture<'_, Result<Option<OpenSnapshot>, StoreError>>;
}

/// Fetches the attributes (opaque metadata stored with the body) of objects that other members send to this node.
pub trait AttributeSource: fmt::Debug + Send + Sync + 'static {
    /// Fetches the attributes of an object that `peer` is sending. The result is empty if the peer has no attributes for the object.
    fn of(&self, peer: RaftId, object: ObjectId) -> BoxFuture<'_, Result<Bytes, ClusterError>>;
}

/// Provides application data that is stored outside the Raft log, for transfer to other members.
pub(crate) trait UnloggedSource: fmt::Debug + Send + Sync + 'static {
    fn open(&self, request: Vec<u8>) -> BoxFuture<'_, Option<Box<dyn ChunkSource>>>;
}

/// Counters of the transfers that other members began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TransferStats {
    /// Objects that were stored.
    pub stored: u64,
    /// Objects that were sent completely, or from an offset to their end.
    pub sent: u64,
    /// Number of byte ranges of objects that were sent. Also counts transfers of application data stored outside the Raft log.
    pub parts: u64,
    /// Snapshots that were sent.
    pub snapshots: u64,
    /// Bytes that were received.
    pub bytes_in: u64,
    /// Bytes that were sent.
    pub bytes_out: u64,
    /// Transfers that failed.
    pub failed: u64,
}

#[derive(Debug, Default)]
struct Counters {
    objects_stored: AtomicU64,
    objects_sent: AtomicU64,
    ranges_sent: AtomicU64,
    snapshots_sent: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    failed: AtomicU64,
}

/// Handles other members' requests to store an object on this node, or to fetch an object or snapshot from it.
#[derive(Debug)]
pub struct TransferServer {
    store: Arc<dyn ObjectStore>,
    snapshots: Arc<dyn SnapshotStore>,
    /// Provides the attributes of received objects. If `None`, objects are stored without attributes.
    attributes: Option<Arc<dyn AttributeSource>>,
    pub(crate) unlogged: Option<Box<dyn UnloggedSource>>,
    pool: LargeBufferPool,
    counters: Counters,
}

impl TransferServer {
    /// Creates a server that transfers the objects in `store` and the snapshots from `snapshots`.
    pub fn new(store: Arc<dyn ObjectStore>, snapshots: Arc<dyn SnapshotStore>) -> Self {
        let pool = chunk_pool();
        Self {
            store,
            snapshots,
            attributes: None,
            unlogged: None,
            pool,
            counters: Counters::default(),
        }
    }

    /// Makes the server fetch each received object's attributes (opaque metadata) from `source`, and store them with the body.
    #[must_use]
    pub fn with_attributes(self, source: Arc<dyn AttributeSource>) -> Self {
        Self { attributes: Some(source), ..self }
    }

    /// Counters of the transfers that other members began.
    pub fn stats(&self) -> TransferStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let Counters {
            objects_stored,
            objects_sent,
            ranges_sent,
            snapshots_sent,
            bytes_in,
            bytes_out,
            failed,
        } = &self.counters;
        TransferStats {
            stored: read(objects_stored),
            sent: read(objects_sent),
            parts: read(ranges_sent),
            snapshots: read(snapshots_sent),
            bytes_in: read(bytes_in),
            bytes_out: read(bytes_out),
            failed: read(failed),
        }
    }

    async fn transfer(
        &self,
        peer: RaftId,
        mut sender: TransferSender,
        mut receiver: TransferReceiver,
    ) -> Result<(), ClusterError> {
        let TransferFrame::Request(request_bytes) = receiver.next(PROGRESS_TIMEOUT).await? else {
            return Err(invalid(&"it does not begin with a request"));
        };
        match decode_opening(&request_bytes)? {
            TransferRequest::Push { id, info } => {
                let outcome = self
                    .receive_object(peer, decode_object_id(id), info, BodyReader::new(receiver))
                    .await;
                let outcome = outcome.map(|digest| TransferAnswer::Stored { digest });
                self.send_outcome(&mut sender, outcome, &self.counters.objects_stored).await
            }
            TransferRequest::Pull { id, offset, len } => {
                let reader: Arc<dyn ObjectReader> =
                    match self.store.open(decode_object_id(id)).await {
                        Ok(Some(reader)) => reader.into(),
                        Ok(None) => {
                            return send_answer(&mut sender, &TransferAnswer::Missing).await;
                        }
                        Err(error) => return send_answer(&mut sender, &error.into()).await,
                    };
                let response = TransferAnswer::Found { info: reader.info().clone() };
                let counter = if len.is_some() {
                    &self.counters.ranges_sent
                } else {
                    &self.counters.objects_sent
                };
                let mut source = ReaderSource::part(reader, offset, len);
                self.send_with_body(&mut sender, &response, &mut source, counter).await
            }
            TransferRequest::PullUnlogged { question: request } => {
                let open_source = async { self.unlogged.as_ref()?.open(request).await };
                let Some(mut source) = open_source.await else {
                    return send_answer(&mut sender, &TransferAnswer::Missing).await;
                };
                let response = TransferAnswer::Found { info: ObjectInfo::default() };
                self.send_with_body(
                    &mut sender,
                    &response,
                    &mut *source,
                    &self.counters.ranges_sent,
                )
                .await
            }
            TransferRequest::PullSnapshot { index } => {
                let (mark, mut source) = match self.snapshots.open(index).await {
                    Ok(Some(snapshot)) => snapshot,
                    Ok(None) => return send_answer(&mut sender, &TransferAnswer::Missing).await,
                    Err(error) => return send_answer(&mut sender, &error.into()).await,
                };
                let response = TransferAnswer::FoundSnapshot { mark };
                self.send_with_body(
                    &mut sender,
                    &response,
                    &mut *source,
                    &self.counters.snapshots_sent,
                )
                .await
            }
        }
    }

    /// Sends `response`, followed by the body from `source`. Increments `counter` on success.
    async fn send_with_body(
        &self,
        sender: &mut TransferSender,
        response: &TransferAnswer,
        source: &mut dyn ChunkSource,
        counter: &AtomicU64,
    ) -> Result<(), ClusterError> {
        encode_answer(&mut sender.out, response)?;
        sender.flush().await?;
        let trailer = sender.send_body(source).await?;
        sender.finish();
        self.counters.bytes_out.fetch_add(trailer.len, Ordering::Relaxed);
        counter.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    async fn receive_object(
        &self,
        peer: RaftId,
        id: ObjectId,
        info: ObjectInfo,
        body: BodyReader,
    ) -> Result<[u8; 32], ClusterError> {
        let mut sink = self.store.create(id, &info).await?;
        let body_future = self.receive_body(&info, body, &mut *sink);
        let (digest, attributes) = tokio::try_join!(body_future, self.attributes_of(peer, id))?;
        if !attributes.is_empty() {
            sink.set_attributes(attributes)?;
        }
        Ok(sink.finish(digest).await?)
    }

    /// Writes a received body to `sink`. Returns the digest that the sender declared, if any, without verifying it.
    async fn receive_body(
        &self,
        info: &ObjectInfo,
        mut body: BodyReader,
        sink: &mut dyn ObjectSink,
    ) -> Result<Option<[u8; 32]>, ClusterError> {
        loop {
            match body.next().await? {
                BodyPiece::Chunk(chunk) => {
                    self.counters.bytes_in.fetch_add(chunk.len() as u64, Ordering::Relaxed);
                    if info.len.is_some_and(|len| body.len() > len) {
                        return Err(StoreError::Digest.into());
                    }
                    sink.write(chunk).await?;
                }
                BodyPiece::End(trailer) => {
                    if info.len.is_some_and(|len| body.len() != len) {
                        return Err(StoreError::Digest.into());
                    }
                    return Ok(trailer.digest.or(info.digest));
                }
            }
        }
    }

    async fn attributes_of(&self, peer: RaftId, id: ObjectId) -> Result<Bytes, ClusterError> {
        match &self.attributes {
            Some(source) if id.has_attributes() => source.of(peer, id).await,
            _ => Ok(Bytes::new()),
        }
    }

    /// Tells the peer whether its object was stored. Increments `counter` on success.
    async fn send_outcome(
        &self,
        sender: &mut TransferSender,
        outcome: Result<TransferAnswer, ClusterError>,
        counter: &AtomicU64,
    ) -> Result<(), ClusterError> {
        match outcome {
            Ok(response) => {
                counter.fetch_add(1, Ordering::Relaxed);
                send_answer(sender, &response).await
            }
            Err(ClusterError::Store(error)) => {
                self.counters.failed.fetch_add(1, Ordering::Relaxed);
                send_answer(sender, &error.into()).await
            }
            Err(error) => {
                // The peer may have gone, so a failure to answer is ignored.
                let _ = send_answer(sender, &TransferAnswer::failed(&error)).await;
                Err(error)
            }
        }
    }
}

async fn send_answer(
    sender: &mut TransferSender,
    response: &TransferAnswer,
) -> Result<(), ClusterError> {
    encode_answer(&mut sender.out, response)?;
    sender.flush().await?;
    sender.finish();
    Ok(())
}

impl BulkHandler for TransferServer {
    fn serve(&self, peer: RaftId, send: SendStream, receive: RecvStream) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let receiver = TransferReceiver::new(receive, self.pool.clone());
            if let Err(error) = self.transfer(peer, TransferSender::new(send), receiver).await {
                self.counters.failed.fetch_add(1, Ordering::Relaxed);
                tracing::info!(peer, %error, "a transfer failed");
            }
        })
    }
}
