//! The writer that serialisers write to: the free part of a buffer and, if the message may grow, chunks behind it.
use std::slice::IterMut;
use std::{fmt, io};

use rkyv::rancor::Source;
use rkyv::ser::{Positional, Writer};
use straightway_buffer::PooledBuffer;

use crate::error::CodecError;
use crate::scratch::{Chunk, chunk_bytes};

/// Writes up to this length are never split between two chunks.
const SHORT_WRITE_BYTES: usize = 256;

/// Takes the bytes written so far and a long write behind them. Returns whether it had room.
pub(crate) type TakeLong<'a> = &'a mut dyn FnMut([&[u8]; 2]) -> bool;

/// Appends to a buffer. Positions count from the end of the earlier contents.
///
/// The bytes are produced here, not copied from another buffer, so they are not counted as copied.
pub struct Sink<'a> {
    /// The memory that is being filled, and the number of bytes in it.
    room: &'a mut [u8],
    at: usize,
    /// The position of the first byte of `room`. It wraps below zero if the archive begins inside `room`.
    room_position: usize,
    /// Bytes written before `room`.
    passed: usize,
    limit: usize,
    full: bool,
    /// The unused chunks, and the size of the used ones.
    chunks: IterMut<'a, Chunk>,
    used_chunk_bytes: usize,
    /// Present until the first room overflows.
    take_long: Option<TakeLong<'a>>,
}

/// A sink has no room for a write.
#[derive(Debug, thiserror::Error)]
#[error("the buffer is full")]
pub(crate) struct Full;

impl Full {
    /// Not inlined, so that the serialisers stay small enough to be inlined themselves.
    #[cold]
    #[inline(never)]
    fn into_error<E: Source>(self) -> E {
        E::new(self)
    }
}

/// Lets `write` append to a buffer, and returns the number of bytes. The buffer does not change on an error.
///
/// # Errors
/// [`CodecError::Full`], and that of `write`.
#[inline]
pub(crate) fn append(
    into: &mut PooledBuffer,
    write: impl FnOnce(&mut Sink<'_>) -> Result<(), CodecError>,
) -> Result<usize, CodecError> {
    let start = into.len();
    let mut sink = Sink::new(&mut into.as_mut_capacity()[start..], &mut [], usize::MAX, None);
    let outcome = write(&mut sink);
    let Ok(len) = sink.finish() else {
        return Err(CodecError::Full { capacity: into.capacity() });
    };
    outcome?;
    into.set_len(start + len)?;
    Ok(len)
}

impl<'a> Sink<'a> {
    /// A sink for at most `limit` bytes, which fills `room` and then one chunk after the other.
    ///
    /// If the write that overflows `room` is longer than all before it, `take_long` gets all bytes so far, and `room` is
    /// filled again from its start. This spares a long text or byte vector the way through the chunks.
    #[inline]
    pub(crate) fn new(
        room: &'a mut [u8],
        chunks: &'a mut [Chunk],
        limit: usize,
        take_long: Option<TakeLong<'a>>,
    ) -> Self {
        Self {
            room,
            at: 0,
            room_position: 0,
            passed: 0,
            limit,
            full: false,
            chunks: chunks.iter_mut(),
            used_chunk_bytes: 0,
            take_long,
        }
    }

    /// Number of bytes written.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.passed + self.at
    }

    /// The number of bytes written, if all of them fitted.
    #[inline]
    pub(crate) fn finish(mut self) -> Result<usize, Full> {
        if let Some(unused) = self.chunks.next() {
            unused.previous_len = self.at;
        }
        if self.full || self.len() > self.limit { Err(Full) } else { Ok(self.len()) }
    }

    /// Makes the next byte position 0, because rkyv aligns by the position in the archive.
    #[inline]
    pub(crate) fn begin_archive(&mut self) {
        self.room_position = self.at.wrapping_neg();
    }

    /// Appends bytes. If they do not fit, [`Self::finish`] reports it.
    #[inline]
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        self.full |= self.put(bytes).is_err();
    }

    #[inline]
    fn put(&mut self, bytes: &[u8]) -> Result<(), Full> {
        let mut end = self.at + bytes.len();
        let room = if let Some(room) = self.room.get_mut(self.at..end) {
            room
        } else if bytes.len() > SHORT_WRITE_BYTES {
            return self.put_long(bytes);
        } else {
            // No call takes the address of a short write, so the compiler can store a struct straight from registers.
            self.next_chunk(bytes.len())?;
            end = bytes.len();
            self.room.get_mut(..end).ok_or(Full)?
        };
        room.copy_from_slice(bytes);
        self.at = end;
        Ok(())
    }

    #[cold]
    fn put_long(&mut self, mut bytes: &[u8]) -> Result<(), Full> {
        if self.len() + bytes.len() <= self.limit
            && bytes.len() > self.at
            && self.take_long.take().is_some_and(|take| take([&self.room[..self.at], bytes]))
        {
            self.pass(self.at + bytes.len());
            return Ok(());
        }
        loop {
            let (front, back) = bytes.split_at(bytes.len().min(self.room.len() - self.at));
            self.room[self.at..][..front.len()].copy_from_slice(front);
            self.at += front.len();
            if back.is_empty() {
                return Ok(());
            }
            self.next_chunk(back.len())?;
            bytes = back;
        }
    }

    /// Moves on to the next chunk, unless `pending` further bytes exceed the limit.
    #[cold]
    fn next_chunk(&mut self, pending: usize) -> Result<(), Full> {
        let fits = self.len() + pending <= self.limit;
        let Some(chunk) = self.chunks.next().filter(|_| fits) else {
            self.full = true;
            return Err(Full);
        };
        if chunk.bytes.is_empty() {
            chunk.bytes = vec![0; chunk_bytes(self.used_chunk_bytes)];
        }
        chunk.previous_len = self.at;
        self.used_chunk_bytes += chunk.bytes.len();
        self.room = &mut chunk.bytes;
        self.take_long = None;
        self.pass(self.at);
        Ok(())
    }

    /// Continues at the start of `room`, behind `len` further bytes.
    fn pass(&mut self, len: usize) {
        self.passed += len;
        self.room_position = self.room_position.wrapping_add(len);
        self.at = 0;
    }
}

impl fmt::Debug for Sink<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sink").field("len", &self.len()).finish_non_exhaustive()
    }
}

impl Positional for Sink<'_> {
    #[inline]
    fn pos(&self) -> usize {
        self.room_position.wrapping_add(self.at)
    }
}

impl<E: Source> Writer<E> for Sink<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), E> {
        // rkyv writes its padding even where there is none.
        if bytes.is_empty() { Ok(()) } else { self.put(bytes).map_err(Full::into_error) }
    }
}

impl io::Write for Sink<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.put(bytes).map_err(|Full| io::ErrorKind::WriteZero.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
