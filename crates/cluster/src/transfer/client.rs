//! Transfers that this node begins.
use std::fmt;

use bytes::Bytes;
use ring::digest::Context;
use straightway_arrival::BackgroundHasher;
use straightway_buffer::LargeBufferPool;
use tokio::sync::OwnedSemaphorePermit;

use super::parts::{TransferFrame, chunk_pool};
use super::stream::{
    BodyPiece, BodyReader, PROGRESS_TIMEOUT, TransferReceiver, TransferSender, hash_error,
    new_hasher,
};
use super::talk::{
    Trailer, TransferAnswer, TransferRequest, decode_answer, encode_opening, invalid,
};
use super::{ChunkSource, SnapshotMark};
use crate::error::ClusterError;
use crate::ids::{ObjectId, RaftId};
use crate::net::{Network, TransferSort};
use crate::sha256;
use crate::store::{ObjectInfo, StoreError};

/// Sends objects to other members and fetches objects from them. Transfers wait if they exceed the concurrency limit per member and kind
/// ([`crate::net::NetLimits::transfers`]). Dropping a future or a [`Pull`] cancels the transfer.
#[derive(Debug, Clone)]
pub struct Transfers {
    network: Network,
    pool: LargeBufferPool,
}

/// Both halves of a transfer's QUIC stream, and its concurrency permit.
struct TransferStream {
    sender: TransferSender,
    receiver: TransferReceiver,
    permit: OwnedSemaphorePermit,
}

impl Transfers {
    /// Creates a client for transfers over this network.
    pub fn new(network: Network) -> Self {
        Self { network, pool: chunk_pool() }
    }

    /// Sends an object and returns its digest once the peer has stored it. `info` may lack length and digest.
    ///
    /// # Errors
    /// [`ClusterError::Store`] with [`StoreError::Full`] when the peer has no room, [`ClusterError::Refused`],
    /// [`ClusterError::Unreachable`], [`ClusterError::Timeout`].
    pub async fn push(
        &self,
        peer: RaftId,
        id: ObjectId,
        info: &ObjectInfo,
        source: &mut dyn ChunkSource,
    ) -> Result<[u8; 32], ClusterError> {
        let request = TransferRequest::Push { id: id.to_bytes(), info: info.clone() };
        let (trailer, digest) = self.send(peer, request, source).await?;
        if trailer.digest.is_some_and(|sent_digest| sent_digest != digest) {
            return Err(StoreError::Digest.into());
        }
        Ok(digest)
    }

    /// Fetches up to `len` bytes of an object from `peer`, starting at `offset`. Each `kind` of transfer has its own concurrency limit.
    ///
    /// # Errors
    /// [`ClusterError::Refused`] when the peer has not got it, [`ClusterError::Unreachable`], [`ClusterError::Timeout`].
    pub async fn pull(
        &self,
        peer: RaftId,
        id: ObjectId,
        (offset, len): (u64, Option<u64>),
        kind: TransferSort,
    ) -> Result<Pull<ObjectInfo>, ClusterError> {
        let request = TransferRequest::Pull { id: id.to_bytes(), offset, len };
        match self.fetch(peer, &request, kind).await? {
            (TransferAnswer::Found { info }, body, permit) => {
                let remaining = info.len.map(|whole| whole.saturating_sub(offset));
                let whole = offset == 0 && len.is_none();
                let expected = ExpectedBody {
                    len: remaining.map(|remaining| len.map_or(remaining, |len| len.min(remaining))),
                    digest: info.digest.filter(|_| whole),
                };
                Ok(Pull::new(peer, info, expected, whole, body, permit))
            }
            (other, ..) => Err(other.into_error()),
        }
    }

    /// Sends an application request to another member and streams the response, which may have any length.
    /// [`crate::Observer::open_unlogged`] handles the request on that member.
    pub(crate) async fn pull_unlogged(
        &self,
        peer: RaftId,
        request: Vec<u8>,
    ) -> Result<Pull<()>, ClusterError> {
        match self
            .fetch(peer, &TransferRequest::PullUnlogged { question: request }, TransferSort::Store)
            .await?
        {
            (TransferAnswer::Found { .. }, body, permit) => Ok(Pull::new(
                peer,
                (),
                ExpectedBody { len: None, digest: None },
                false,
                body,
                permit,
            )),
            (other, ..) => Err(other.into_error()),
        }
    }

    /// Fetches a snapshot from `peer` that covers the log up to at least `index`. An `index` of 0 requests the newest snapshot.
    ///
    /// # Errors
    /// As [`Transfers::pull`].
    pub async fn pull_snapshot(
        &self,
        peer: RaftId,
        index: u64,
    ) -> Result<Pull<SnapshotMark>, ClusterError> {
        let request = TransferRequest::PullSnapshot { index };
        match self.fetch(peer, &request, TransferSort::Snapshot).await? {
            (TransferAnswer::FoundSnapshot { mark }, body, permit) => {
                let expected = ExpectedBody { len: mark.len, digest: None };
                Ok(Pull::new(peer, mark, expected, true, body, permit))
            }
            (other, ..) => Err(other.into_error()),
        }
    }

    async fn open(
        &self,
        peer: RaftId,
        request: &TransferRequest,
        kind: TransferSort,
    ) -> Result<TransferStream, ClusterError> {
        let permit = self.network.transfer_permit(peer, kind).await?;
        let connection = Box::pin(self.network.open_bulk(peer)).await?;
        let unreachable = |reason: String| ClusterError::Unreachable { peer, reason };
        // Opening a stream can wait while the peer is still serving earlier transfers, so it needs a timeout.
        let streams = tokio::time::timeout(PROGRESS_TIMEOUT, connection.open_bi()).await;
        let streams =
            streams.map_err(|_| unreachable(format!("no stream within {PROGRESS_TIMEOUT:?}")))?;
        let (send, receive) = streams.map_err(|error| unreachable(error.to_string()))?;
        let mut sender = TransferSender::new(send);
        let receiver = TransferReceiver::new(receive, self.pool.clone());
        encode_opening(&mut sender.out, request)?;
        Ok(TransferStream { sender, receiver, permit })
    }

    /// Opens a stream, sends a body, and waits until the peer has stored it.
    async fn send(
        &self,
        peer: RaftId,
        request: TransferRequest,
        source: &mut dyn ChunkSource,
    ) -> Result<(Trailer, [u8; 32]), ClusterError> {
        let TransferStream { mut sender, mut receiver, permit } =
            self.open(peer, &request, TransferSort::Store).await?;
        let send_result = {
            let response = receiver.next(NO_TIMEOUT);
            tokio::pin!(response);
            tokio::select! {
                biased;
                // An answer before the body is fully sent means that the peer has no room or found an error.
                early_response = &mut response => Err(Some(early_response)),
                send_result = sender.send_body(source) => match send_result {
                    Ok(trailer) => Ok(trailer),
                    Err(error @ ClusterError::Store(_)) => return Err(error),
                    // The write failed because the peer has stopped reading. Wait for its answer, which may give the reason.
                    Err(error) => match tokio::time::timeout(PROGRESS_TIMEOUT, response).await {
                        Ok(Ok(frame)) => Err(Some(Ok(frame))),
                        _ => return Err(attribute_to_peer(peer, error)),
                    },
                },
            }
        };
        let (trailer, response) = match send_result {
            Ok(trailer) => {
                sender.finish();
                // Allow a longer timeout, because the peer must make the object durable before it answers.
                (Some(trailer), receiver.next(PROGRESS_TIMEOUT * 3).await)
            }
            Err(response) => (None, response.unwrap_or_else(|| Err(invalid(&"no answer")))),
        };
        drop(permit);
        let TransferFrame::Response(response) =
            response.map_err(|error| attribute_to_peer(peer, error))?
        else {
            return Err(invalid(&"another frame came in place of its answer"));
        };
        match (decode_answer(&response)?, trailer) {
            (TransferAnswer::Stored { digest }, Some(trailer)) => Ok((trailer, digest)),
            (other, _) => Err(other.into_error()),
        }
    }

    async fn fetch(
        &self,
        peer: RaftId,
        request: &TransferRequest,
        kind: TransferSort,
    ) -> Result<(TransferAnswer, BodyReader, OwnedSemaphorePermit), ClusterError> {
        let TransferStream { mut sender, mut receiver, permit } =
            self.open(peer, request, kind).await?;
        sender.flush().await.map_err(|error| attribute_to_peer(peer, error))?;
        sender.finish();
        let response = receiver
            .next(PROGRESS_TIMEOUT)
            .await
            .map_err(|error| attribute_to_peer(peer, error))?;
        let TransferFrame::Response(response) = response else {
            return Err(invalid(&"another frame came in place of its answer"));
        };
        Ok((decode_answer(&response)?, BodyReader::new(receiver), permit))
    }
}

/// A timeout that never expires in practice, for reads whose timeout is set elsewhere.
const NO_TIMEOUT: std::time::Duration = std::time::Duration::from_hours(24);

/// Converts a stream error (`WireError::Invalid`) into [`ClusterError::Unreachable`] for `peer`. Returns other errors unchanged.
fn attribute_to_peer(peer: RaftId, error: ClusterError) -> ClusterError {
    match error {
        ClusterError::Wire(straightway_wire::WireError::Invalid { what: _, reason }) => {
            ClusterError::Unreachable { peer, reason }
        }
        other => other,
    }
}

/// The expected length and digest of a body, if they are known before the transfer.
struct ExpectedBody {
    len: Option<u64>,
    digest: Option<[u8; 32]>,
}

/// An object or a snapshot that is being received; `About` describes it. The received bytes can be served and stored before the rest has
/// arrived.
pub struct Pull<About> {
    peer: RaftId,
    description: About,
    expected: ExpectedBody,
    body: BodyReader,
    /// Hashes the body. `None` if only a part of it is fetched, or if the caller checks the digest.
    hasher: Option<BackgroundHasher<Context>>,
    /// The trailer that follows the body, once it has arrived. The body's last bytes may still be waiting to be hashed.
    trailer: Option<Trailer>,
    /// The transfer's concurrency permit. It is released at the end of the body, because the caller may keep the `Pull` for much longer.
    permit: Option<OwnedSemaphorePermit>,
}

impl<About: fmt::Debug> fmt::Debug for Pull<About> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pull")
            .field("peer", &self.peer)
            .field("description", &self.description)
            .finish_non_exhaustive()
    }
}

impl<About> Pull<About> {
    fn new(
        peer: RaftId,
        description: About,
        expected: ExpectedBody,
        is_whole_body: bool,
        body: BodyReader,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        let hasher = is_whole_body.then(new_hasher);
        Self { peer, description, expected, body, hasher, trailer: None, permit: Some(permit) }
    }

    /// The description of the object or snapshot. For an object, length and digest are set.
    pub fn about(&self) -> &About {
        &self.description
    }

    /// Leaves the check of the digest to the caller. The chunks' checksums and the length are still checked.
    pub(crate) fn skip_digest(&mut self) {
        self.hasher = None;
    }

    /// Returns the next verified chunk, or `None` at the end of the body. For a whole body, `None` also means that its length and digest
    /// were correct.
    ///
    /// # Errors
    /// [`ClusterError::Store`] with [`StoreError::Digest`] if the received bytes do not match the announcement. The caller must then
    /// discard all of them.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, ClusterError> {
        if self.permit.is_none() {
            return Ok(None);
        }
        let expected = self.expected.len;
        if let Some(hasher) = &mut self.hasher {
            hasher.flush_if_full().await.map_err(hash_error)?;
        }
        if self.trailer.is_none() {
            match self.body.next().await.map_err(|error| attribute_to_peer(self.peer, error))? {
                BodyPiece::Chunk(_) if expected.is_some_and(|len| self.body.len() > len) => {
                    return Err(StoreError::Digest.into());
                }
                BodyPiece::Chunk(chunk) => {
                    if let Some(hasher) = &mut self.hasher {
                        hasher.push(chunk.clone());
                    }
                    return Ok(Some(chunk));
                }
                BodyPiece::End(trailer) => self.trailer = Some(trailer),
            }
        }
        let mut is_mismatch = expected.is_some_and(|len| self.body.len() != len);
        if let Some(hasher) = &mut self.hasher {
            let actual_digest: [u8; 32] =
                sha256::finish(hasher.finish().await.map_err(hash_error)?);
            let expected = self.expected.digest.or_else(|| self.trailer.as_ref()?.digest);
            is_mismatch |= expected.is_some_and(|digest| digest != actual_digest);
        }
        self.permit = None;
        if is_mismatch { Err(StoreError::Digest.into()) } else { Ok(None) }
    }
}
