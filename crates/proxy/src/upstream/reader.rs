//! Reads the body of a response into the caller's memory.
//!
//! hyper reads into buffers of its own, which are not aligned for the disk. So for a long body of known length, the socket is taken
//! from hyper after the head and read directly. All other bodies are copied out of hyper's buffers.
use std::collections::VecDeque;
use std::io;
use std::mem::take;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BufMut, Bytes, BytesMut};
use http_body::Body as _;
use straightway_buffer::{Reason, copy_counted};
use tokio::io::AsyncReadExt as _;

use super::body::{OriginBody, StallTimer, UnframedBody};
use super::connection::TakenSocket;
use super::error::OriginError;
use super::pool::PooledConnection;
use crate::upstream::counters::OriginCounter;

/// Minimum body size for reading directly from the socket, bypassing hyper. For smaller bodies, copying is cheaper than handing the socket
/// back to hyper.
const MIN_DIRECT_BYTES: u64 = 64 * 1024;
/// Maximum size of a chunk read directly from the socket. It equals the three 256 KiB chunks that hyper would buffer, but relaying one
/// large chunk costs a sixth less than relaying three small ones.
const CHUNK_BYTES: usize = 768 * 1024;

/// The body of a response as a stream of bytes. Like [`OriginBody`], it ends with an error unless it is complete.
pub(crate) struct BodyReader {
    /// Bytes that have been received but not yet returned to the caller.
    unread: VecDeque<Bytes>,
    source: ReadSource,
}

/// Where a [`BodyReader`] gets more data once its buffered bytes are consumed.
enum ReadSource {
    Frames(OriginBody),
    /// Reads directly from the socket. Boxed to keep the enum small, because most bodies are short and never use this variant.
    Socket(Box<SocketReader>),
    Finished,
    /// The socket has failed, and is closed.
    Broken,
}

/// A body that is read from its socket. Dropping it closes the connection.
struct SocketReader {
    socket: TakenSocket,
    /// Bytes of the body that the socket has not delivered yet.
    remaining: u64,
    /// The buffer from which chunks are split off. Its memory is reused once earlier chunks have been dropped.
    buffer: BytesMut,
    lease: PooledConnection,
    stall_timer: StallTimer,
    counter: Arc<OriginCounter>,
}

impl BodyReader {
    pub(crate) fn new(mut body: OriginBody) -> Self {
        let Some(UnframedBody {
            mut buffered_chunks,
            len,
            socket,
            mut lease,
            stall_timer,
            counter,
        }) = body.take_socket(MIN_DIRECT_BYTES)
        else {
            return Self::framed(body);
        };
        let mut remaining = len;
        for bytes in &mut buffered_chunks {
            let body_bytes = clamp_len(bytes.len(), remaining);
            // If the server sent bytes beyond the body, do not reuse the connection. They could be mistaken for the next response.
            lease.will_close |= body_bytes < bytes.len();
            bytes.truncate(body_bytes);
            counter.received(body_bytes);
            remaining -= body_bytes as u64;
        }
        buffered_chunks.retain(|bytes| !bytes.is_empty());
        let direct = Box::new(SocketReader {
            socket,
            remaining,
            buffer: BytesMut::new(),
            lease,
            stall_timer,
            counter,
        });
        let mut reader = Self { unread: buffered_chunks, source: ReadSource::Socket(direct) };
        reader.release_if_complete();
        reader
    }

    /// Creates a reader that reads through hyper rather than directly from the socket, for callers that use [`Self::poll_chunk`].
    pub(crate) fn framed(body: OriginBody) -> Self {
        Self { unread: VecDeque::new(), source: ReadSource::Frames(body) }
    }

    /// Whether the body is known to be fully read. `false` does not guarantee that more bytes follow.
    pub(crate) fn is_at_end(&self) -> bool {
        self.unread.is_empty()
            && match &self.source {
                ReadSource::Frames(body) => body.is_end_stream(),
                ReadSource::Socket(_) | ReadSource::Broken => false,
                ReadSource::Finished => true,
            }
    }

    /// Reads the next bytes into `buffer`, which must not be empty, and returns their number. Zero means that the body is complete.
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<Result<usize, OriginError>> {
        let mut bytes = match (self.unread.pop_front(), &mut self.source) {
            (Some(bytes), _) => bytes,
            (None, ReadSource::Frames(body)) => ready!(poll_data(body, cx))?,
            (None, ReadSource::Socket(direct)) => {
                let result = ready!(direct.poll_read(cx, buffer));
                return Poll::Ready(self.after_read(result));
            }
            (None, ReadSource::Broken) => return Poll::Ready(Err(early_eof_error())),
            (None, ReadSource::Finished) => return Poll::Ready(Ok(0)),
        };
        let copied = copy_counted(buffer, &bytes, Reason::Ingest);
        bytes.advance(copied);
        if !bytes.is_empty() {
            self.unread.push_front(bytes);
        }
        Poll::Ready(Ok(copied))
    }

    /// Polls for the next non-empty chunk of at most `max_len` bytes. Returns `None` at the end of the body.
    pub(crate) fn poll_chunk(
        &mut self,
        cx: &mut Context<'_>,
        max_len: u64,
    ) -> Poll<Result<Option<Bytes>, OriginError>> {
        let mut bytes = match (self.unread.pop_front(), &mut self.source) {
            (Some(bytes), _) => bytes,
            (None, ReadSource::Frames(body)) => ready!(poll_data(body, cx))?,
            (None, ReadSource::Socket(direct)) => {
                let result = ready!(direct.poll_chunk(cx, max_len));
                self.after_read(result)?
            }
            (None, ReadSource::Broken) => return Poll::Ready(Err(early_eof_error())),
            (None, ReadSource::Finished) => Bytes::new(),
        };
        if bytes.len() as u64 > max_len {
            self.unread.push_front(bytes.split_off(clamp_len(bytes.len(), max_len)));
        }
        Poll::Ready(Ok((!bytes.is_empty()).then_some(bytes)))
    }

    /// Waits until more bytes are available, without consuming them. Returns `None` at the end of the body.
    pub(crate) fn poll_peek(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<()>, OriginError>> {
        let bytes = ready!(self.poll_chunk(cx, u64::MAX))?;
        Poll::Ready(Ok(bytes.map(|bytes| self.unread.push_front(bytes))))
    }

    fn after_read<T>(&mut self, result: Result<T, OriginError>) -> Result<T, OriginError> {
        match result {
            Ok(_) => self.release_if_complete(),
            Err(_) => self.source = ReadSource::Broken,
        }
        result
    }

    /// Returns the connection to the pool if the whole body has been read from the socket.
    fn release_if_complete(&mut self) {
        if matches!(&self.source, ReadSource::Socket(direct) if direct.remaining == 0)
            && let ReadSource::Socket(direct) =
                std::mem::replace(&mut self.source, ReadSource::Finished)
        {
            direct.lease.release_socket(direct.socket);
        }
    }
}

impl SocketReader {
    fn poll_chunk(
        &mut self,
        cx: &mut Context<'_>,
        max_len: u64,
    ) -> Poll<Result<Bytes, OriginError>> {
        let chunk_len = clamp_len(CHUNK_BYTES, max_len.min(self.remaining));
        let mut buffer = take(&mut self.buffer);
        // Allocate only if the current buffer has little room left. Short chunks then share one buffer, instead of each keeping a whole
        // buffer alive.
        if !buffer.try_reclaim(chunk_len) && buffer.capacity() <= chunk_len / 4 {
            buffer = BytesMut::with_capacity(chunk_len);
        }
        let result = self.poll_read(cx, (&mut buffer).limit(chunk_len));
        self.buffer = buffer;
        result.map_ok(|_| self.buffer.split().freeze())
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: impl BufMut,
    ) -> Poll<Result<usize, OriginError>> {
        let mut buffer = buffer.limit(clamp_len(usize::MAX, self.remaining));
        let read = pin!(self.socket.io.read_buf(&mut buffer)).poll(cx);
        let error = match read {
            Poll::Ready(Ok(0)) => early_eof_error(),
            Poll::Ready(Ok(read)) => {
                self.remaining -= read as u64;
                self.stall_timer.note_progress();
                self.counter.received(read);
                return Poll::Ready(Ok(read));
            }
            Poll::Ready(Err(error)) => OriginError::Broken(error.into()),
            Poll::Pending => {
                ready!(self.stall_timer.poll(cx));
                OriginError::TimedOut
            }
        };
        if let Some(fault) = error.fault() {
            self.counter.record_truncated_body(fault);
        }
        Poll::Ready(Err(error))
    }
}

/// Polls for the next data chunk of `body`, skipping trailers. Returns an empty chunk only at the end of the body.
fn poll_data(body: &mut OriginBody, cx: &mut Context<'_>) -> Poll<Result<Bytes, OriginError>> {
    while let Some(frame) = ready!(Pin::new(&mut *body).poll_frame(cx)) {
        // Skip trailers, because the cache does not store them.
        if let Some(bytes) = frame?.into_data().ok().filter(|bytes| !bytes.is_empty()) {
            return Poll::Ready(Ok(bytes));
        }
    }
    Poll::Ready(Ok(Bytes::new()))
}

fn early_eof_error() -> OriginError {
    OriginError::Broken(io::Error::from(io::ErrorKind::UnexpectedEof).into())
}

fn clamp_len(len: usize, limit: u64) -> usize {
    usize::try_from(limit).map_or(len, |limit| len.min(limit))
}
