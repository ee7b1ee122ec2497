//! The sending and receiving halves of a transfer's QUIC stream. Each half times out if it makes no progress.
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use iroh::endpoint::{RecvStream, SendStream, VarInt};
use ring::digest::{Context, SHA256};
use straightway_arrival::BackgroundHasher;
use straightway_buffer::LargeBufferPool;
use straightway_wire::{CHUNK_BYTES, QUIC_CUT, Segments, WireError};

use super::ChunkSource;
use super::parts::{TransferFrame, TransferParser, encode_chunk, encode_end, encode_heartbeat};
use super::talk::{Trailer, decode_trailer, encode_trailer, invalid};
use crate::error::ClusterError;
use crate::sha256;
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
    parser: TransferParser,
    chunks: Vec<Bytes>,
    unparsed_range: std::ops::Range<usize>,
}

impl TransferReceiver {
    pub(crate) fn new(stream: RecvStream, pool: LargeBufferPool) -> Self {
        let chunks = vec![Bytes::new(); MAX_CHUNKS_PER_READ];
        Self { stream, parser: TransferParser::new(pool), chunks, unparsed_range: 0..0 }
    }

    /// Reads the next frame, which may be a heartbeat. Returns `None` at the end of the stream.
    async fn read_frame(&mut self) -> Result<Option<TransferFrame>, ClusterError> {
        loop {
            if let Some(frame) = self.parser.next_frame()? {
                return Ok(Some(frame));
            }
            if let Some(index) = self.unparsed_range.next() {
                self.parser.feed(std::mem::take(&mut self.chunks[index]));
                continue;
            }
            match self
                .stream
                .read_many_chunks(&mut self.chunks)
                .await
                .map_err(|error| stream_error(&error))?
            {
                Some(chunk_count) => self.unparsed_range = 0..chunk_count,
                None if self.parser.is_idle() => return Ok(None),
                None => return Err(invalid(&"it was cut off")),
            }
        }
    }

    /// Reads the next frame, skipping heartbeats. Times out if nothing arrives for `timeout`.
    pub(crate) async fn next(&mut self, timeout: Duration) -> Result<TransferFrame, ClusterError> {
        loop {
            let Ok(frame) = tokio::time::timeout(timeout, self.read_frame()).await else {
                return Err(ClusterError::Timeout {
                    what: "a transfer's next part",
                    waited: timeout,
                });
            };
            match frame? {
                Some(TransferFrame::Heartbeat) => {}
                Some(frame) => return Ok(frame),
                None => return Err(invalid(&"it was cut off")),
            }
        }
    }
}

/// Reads a transfer's body chunk by chunk, followed by the trailer with its length and digest.
#[derive(Debug)]
pub(crate) struct BodyReader {
    receiver: TransferReceiver,
    received_len: u64,
    is_finished: bool,
}

impl BodyReader {
    pub(crate) fn new(receiver: TransferReceiver) -> Self {
        Self { receiver, received_len: 0, is_finished: false }
    }

    /// Returns the number of body bytes received so far.
    pub(crate) fn len(&self) -> u64 {
        self.received_len
    }

    /// Returns the next chunk of the body or, after the last chunk, the trailer. Further calls return an error.
    pub(crate) async fn next(&mut self) -> Result<BodyPiece, ClusterError> {
        if self.is_finished {
            return Err(invalid(&"it has ended"));
        }
        match self.receiver.next(PROGRESS_TIMEOUT).await? {
            TransferFrame::Chunk(chunk) => {
                self.received_len = self.received_len.saturating_add(chunk.len() as u64);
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
                if trailer.len != self.received_len {
                    let received_len = self.received_len;
                    let expected_len = trailer.len;
                    return Err(invalid(&format_args!(
                        "{received_len} bytes came where {expected_len} were sent"
                    )));
                }
                self.is_finished = true;
                Ok(BodyPiece::End(trailer))
            }
            TransferFrame::Request(_) | TransferFrame::Response(_) | TransferFrame::Heartbeat => {
                Err(invalid(&"another frame came in place of its body"))
            }
        }
    }
}

/// The next item of a received body: a chunk of its bytes, or the trailer that ends it.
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
    last_seq: u32,
    is_finished: bool,
}

impl Drop for TransferSender {
    fn drop(&mut self) {
        if !self.is_finished {
            // The reset fails only if the connection is lost, which the receiver notices anyway.
            let _ = self.stream.reset(ABORT_CODE);
        }
    }
}

impl TransferSender {
    pub(crate) fn new(stream: SendStream) -> Self {
        Self { stream, out: Segments::new(QUIC_CUT), last_seq: 0, is_finished: false }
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
        self.is_finished = true;
        // If this fails, the connection is lost or the peer has stopped reading. Both are noticed elsewhere.
        let _ = self.stream.finish();
    }

    fn next_seq(&mut self) -> Result<u32, ClusterError> {
        self.last_seq =
            self.last_seq.checked_add(1).ok_or_else(|| invalid(&"it has too many chunks"))?;
        Ok(self.last_seq)
    }

    /// Awaits `future`, and sends heartbeats meanwhile so that the receiver does not time out. If `future` is not ready at once, the
    /// buffered frames are flushed first.
    async fn wait_with_heartbeats<T>(
        &mut self,
        mut future: BoxFuture<'_, T>,
    ) -> Result<T, ClusterError> {
        if let Poll::Ready(output) =
            poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await
        {
            return Ok(output);
        }
        self.flush().await?;
        loop {
            if let Ok(output) = tokio::time::timeout(HEARTBEAT_INTERVAL, &mut future).await {
                return Ok(output);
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
            Some(mut hasher) => Some(sha256::finish(hasher.finish().await.map_err(hash_error)?)),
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

pub(super) fn new_hasher() -> BackgroundHasher<Context> {
    BackgroundHasher::new(Context::new(&SHA256), Context::update)
}

pub(super) fn hash_error(error: std::io::Error) -> StoreError {
    StoreError::Failed { what: "hashing a body", source: error.into() }
}
