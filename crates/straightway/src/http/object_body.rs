//! The response body for a cached object. It is sent without copying, from memory or from the mapped cache file, if the socket allows that.
//!
//! A long body is sent in chunks called windows. Each window is verified before it is passed to hyper, when the response can still switch
//! to another source. The following windows are verified in the background, and the cache checks again right before each send. The body
//! ends with an error if a checksum fails or the cache reclaims the space. A client may therefore get a truncated body, but never wrong
//! bytes.
use std::collections::VecDeque;
use std::error::Error;
use std::fmt;
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use straightway_cache::{CacheError, Object, Slices};
use straightway_cluster::ClusterError;

use super::exchange::{Exchange, ExchangePhase};

/// The size of the chunks (windows) in which a body is verified and sent. Matches the size in which the cache verifies checksums.
pub(crate) const WINDOW_BYTES: u64 = 1 << 20;
/// Number of bytes copied at a time, if the body has to be copied. This is the size of the largest pooled buffer.
pub(crate) const COPY_BYTES: u64 = 64 * 1024;

/// Why a response body failed midway. hyper closes the connection after such an error.
#[derive(Debug)]
pub enum BodyError {
    /// Reading from the cache failed.
    Cache(CacheError),
    /// The client read too slowly, and the cache reclaimed the object's space.
    Revoked,
    /// The transfer from an origin or another cluster member failed, and could not be resumed.
    Lost(Option<ClusterError>),
}

impl fmt::Display for BodyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cache(_) => {
                f.write_str("the rest of the object could not be read; the connection is closed")
            }
            Self::Revoked => f.write_str(
                "the reader was too slow, and the cache needs the space; the connection is closed",
            ),
            Self::Lost(_) => {
                f.write_str("the rest of the object did not arrive; the connection is closed")
            }
        }
    }
}

impl Error for BodyError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Cache(error) => Some(error),
            Self::Revoked => None,
            Self::Lost(error) => error.as_ref().map(|error| error as &(dyn Error + 'static)),
        }
    }
}

/// A piece of a `multipart/byteranges` response body.
#[derive(Debug)]
pub(crate) enum BodyPiece {
    /// Bytes of the multipart framing.
    Framing(Bytes),
    /// A byte range of the object.
    Range(Range<u64>),
}

/// How an object's bytes reach the socket: from the in-memory cache (`Framed`), from the memory-mapped cache file, or as copies.
#[derive(Debug)]
pub(crate) enum BodyForm {
    Framed,
    Mapped(Slices),
    /// The body is read in small buffers, which user-space code such as TLS can safely access. Bytes that are already in the in-memory
    /// cache need no copy.
    Copied,
}

type ReadFuture = Pin<Box<dyn Future<Output = Result<Bytes, CacheError>> + Send>>;

/// A response body that streams a cached object in chunks.
pub struct ObjectBody {
    exchange: Arc<Exchange>,
    object: Object,
    form: BodyForm,
    current_range: Range<u64>,
    pending_pieces: VecDeque<BodyPiece>,
    pub(super) remaining: u64,
    /// The pending read of the next chunk to send.
    pending_read: Option<ReadFuture>,
    /// The offset up to which the cache was asked to read ahead.
    read_ahead_offset: u64,
}

impl fmt::Debug for ObjectBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectBody")
            .field("object", &self.object)
            .field("remaining", &self.remaining)
            .finish_non_exhaustive()
    }
}

impl ObjectBody {
    /// Creates a body that streams one byte range of `object`.
    pub(crate) fn single_range(
        exchange: Arc<Exchange>,
        object: Object,
        form: BodyForm,
        range: Range<u64>,
    ) -> Self {
        let remaining = range.end - range.start;
        if matches!(form, BodyForm::Copied) {
            exchange.set_object(Some(object.clone()));
        }
        Self {
            exchange,
            object,
            form,
            current_range: range,
            pending_pieces: VecDeque::new(),
            remaining,
            pending_read: None,
            read_ahead_offset: 0,
        }
    }

    /// Uses `first_chunk`, if given, as the body's first chunk, so that it is not read again.
    pub(crate) fn starting_with(mut self, first_chunk: Option<Bytes>) -> Self {
        self.pending_read = first_chunk
            .map(|first_chunk| Box::pin(std::future::ready(Ok(first_chunk))) as ReadFuture);
        self
    }

    /// Creates a multipart body that streams `pieces`, which are byte ranges of `object` and the framing between them.
    pub(crate) fn multipart(
        exchange: Arc<Exchange>,
        object: Object,
        form: BodyForm,
        pieces: VecDeque<BodyPiece>,
    ) -> Self {
        let remaining = pieces.iter().map(BodyPiece::len).sum();
        Self {
            exchange,
            object,
            form,
            current_range: 0..0,
            pending_pieces: pieces,
            remaining,
            pending_read: None,
            read_ahead_offset: 0,
        }
    }

    pub(super) fn poll_piece(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, BodyError>>> {
        if self.object.is_revoked() {
            return Poll::Ready(Some(Err(BodyError::Revoked)));
        }
        while self.current_range.is_empty() {
            match self.pending_pieces.pop_front() {
                Some(BodyPiece::Framing(bytes)) => {
                    self.remaining -= bytes.len() as u64;
                    return Poll::Ready(Some(Ok(bytes)));
                }
                Some(BodyPiece::Range(range)) => self.current_range = range,
                None => return Poll::Ready(None),
            }
        }
        let window = self.next_window(&self.current_range);
        let bytes = match ready!(self.poll_window(cx, &window)) {
            Ok(bytes) => bytes,
            Err(error) => {
                tracing::warn!(key = %straightway_proxy::redacted(&self.object.meta().key), %error, "an answer broke off");
                return Poll::Ready(Some(Err(BodyError::Cache(error))));
            }
        };
        if matches!(self.form, BodyForm::Framed) {
            self.exchange.mark_copied_unless_framed(&bytes);
        }
        self.current_range.start += bytes.len() as u64;
        self.remaining -= bytes.len() as u64;
        self.read_ahead();
        Poll::Ready(Some(Ok(bytes)))
    }

    /// Polls for the checksum-verified bytes in the range `window`. Returns only a prefix if the range spans several buffers of the
    /// in-memory cache.
    fn poll_window(
        &mut self,
        cx: &mut Context<'_>,
        window: &Range<u64>,
    ) -> Poll<Result<Bytes, CacheError>> {
        if self.pending_read.is_none() {
            let ready_bytes = match &self.form {
                BodyForm::Framed => self.object.try_next_bytes(window),
                BodyForm::Mapped(slices) => {
                    slices.slice(window.clone()).filter(|_| self.object.is_ready(window.clone()))
                }
                BodyForm::Copied => None,
            };
            match ready_bytes {
                Some(bytes) => return Poll::Ready(Ok(bytes)),
                // Assume that these bytes come from the disk. That includes every copied read, which does not report whether it used the
                // disk.
                None => self.exchange.mark_cold(),
            }
        }
        let mut pending_read =
            self.pending_read.take().unwrap_or_else(|| self.start_read(window.clone()));
        let result = pending_read.as_mut().poll(cx);
        if result.is_pending() {
            self.pending_read = Some(pending_read);
        }
        result
    }

    fn start_read(&self, window: Range<u64>) -> ReadFuture {
        let object = self.object.clone();
        let reason = self.exchange.copy_reason();
        let mapped_bytes = match &self.form {
            BodyForm::Framed => return Box::pin(async move { object.next_bytes(window).await }),
            BodyForm::Mapped(slices) => slices.slice(window.clone()),
            BodyForm::Copied => None,
        };
        match mapped_bytes {
            Some(bytes) => Box::pin(async move { object.prepare(window).await.map(|()| bytes) }),
            None => Box::pin(async move { object.read(window, reason).await }),
        }
    }

    /// Starts reading and verifying the next chunks in the background while the current chunk is sent.
    fn read_ahead(&mut self) {
        self.read_ahead_offset = self.object.read_ahead(
            &self.current_range,
            self.read_ahead_offset,
            self.exchange.is_cold(),
        );
    }

    /// Returns the prefix of `range` to send next. For a mapped body it ends at the cache's next checksum boundary, and for a copied body
    /// at the next multiple of [`COPY_BYTES`].
    fn next_window(&self, range: &Range<u64>) -> Range<u64> {
        let end = match self.form {
            BodyForm::Framed => range.end,
            BodyForm::Mapped(_) => self.object.window_at(range.start).end,
            BodyForm::Copied => {
                (range.start / COPY_BYTES).saturating_add(1).saturating_mul(COPY_BYTES)
            }
        };
        range.start..end.min(range.end)
    }
}

impl Drop for ObjectBody {
    fn drop(&mut self) {
        if !matches!(self.form, BodyForm::Mapped(_)) {
            // Unpin the object now. Any bytes still queued are in memory buffers, and do not point into the cache file.
            self.exchange.set_object(None);
        }
        self.exchange.set_phase(ExchangePhase::Flushing);
    }
}

impl BodyPiece {
    fn len(&self) -> u64 {
        match self {
            Self::Framing(bytes) => bytes.len() as u64,
            Self::Range(range) => range.end - range.start,
        }
    }
}
