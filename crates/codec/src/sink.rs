//! The writer used by serialisers. It fills a buffer, and can flush the buffer to a callback if the message outgrows it.
use std::sync::atomic::{Ordering, compiler_fence};
use std::{fmt, io};

use rkyv::ser::{Positional, Writer};
use straightway_buffer::PooledBuffer;

use crate::error::CodecError;

/// Size of the staging buffer for long messages. It fits in the L1 cache, and is cheap to flush.
pub(crate) const BUFFER_BYTES: usize = 4096;
/// Maximum length of a short write. When a write does not fit into the buffer, a short one is buffered after a flush, and a longer one goes
/// directly to the [`SpillOutlet`].
const SHORT_WRITE_BYTES: usize = 256;

/// The writer through which rkyv and `serde_json` append a message to a buffer. Positions do not count bytes that the buffer held before.
///
/// Writes are not recorded in the copy statistics, because the serialiser produces the bytes rather than copying them from another buffer.
pub struct Sink<'a> {
    buffer: &'a mut [u8],
    /// Number of filled bytes in `buffer`. It is a `u32`, so that the compiler knows that adding a slice's length to it cannot overflow a
    /// 64-bit `usize`.
    filled: u32,
    /// The offset of `buffer[0]` relative to the start of the archive. It is negative (wrapped) if the archive starts inside `buffer`.
    buffer_position: usize,
    /// Number of bytes already flushed to the [`SpillOutlet`].
    spilled: usize,
    limit: usize,
    stage: Stage,
    outlet: Option<SpillOutlet<'a>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    InFirstBuffer,
    Spilling,
    /// A write did not fit, and all further ones are dropped.
    Full,
}

/// The destination to which a [`Sink`] flushes its bytes when its buffer is full.
pub(crate) struct SpillOutlet<'a> {
    /// The flush callback. Its arguments are the buffered bytes and the bytes of the write that did not fit into the buffer.
    pub(crate) push: &'a mut dyn FnMut(&[u8], &[u8]),
    /// The buffer to switch to once the sink's first buffer is full, because the first may be tiny.
    pub(crate) next_buffer: Option<&'a mut [u8; BUFFER_BYTES]>,
}

/// Where a finished sink's bytes are: in its first buffer, or flushed to its [`SpillOutlet`].
pub(crate) enum OutputLocation {
    InFirstBuffer(usize),
    ToOutlet,
}

/// A sink had no room for a write.
pub(crate) struct SinkFull;

/// Calls `write` with a sink that appends to `into`, and returns the number of bytes appended. On an error, `into` is unchanged.
///
/// # Errors
/// [`CodecError::Full`], and that of `write`.
#[inline]
pub(crate) fn append(
    into: &mut PooledBuffer,
    write: impl FnOnce(&mut Sink<'_>) -> Result<(), CodecError>,
) -> Result<usize, CodecError> {
    let start = into.len();
    let mut sink = Sink::new(&mut into.as_mut_capacity()[start..], usize::MAX, None);
    let outcome = write(&mut sink);
    let Ok(OutputLocation::InFirstBuffer(len)) = sink.finish() else {
        return Err(CodecError::Full { capacity: into.capacity() });
    };
    outcome?;
    into.set_len(start + len)?;
    Ok(len)
}

#[expect(clippy::cast_possible_truncation, reason = "an offset in the buffer has 32 bits")]
impl<'a> Sink<'a> {
    /// Creates a sink for at most `limit` bytes. `outlet` takes the bytes that overflow `buffer`. Without an outlet, the output must fit
    /// into `buffer` and into 4 GiB.
    #[inline]
    pub(crate) fn new(buffer: &'a mut [u8], limit: usize, outlet: Option<SpillOutlet<'a>>) -> Self {
        let usable_len = buffer.len().min(u32::MAX as usize);
        let buffer = &mut buffer[..usable_len];
        let stage = Stage::InFirstBuffer;
        Self { buffer, filled: 0, buffer_position: 0, spilled: 0, limit, stage, outlet }
    }

    /// Number of bytes written.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.spilled + self.filled()
    }

    #[inline]
    fn filled(&self) -> usize {
        self.filled as usize
    }

    /// Ends the message, and returns where its bytes are. If some were flushed to the [`SpillOutlet`], flushes the rest too.
    #[inline]
    pub(crate) fn finish(&mut self) -> Result<OutputLocation, SinkFull> {
        if self.stage == Stage::InFirstBuffer && self.filled() <= self.limit {
            return Ok(OutputLocation::InFirstBuffer(self.filled()));
        }
        self.spill(&[]);
        if self.stage == Stage::Full { Err(SinkFull) } else { Ok(OutputLocation::ToOutlet) }
    }

    /// Starts a new archive by resetting the write position to 0. rkyv computes alignment from this position.
    #[inline]
    pub(crate) fn begin_archive(&mut self) {
        self.buffer_position = self.filled().wrapping_neg();
    }

    /// Appends `bytes`. If they do not fit, the error is deferred until [`Self::finish`].
    ///
    /// Returning an error here would make rkyv's functions too large to inline, and encoding would take 50% longer.
    #[inline]
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        let start = self.filled();
        let end = start + bytes.len();
        let room = if let Some(room) = self.buffer.get_mut(start..end) {
            self.filled = end as u32;
            room
        } else if bytes.len() > SHORT_WRITE_BYTES {
            return self.spill(bytes);
        } else if let Some(room) = self.spill_and_reserve(bytes.len()) {
            // Copy a short write here instead of passing it to `spill`. Its address then never escapes, so the compiler can store a struct
            // straight from registers.
            &mut room[..bytes.len()]
        } else {
            return;
        };
        if bytes.len() == 8 {
            // rkyv has just stored a string's length and offset separately, so one load of both would stall store forwarding. The fence
            // only stops the compiler from merging the two copies.
            room[..4].copy_from_slice(&bytes[..4]);
            compiler_fence(Ordering::Release);
            room[4..].copy_from_slice(&bytes[4..]);
        } else {
            room.copy_from_slice(bytes);
        }
    }

    /// Flushes the buffer, and reserves its first `len` bytes for the caller to fill. Returns the start of the buffer, or `None` if the
    /// sink is full.
    #[cold]
    fn spill_and_reserve(&mut self, len: usize) -> Option<&mut [u8; SHORT_WRITE_BYTES]> {
        self.spill(&[]);
        let room = self.buffer.first_chunk_mut()?;
        self.filled = len as u32;
        Some(room)
    }

    /// Flushes the buffered bytes and then `pending` to the [`SpillOutlet`], unless they exceed the sink's size limit.
    #[cold]
    fn spill(&mut self, pending: &[u8]) {
        let len = self.filled() + pending.len();
        let fits = self.stage != Stage::Full && self.spilled + len <= self.limit;
        if let Some(outlet) = self.outlet.as_mut().filter(|_| fits) {
            (outlet.push)(&self.buffer[..self.filled as usize], pending);
            if let Some(next_buffer) = outlet.next_buffer.take() {
                self.buffer = next_buffer;
            }
            self.buffer_position = self.buffer_position.wrapping_add(len);
            self.stage = Stage::Spilling;
        } else {
            // The sink is full, but the serialiser keeps running because the error is deferred. Freeze the position at a nearby value that
            // satisfies every alignment and stays in range of rkyv's relative pointers.
            self.buffer_position = self.pos().next_multiple_of(BUFFER_BYTES);
            self.buffer = &mut [];
            self.stage = Stage::Full;
        }
        self.spilled += len;
        self.filled = 0;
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
        self.buffer_position.wrapping_add(self.filled())
    }
}

impl<E> Writer<E> for Sink<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), E> {
        // Skip empty writes, which rkyv makes whenever a value needs no padding.
        if !bytes.is_empty() {
            self.append(bytes);
        }
        Ok(())
    }
}

impl io::Write for Sink<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.append(bytes);
        if self.stage == Stage::Full { Err(io::ErrorKind::WriteZero.into()) } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
