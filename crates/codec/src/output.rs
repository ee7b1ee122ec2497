//! Writes a message of unknown length in one pass, into a pooled buffer or a vector.
use rkyv::ser::allocator::Arena;
use straightway_buffer::{BufferPool, PooledBuffer, Reason};

use crate::error::CodecError;
use crate::overflow::{CollectedMessage, OverflowCollector, ReservedBuffer};
use crate::scratch::with_scratch;
use crate::sink::{BUFFER_BYTES, OutputLocation, Sink, SinkFull, SpillOutlet};

/// Initial size in bytes of the output buffer for a message of unknown length.
pub(crate) const FIRST_BUFFER_BYTES: usize = 512;
/// Maximum size in bytes of a message encoded into a pooled buffer.
pub(crate) const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// Maximum size in bytes of a message encoded into a `Vec`. rkyv panics if a relative pointer spans 2 GiB. The limit is slightly lower,
/// because it is checked only when the write buffer is flushed.
pub(crate) const MAX_VEC_BYTES: usize = (2 << 30) - 4 * BUFFER_BYTES;

/// Why a message could not be written to a vector.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VecError<E> {
    #[error("the message has more than {MAX_VEC_BYTES} bytes; split it")]
    TooLarge,
    #[error("{0}")]
    Write(E),
}

/// Calls `write` to serialise a message into a buffer from `pool`, leaving `headroom` free bytes in front. `hint` is the expected length.
///
/// # Errors
/// [`CodecError::TooLarge`], [`CodecError::Buffer`], and that of `write`.
#[inline]
pub(crate) fn to_buffer(
    pool: &BufferPool,
    hint: usize,
    headroom: usize,
    write: impl FnOnce(&mut Sink<'_>, &mut Arena) -> Result<(), CodecError>,
) -> Result<PooledBuffer, CodecError> {
    let mut first = acquire(pool, headroom, hint.clamp(64, MAX_MESSAGE_BYTES))?;
    with_scratch(|scratch| {
        let mut overflow = OverflowCollector::new(
            |len, slack| reserve(pool, headroom, len, slack),
            &mut scratch.spill_buffer,
        );
        let outlet = SpillOutlet {
            push: &mut |buffered, pending| overflow.push(buffered, pending),
            next_buffer: Some(&mut scratch.buffer),
        };
        let mut sink = Sink::new(first.as_mut_capacity(), MAX_MESSAGE_BYTES, Some(outlet));
        let outcome = write(&mut sink, &mut scratch.arena);
        let written =
            sink.finish().map_err(|SinkFull| CodecError::TooLarge { limit: MAX_MESSAGE_BYTES })?;
        outcome?;
        if let OutputLocation::InFirstBuffer(len) = written {
            first.set_len(len)?;
            return Ok(first);
        }
        // Return the outgrown buffer first, so that a pool at its memory limit has a better chance of supplying the larger buffer.
        drop(first);
        match overflow.finish() {
            CollectedMessage::InBuffer(buffer) => Ok(buffer),
            CollectedMessage::Spilled(bytes) => copy_to_buffer(pool, headroom, bytes),
        }
    })
}

/// Calls `write` to serialise a message, and returns the bytes in a `Vec`. `allocate(n)` must return an empty vector with a capacity of at
/// least `n`.
#[inline]
pub(crate) fn to_vec<E>(
    mut allocate: impl FnMut(usize) -> Vec<u8>,
    write: impl FnOnce(&mut Sink<'_>, &mut Arena) -> Result<(), E>,
) -> Result<Vec<u8>, VecError<E>> {
    with_scratch(|scratch| {
        let mut overflow = OverflowCollector::new(
            |len, slack| Some(allocate(len + slack)),
            &mut scratch.spill_buffer,
        );
        let outlet = SpillOutlet {
            push: &mut |buffered, pending| overflow.push(buffered, pending),
            next_buffer: None,
        };
        let mut sink = Sink::new(&mut scratch.buffer, MAX_VEC_BYTES, Some(outlet));
        let outcome = write(&mut sink, &mut scratch.arena);
        let written = sink.finish().map_err(|SinkFull| VecError::TooLarge)?;
        outcome.map_err(VecError::Write)?;
        let bytes = match written {
            OutputLocation::InFirstBuffer(len) => &scratch.buffer[..len],
            OutputLocation::ToOutlet => match overflow.finish() {
                CollectedMessage::InBuffer(vector) => return Ok(vector),
                CollectedMessage::Spilled(bytes) => bytes,
            },
        };
        let mut vector = allocate(bytes.len());
        vector.extend_from_slice(bytes);
        Ok(vector)
    })
}

#[inline]
fn acquire(pool: &BufferPool, headroom: usize, len: usize) -> Result<PooledBuffer, CodecError> {
    let mut buffer = pool.acquire(headroom + len)?;
    buffer.set_headroom(headroom)?;
    Ok(buffer)
}

/// Takes a buffer for `headroom + len` bytes from `pool`, without waiting or zeroing new memory. `slack` is the spare capacity wanted.
/// Returns `None` if no buffer is available.
fn reserve(pool: &BufferPool, headroom: usize, len: usize, slack: usize) -> Option<PooledBuffer> {
    let mut buffer = pool.try_reserve(headroom + len, slack).ok()?;
    for _ in 0..headroom {
        buffer.append_reserved(&[0]);
    }
    buffer.set_headroom(headroom).ok()?;
    Some(buffer)
}

fn copy_to_buffer(
    pool: &BufferPool,
    headroom: usize,
    message: &[u8],
) -> Result<PooledBuffer, CodecError> {
    if let Some(mut buffer) = reserve(pool, headroom, message.len(), 0)
        && buffer.try_append(message)
    {
        return Ok(buffer);
    }
    let mut buffer = acquire(pool, headroom, message.len())?;
    buffer.fill_from(message, Reason::Gather);
    Ok(buffer)
}
