//! Writes a message of unknown length in one pass, into a pooled buffer or a vector.
//!
//! Bytes that outgrow the first buffer go to the thread's chunks. When the length is known, they are gathered in one buffer
//! of that length. So a value is serialised once, and no buffer is allocated only to be outgrown.
use std::iter;

use rkyv::ser::allocator::Arena;
use straightway_buffer::{BufferError, BufferPool, PooledBuffer, Reason, count_copied};

use crate::error::CodecError;
use crate::scratch::{Chunk, with_scratch};
use crate::sink::{Full, Sink};

/// Size of the first buffer when the length is unknown.
pub(crate) const FIRST_BUFFER_BYTES: usize = 512;
/// Largest message in a pooled buffer.
pub(crate) const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// Largest message in a vector. rkyv panics if a pointer spans more.
pub(crate) const MAX_VEC_BYTES: usize = i32::MAX as usize;

/// Why a message could not be written to a vector.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VecError<E> {
    #[error("the message has more than {MAX_VEC_BYTES} bytes; split it")]
    TooLarge,
    #[error("{0}")]
    Write(E),
}

/// Lets `write` fill a buffer of the pool, with `headroom` in front. `hint` is the expected length.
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
    let first_len = hint.clamp(64, MAX_MESSAGE_BYTES);
    let mut first = with_headroom(pool.acquire(headroom + first_len), headroom)?;
    with_scratch(|scratch| {
        let mut long = None;
        let mut take_long = |pieces: [&[u8]; 2]| {
            let buffer = with_headroom(pool.try_acquire(headroom + with_slack(pieces)), headroom);
            long = buffer.and_then(|buffer| filled(buffer, pieces)).ok();
            long.is_some()
        };
        let room = first.as_mut_capacity();
        let mut sink =
            Sink::new(room, &mut scratch.chunks, MAX_MESSAGE_BYTES, Some(&mut take_long));
        let outcome = write(&mut sink, &mut scratch.arena);
        let len =
            sink.finish().map_err(|Full| CodecError::TooLarge { limit: MAX_MESSAGE_BYTES })?;
        outcome?;
        if len > first.capacity() {
            return gather(pool, headroom, long, first, &scratch.chunks, len);
        }
        first.set_len(len)?;
        Ok(first)
    })
}

/// Lets `write` fill a vector. `allocate` returns an empty vector with at least the given capacity.
#[inline]
pub(crate) fn to_vec<E>(
    mut allocate: impl FnMut(usize) -> Vec<u8>,
    write: impl FnOnce(&mut Sink<'_>, &mut Arena) -> Result<(), E>,
) -> Result<Vec<u8>, VecError<E>> {
    with_scratch(|scratch| {
        let mut long = Vec::new();
        let mut take_long = |pieces: [&[u8]; 2]| {
            long = allocate(with_slack(pieces));
            for piece in pieces {
                long.extend_from_slice(piece);
            }
            true
        };
        let mut sink =
            Sink::new(&mut scratch.first, &mut scratch.chunks, MAX_VEC_BYTES, Some(&mut take_long));
        let outcome = write(&mut sink, &mut scratch.arena);
        let len = sink.finish().map_err(|Full| VecError::TooLarge)?;
        outcome.map_err(VecError::Write)?;
        if let Some(short) = scratch.first.get(..len) {
            let mut vector = allocate(len);
            vector.extend_from_slice(short);
            return Ok(vector);
        }
        let rest = pieces(&scratch.first, &scratch.chunks, len - long.len());
        if len <= long.capacity() {
            return Ok(extended(long, rest));
        }
        Ok(extended(allocate(len), iter::once(&long[..]).chain(rest)))
    })
}

/// Joins a message of `len` bytes, which continues from `long` in `first` and then in the chunks.
fn gather(
    pool: &BufferPool,
    headroom: usize,
    mut long: Option<PooledBuffer>,
    mut first: PooledBuffer,
    chunks: &[Chunk],
    len: usize,
) -> Result<PooledBuffer, CodecError> {
    let rest_len = len - long.as_deref().map_or(0, <[u8]>::len);
    let rest = pieces(first.as_mut_capacity(), chunks, rest_len);
    if let Some(long) = long.take_if(|long| len <= long.capacity()) {
        return filled(long, rest);
    }
    let all = long.as_deref().into_iter().chain(rest);
    if let Ok(buffer) = with_headroom(pool.try_acquire(headroom + len), headroom) {
        return filled(buffer, all);
    }
    // A pool at its limit may have room once it has the smaller buffers back.
    let message = extended(Vec::with_capacity(len), all);
    drop((long, first));
    filled(with_headroom(pool.acquire(headroom + len), headroom)?, [&message[..]])
}

#[inline]
fn with_headroom(
    acquired: Result<PooledBuffer, BufferError>,
    headroom: usize,
) -> Result<PooledBuffer, CodecError> {
    let mut buffer = acquired?;
    buffer.set_headroom(headroom)?;
    Ok(buffer)
}

/// Room for a long write, the bytes before it, and the few fields that usually follow.
fn with_slack([earlier, long]: [&[u8]; 2]) -> usize {
    earlier.len() + long.len() + (long.len() / 64).max(256)
}

/// The first `len` bytes of the first buffer and the chunks.
fn pieces<'a>(
    first: &'a [u8],
    chunks: &'a [Chunk],
    mut len: usize,
) -> impl Iterator<Item = &'a [u8]> {
    let memory = iter::once(first).chain(chunks.iter().map(|chunk| &chunk.bytes[..]));
    memory.zip(chunks).map_while(move |(memory, next)| {
        (len > 0).then(|| {
            len -= next.previous_len;
            &memory[..next.previous_len]
        })
    })
}

/// Appends pieces to a buffer that has room for them.
fn filled<'a>(
    mut buffer: PooledBuffer,
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> Result<PooledBuffer, CodecError> {
    let start = buffer.len();
    let mut end = start;
    let room = buffer.as_mut_capacity();
    for piece in pieces {
        room[end..][..piece.len()].copy_from_slice(piece);
        end += piece.len();
    }
    count_copied(end - start, Reason::Gather);
    buffer.set_len(end)?;
    Ok(buffer)
}

fn extended<'a>(mut vector: Vec<u8>, pieces: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    for piece in pieces {
        vector.extend_from_slice(piece);
    }
    vector
}
