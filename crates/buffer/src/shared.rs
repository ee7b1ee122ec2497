//! A packet with any number of readers.
use std::ops::{Bound, Deref, RangeBounds};
use std::sync::Arc;

use bytes::{Buf, Bytes};

use crate::pooled::PooledBuffer;
use crate::store::{SharedBlock, UniqueBlock};

/// An immutable, reference-counted slice of a buffer. Cloning, slicing and dropping allocate nothing, because every pooled buffer already
/// has a reference count. The buffer returns to its pool when the last handle is dropped, on any thread.
///
/// ```
/// use straightway_buffer::{BufferPool, PoolConfig, Reason};
///
/// let pool = BufferPool::new(PoolConfig::packets())?;
/// let mut buffer = pool.acquire(64)?;
/// buffer.fill_from(b"header|payload", Reason::Ingest);
/// let packet = buffer.share();
/// let header = packet.slice(..6);
/// let payload = packet.slice(7..);
/// drop(packet);
/// assert_eq!((&header[..], &payload[..]), (&b"header"[..], &b"payload"[..]));
/// drop(header);
/// let mut unique = payload.try_into_mut().expect("the last reader");
/// unique[0] = b'P';
/// assert_eq!(&unique[..], b"Payload");
/// # Ok::<(), straightway_buffer::BufferError>(())
/// ```
#[derive(Clone, Default)]
pub struct SharedPacket {
    memory: PacketMemory,
    start: usize,
    len: usize,
}

#[derive(Clone, Default)]
enum PacketMemory {
    #[default]
    None,
    Block(SharedBlock),
    /// Memory from the caller, which is never written and never given to a pool.
    Arc(Arc<[u8]>),
}

impl SharedPacket {
    fn new(block: SharedBlock, start: usize, len: usize) -> Self {
        Self { memory: PacketMemory::Block(block), start, len }
    }

    /// Returns a part of the packet, which shares its memory.
    ///
    /// # Panics
    /// If the range ends before it starts, or beyond the packet. [`Self::get`] returns `None` instead.
    #[must_use]
    pub fn slice(&self, range: impl RangeBounds<usize>) -> Self {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        match self.get(bounds) {
            Some(slice) => slice,
            None => panic!("the range {bounds:?} is not within a packet of {} bytes", self.len),
        }
    }

    /// Returns a part of the packet, which shares its memory. `None`: the range is not within the packet.
    pub fn get(&self, range: impl RangeBounds<usize>) -> Option<Self> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.checked_add(1)?,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.checked_add(1)?,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => self.len,
        };
        let len = end.checked_sub(start).filter(|_| end <= self.len)?;
        Some(Self { memory: self.memory.clone(), start: self.start + start, len })
    }

    /// Whether this is the only reader of the memory.
    pub fn is_unique(&self) -> bool {
        match &self.memory {
            PacketMemory::None => true,
            PacketMemory::Block(block) => block.is_unique(),
            PacketMemory::Arc(bytes) => {
                Arc::strong_count(bytes) == 1 && Arc::weak_count(bytes) == 0
            }
        }
    }

    /// Converts the packet into a writable buffer if no other handle shares its memory. Memory before the packet's range becomes headroom
    /// (space for prepending), and memory after it becomes spare capacity.
    ///
    /// # Errors
    /// The packet itself if it has other readers or no memory, or was made from an `Arc<[u8]>`.
    pub fn try_into_mut(self) -> Result<PooledBuffer, Self> {
        let PacketMemory::Block(block) = self.memory else { return Err(self) };
        match block.try_unique() {
            Ok(block) => Ok(PooledBuffer::from_parts(block, self.start, self.len)),
            Err(block) => Err(Self::new(block, self.start, self.len)),
        }
    }

    /// Converts the packet to [`Bytes`] without copying. Creating the handle costs one small allocation.
    pub fn into_bytes(self) -> Bytes {
        if self.is_empty() { Bytes::new() } else { Bytes::from_owner(self) }
    }
}

impl PooledBuffer {
    /// Shares the filled bytes without copying or allocating.
    pub fn share(self) -> SharedPacket {
        let (block, start, len) = self.into_parts();
        SharedPacket::new(block.into_shared(), start, len)
    }
}

/// Takes ownership of the vector's memory without copying. Makes one small allocation for the reference count.
impl From<Vec<u8>> for SharedPacket {
    fn from(vec: Vec<u8>) -> Self {
        let len = vec.len();
        UniqueBlock::from_vec(vec)
            .map_or_else(Self::default, |block| Self::new(block.into_shared(), 0, len))
    }
}

/// Shares the same memory. Nothing is copied or allocated.
impl From<Arc<[u8]>> for SharedPacket {
    fn from(bytes: Arc<[u8]>) -> Self {
        Self { start: 0, len: bytes.len(), memory: PacketMemory::Arc(bytes) }
    }
}

/// Reads from the front. Advancing shortens this handle only, and `copy_to_bytes` shares the memory instead of copying it.
///
/// `reader`, `take` and `chain` consume the packet, so call them on a clone or on `&packet[..]` to keep it.
impl Buf for SharedPacket {
    #[inline]
    fn remaining(&self) -> usize {
        self.len
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        self
    }

    #[inline]
    fn advance(&mut self, len: usize) {
        assert!(len <= self.len, "cannot advance by {len} bytes in a packet of {}", self.len);
        self.start += len;
        self.len -= len;
    }

    fn copy_to_bytes(&mut self, len: usize) -> Bytes {
        let front = self.slice(..len);
        self.advance(len);
        front.into_bytes()
    }
}

impl From<SharedPacket> for Bytes {
    fn from(packet: SharedPacket) -> Self {
        packet.into_bytes()
    }
}

impl From<PooledBuffer> for SharedPacket {
    fn from(buffer: PooledBuffer) -> Self {
        buffer.share()
    }
}

impl Deref for SharedPacket {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        let bytes: &[u8] = match &self.memory {
            PacketMemory::None => &[],
            PacketMemory::Block(block) => block.bytes(),
            PacketMemory::Arc(bytes) => bytes,
        };
        &bytes[self.start..self.start + self.len]
    }
}

impl AsRef<[u8]> for SharedPacket {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl PartialEq for SharedPacket {
    fn eq(&self, other: &Self) -> bool {
        self[..] == other[..]
    }
}

impl Eq for SharedPacket {}

impl std::fmt::Debug for SharedPacket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedPacket").field("len", &self.len).finish_non_exhaustive()
    }
}
