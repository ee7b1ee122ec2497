//! The sending and receiving halves of a transfer's QUIC stream. Each half times out if it makes no progress.
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use iroh::endpoint::{RecvStream, SendStream, VarInt};
use sha2::{Digest, Sha256};
use straightway_arrival::BackgroundHasher;
use straightway_buffer::MemoryPool;
use straightway_wire::{CHUNK_BYTES, QUIC_CUT, Segments, WireError};

use super::ChunkSource;
use super::parts::{TransferFrame, TransferParser, encode_chunk, encode_end, encode_heartbeat};
use super::talk::{Trailer, decode_trailer, encode_trailer, invalid};
use crate::error::ClusterError;
use crate::store::{BoxFuture, StoreError};

/// A transfer times out after this long without progress.
pub(crate) const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a sender without data sends a heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// A body below this size in bytes is sent in a single write, together with the frames before and after it.
const SINGLE_WRITE_BYTES: usize = 16 << 10;
/// Maximum number of chunks that are read from a QUIC stream in one call.
const MAX_CHUNKS_PER_READ: usize = 64;
/// The code with which a stream is aborted.
const ABORT_CODE: VarInt = VarInt::from_u32(1);

/// The receiving half of a transfer's stream. Dropping it early tells the sender to stop.
#[derive(Debug)]
pub(crate) struct TransferReceiver {
    stream: RecvStream,
    parts: TransferParser,
    pieces: Vec<Bytes>,
    ready: std::ops::Range<usize>,
}

impl TransferReceiver {
    pub(crate) fn new(stream: RecvStream, pool: MemoryPool) -> Self {
        let pieces = vec![Bytes::new(); MAX_CHUNKS_PER_READ];
        Self { stream, parts: TransferParser::new(pool), pieces, ready: 0..0 }
    }

    /// Reads the next frame, which may be a heartbeat. Returns `None` at the end of the stream.
    async fn read_frame(&mut self) -> Result<Option<TransferFrame>, ClusterError> {
        loop {
            if let Some(part) = self.parts.next_part()? {
                return Ok(Some(part));
            }
            if let Some(at) = self.ready.next() {
                self.parts.feed(std::mem::take(&mut self.pieces[at]));
                continue;
            }
            match self
                .stream
                .read_many_chunks(&mut self.pieces)
                .await
                .map_err(|error| stream_error(&error))?
            {
                Some(read) => self.ready = 0..read,
                None if self.parts.is_idle() => return Ok(None),
                None => return Err(invalid(&"it was cut off")),
            }
        }
    }

    /// Reads the next frame, skipping heartbeats. Times out if nothing arrives for the duration `within`.
    pub(crate) async fn next(&mut self, within: Duration) -> Result<TransferFrame, ClusterError> {
        loop {
            let Ok(part) = tokio::time::timeout(within, self.read_frame()).await else {
                return Err(ClusterError::Timeout {
                    what: "a transfer's next part",
                    waited: within,
                });
            };
            match part? {
                Some(TransferFrame::Alive) => {}
                Some(part) => return Ok(part),
                None => return Err(invalid(&"it was cut off")),
            }
        }
    }
}

/// Reads a body: chunks, the end, and the trailer.
#[derive(Debug)]
pub(crate) struct BodyReader {
    receiver: TransferReceiver,
    len: u64,
    done: bool,
}

impl BodyReader {
    pub(crate) fn new(receiver: TransferReceiver) -> Self {
        Self { receiver, len: 0, done: false }
    }

    /// Bytes that were received.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Returns the next chunk of the body or, after the last chunk, the trailer. Further calls return an error.
    pub(crate) async fn next(&mut self) -> Result<BodyPiece, ClusterError> {
        if self.done {
            return Err(invalid(&"it has ended"));
        }
        match self.receiver.next(PROGRESS_TIMEOUT).await? {
            TransferFrame::Chunk(chunk) => {
                self.len = self.len.saturating_add(chunk.len() as u64);
                Ok(BodyPiece::Chunk(chunk))
            }
            TransferFrame::End { aborted: true } => {
                Err(ClusterError::Refused { reason: "the sender has given up".to_owned() })
            }
            TransferFrame::End { aborted: false } => {
                let TransferFrame::Request(trailer) = self.receiver.next(PROGRESS_TIMEOUT).await?
                else {
                    return Err(invalid(&"another frame came in place of its trailer"));
                };
                let trailer = decode_trailer(&trailer)?;
                if trailer.len != self.len {
                    let found = self.len;
                    let expected = trailer.len;
                    return Err(invalid(&format_args!(
                        "{found} bytes came where {expected} were sent"
                    )));
                }
                self.done = true;
                Ok(BodyPiece::End(trailer))
            }
            TransferFrame::Request(_) | TransferFrame::Response(_) | TransferFrame::Alive => {
                Err(invalid(&"another frame came in place of its body"))
            }
        }
    }
}

/// A piece of a body.
#[derive(Debug)]
pub(crate) enum BodyPiece {
    Chunk(Bytes),
    End(Trailer),
}

/// The sending half of a transfer's stream. Dropping it without calling `finish` resets the stream.
#[derive(Debug)]
pub(crate) struct TransferSender {
    stream: SendStream,
    pub(crate) out: Segments,
    seq: u32,
    finished: bool,
}

impl Drop for TransferSender {
    fn drop(&mut self) {
        if !self.finished {
            // The reset fails only if the connection is lost, which the receiver notices anyway.
            let _ = self.stream.reset(ABORT_CODE);
        }
    }
}

impl TransferSender {
    pub(crate) fn new(stream: SendStream) -> Self {
        Self { stream, out: Segments::new(QUIC_CUT), seq: 0, finished: false }
    }

    /// Writes the buffered frames to the stream. Times out after [`PROGRESS_TIMEOUT`].
    pub(crate) async fn flush(&mut self) -> Result<(), ClusterError> {
        let written = self.stream.write_all_chunks(self.out.finish());
        let Ok(written) = tokio::time::timeout(PROGRESS_TIMEOUT, written).await else {
            return Err(ClusterError::Timeout {
                what: "a transfer's receiver",
                waited: PROGRESS_TIMEOUT,
            });
        };
        self.out.clear();
        written.map_err(|error| stream_error(&error))
    }

    /// Ends the stream.
    pub(crate) fn finish(&mut self) {
        self.finished = true;
        // If this fails, the connection is lost or the peer has stopped reading. Both are noticed elsewhere.
        let _ = self.stream.finish();
    }

    fn next_seq(&mut self) -> Result<u32, ClusterError> {
        self.seq = self.seq.checked_add(1).ok_or_else(|| invalid(&"it has too many chunks"))?;
        Ok(self.seq)
    }

    /// Awaits `future`, and sends heartbeats meanwhile so that the receiver does not time out. If `future` is not ready at once, the
    /// buffered frames are flushed first.
    async fn wait_with_heartbeats<T>(
        &mut self,
        mut future: BoxFuture<'_, T>,
    ) -> Result<T, ClusterError> {
        if let Poll::Ready(done) =
            poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await
        {
            return Ok(done);
        }
        self.flush().await?;
        loop {
            if let Ok(done) = tokio::time::timeout(HEARTBEAT_INTERVAL, &mut future).await {
                return Ok(done);
            }
            encode_heartbeat(&mut self.out)?;
            self.flush().await?;
        }
    }

    /// Sends any buffered frames, then the whole body from `source`, then a trailer with the length and digest. If the source fails, the
    /// receiver is notified that the body is incomplete.
    pub(crate) async fn send_body(
        &mut self,
        source: &mut dyn ChunkSource,
    ) -> Result<Trailer, ClusterError> {
        let mut hasher = (!source.knows_digest()).then(new_hasher);
        let mut len = 0_u64;
        loop {
            let chunk = match self.wait_with_heartbeats(source.next()).await? {
                Ok(Some(chunk)) => chunk,
                Ok(None) => break,
                Err(error) => {
                    self.flush().await?;
                    let seq = self.next_seq()?;
                    encode_end(&mut self.out, seq, true)?;
                    self.flush().await?;
                    self.finish();
                    return Err(error.into());
                }
            };
            if let Some(hasher) = &mut hasher {
                hasher.update(chunk.clone()).await.map_err(hash_error)?;
            }
            len = len.saturating_add(chunk.len() as u64);
            let mut rest = chunk;
            while !rest.is_empty() {
                let piece = rest.split_to(rest.len().min(CHUNK_BYTES));
                let seq = self.next_seq()?;
                encode_chunk(&mut self.out, seq, piece)?;
                if self.out.len_bytes() >= SINGLE_WRITE_BYTES {
                    self.flush().await?;
                }
            }
        }
        let digest = match hasher {
            Some(mut hasher) => Some(hasher.finish().await.map_err(hash_error)?.finalize().into()),
            None => source.digest(),
        };
        let trailer = Trailer { len, digest };
        let seq = self.next_seq()?;
        encode_end(&mut self.out, seq, false)?;
        encode_trailer(&mut self.out, &trailer)?;
        self.flush().await?;
        Ok(trailer)
    }
}

fn stream_error(error: &dyn std::fmt::Display) -> ClusterError {
    // The peer's ID is not known here. `attribute_to_peer` adds it to the error later.
    ClusterError::Wire(WireError::Invalid {
        what: "a transfer's stream",
        reason: error.to_string(),
    })
}

pub(super) fn new_hasher() -> BackgroundHasher<Sha256> {
    BackgroundHasher::new(Sha256::new(), |hasher, bytes| hasher.update(bytes))
}

pub(super) fn hash_error(error: std::io::Error) -> StoreError {
    StoreError::Failed { what: "hashing a body", source: error.into() }
}
