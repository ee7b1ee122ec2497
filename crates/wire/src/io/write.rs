//! Writes messages to a stream.
use std::io::{self, IoSlice};
use std::time::Duration;

use straightway_buffer::packet::{PacketBuffer, take_buffer};
use straightway_buffer::{Reason, count_copied};
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::with_timeout;
use crate::crc::crc32c;
use crate::error::WireError;
use crate::frame::payload_len;
use crate::header::MessageHeader;
use crate::limits::{CHUNK_BYTES, LARGE_MESSAGE_THRESHOLD, MAX_HEADER_SIZE};
use crate::segments::Segments;
use crate::stream::ChunkHeaders;

/// The size of the buffer that coalesces small slices into one write, for streams without vectored writes.
const COALESCE_BYTES: usize = 16 << 10;
const ERROR_CONTEXT: &str = "writing a message";

/// Writes a message to `stream`: as one frame if it is small, otherwise in chunks. The payload is not copied if the stream supports
/// vectored writes. `timeout` applies to each write.
///
/// # Errors
/// [`WireError::TooLarge`], [`WireError::Timeout`], [`WireError::Io`].
pub async fn write_payload<W: AsyncWrite + Unpin>(
    stream: &mut W,
    header: MessageHeader,
    payload: &[u8],
    timeout: Duration,
) -> Result<(), WireError> {
    write_payload_chunked_above(stream, header, payload, timeout, LARGE_MESSAGE_THRESHOLD).await
}

/// Writes a message to `stream`, in chunks if the payload exceeds `threshold` bytes and as one frame otherwise. `timeout` applies to each
/// write.
///
/// # Errors
/// As [`write_payload`].
pub async fn write_payload_chunked_above<W: AsyncWrite + Unpin>(
    stream: &mut W,
    header: MessageHeader,
    payload: &[u8],
    timeout: Duration,
    threshold: usize,
) -> Result<(), WireError> {
    if payload.len() <= threshold {
        let mut head = HeaderBuffer::default();
        head.add(header, payload)?;
        return write_all(stream, [head.bytes(), payload].map(IoSlice::new), timeout).await;
    }
    let mut heads = ChunkHeaders::new(header, 0)?;
    let mut head = HeaderBuffer::default();
    head.add(heads.begin(payload.len())?, &[])?;
    let chunks = payload.len().div_ceil(CHUNK_BYTES);
    for (index, chunk) in payload.chunks(CHUNK_BYTES).enumerate() {
        head.add(heads.chunk(), chunk)?;
        let mut tail = HeaderBuffer::default();
        if index + 1 == chunks {
            tail.add(heads.end(false), &[])?;
        }
        let parts = [head.bytes(), chunk, tail.bytes()].map(IoSlice::new);
        write_all(stream, parts, timeout).await?;
        head = HeaderBuffer::default();
    }
    Ok(())
}

/// Writes the contents of `out`, and clears it.
///
/// # Errors
/// [`WireError::Timeout`], [`WireError::Io`]. `out` is cleared in any case.
pub async fn write_segments<W: AsyncWrite + Unpin>(
    stream: &mut W,
    out: &mut Segments,
    timeout: Duration,
) -> Result<(), WireError> {
    let written = write_parts(stream, out, timeout).await;
    out.clear();
    written
}

async fn write_parts<W: AsyncWrite + Unpin>(
    stream: &mut W,
    out: &Segments,
    timeout: Duration,
) -> Result<(), WireError> {
    if let Some(mut left) = out.as_contiguous() {
        if left.is_empty() {
            return Ok(());
        }
        while !left.is_empty() {
            let written = with_timeout(Some(timeout), ERROR_CONTEXT, stream.write(left)).await?;
            left = left.get(written..).filter(|_| written > 0).ok_or_else(write_zero_error)?;
        }
        return with_timeout(Some(timeout), ERROR_CONTEXT, stream.flush()).await;
    }
    let mut slices = Vec::with_capacity(out.max_slices());
    slices.extend(out.io_slices());
    write_all(stream, slices, timeout).await
}

/// A buffer for up to two encoded frame headers, so that a `StreamBegin` header and the first chunk's header can be written together.
struct HeaderBuffer {
    bytes: [u8; 2 * MAX_HEADER_SIZE],
    len: usize,
}

impl Default for HeaderBuffer {
    fn default() -> Self {
        Self { bytes: [0; 2 * MAX_HEADER_SIZE], len: 0 }
    }
}

impl HeaderBuffer {
    fn add(&mut self, mut header: MessageHeader, payload: &[u8]) -> Result<(), WireError> {
        header.payload_len = payload_len(payload.len())?;
        header.payload_crc = header.payload_crc.map(|_| crc32c(payload));
        if let Some(place) = self.bytes[self.len..].first_chunk_mut() {
            self.len += header.encode(place);
        }
        Ok(())
    }

    fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Writes all `slices` in as few calls as possible, then flushes the stream. `timeout` applies to each call separately.
async fn write_all<'a, W: AsyncWrite + Unpin>(
    stream: &mut W,
    mut slices: impl AsMut<[IoSlice<'a>]>,
    timeout: Duration,
) -> Result<(), WireError> {
    let mut left = slices.as_mut();
    // Skips empty parts at the beginning.
    IoSlice::advance_slices(&mut left, 0);
    while !left.is_empty() {
        let written = match &*left {
            [slice] => with_timeout(Some(timeout), ERROR_CONTEXT, stream.write(slice)).await?,
            many if stream.is_write_vectored() => {
                with_timeout(Some(timeout), ERROR_CONTEXT, stream.write_vectored(many)).await?
            }
            [first, ..] if first.len() >= COALESCE_BYTES => {
                with_timeout(Some(timeout), ERROR_CONTEXT, stream.write(first)).await?
            }
            many => {
                let whole = coalesce(many);
                let mut rest = &whole[..];
                while !rest.is_empty() {
                    match with_timeout(Some(timeout), ERROR_CONTEXT, stream.write(rest)).await? {
                        0 => break,
                        written => rest = &rest[written..],
                    }
                }
                whole.len() - rest.len()
            }
        };
        if written == 0 {
            return Err(write_zero_error());
        }
        IoSlice::advance_slices(&mut left, written);
    }
    with_timeout(Some(timeout), ERROR_CONTEXT, stream.flush()).await
}

fn write_zero_error() -> WireError {
    WireError::io(ERROR_CONTEXT)(io::ErrorKind::WriteZero.into())
}

/// Concatenates as many leading `parts` as fit in [`COALESCE_BYTES`] bytes. The caller must ensure that the first part fits.
fn coalesce(parts: &[IoSlice<'_>]) -> PacketBuffer {
    let mut whole = take_buffer(COALESCE_BYTES);
    for part in parts {
        if whole.len() + part.len() > COALESCE_BYTES {
            break;
        }
        whole.extend_from_slice(part);
    }
    count_copied(whole.len(), Reason::Gather);
    whole
}
