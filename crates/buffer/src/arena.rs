//! Many packets in one buffer.
use crate::error::BufferError;
use crate::pooled::PooledBuffer;
use crate::shared::SharedPacket;

/// Builds a batch of packets in one buffer, one after the other.
///
/// ```
/// use straightway_buffer::{Arena, BufferPool, PoolConfig};
///
/// let pool = BufferPool::new(PoolConfig::packets())?;
/// let mut arena = Arena::new(pool.acquire(64 * 1024)?);
/// for n in 0..32u8 {
///     arena.reserve(1400)?.fill(n);
/// }
/// let batch = arena.finish();
/// let third = batch.get(2).expect("there");
/// assert_eq!((batch.len(), third.len(), third[0]), (32, 1400, 2));
/// drop(third);
/// let again = batch.recycle().expect("no packet is in use any more");
/// assert_eq!(again.remaining(), 64 * 1024);
/// # Ok::<(), straightway_buffer::BufferError>(())
/// ```
#[derive(Debug)]
pub struct Arena {
    buffer: PooledBuffer,
    /// The end offset of each packet.
    ends: Vec<usize>,
}

impl Arena {
    /// Creates an empty arena that stores its packets in `buffer`.
    pub fn new(mut buffer: PooledBuffer) -> Self {
        buffer.clear();
        Self { buffer, ends: Vec::new() }
    }

    /// Reserves `len` bytes for the next packet. The caller must overwrite the whole slice, which may contain old data.
    ///
    /// # Errors
    /// Returns [`BufferError::BeyondCapacity`] if the packet does not fit.
    pub fn reserve(&mut self, len: usize) -> Result<&mut [u8], BufferError> {
        let start = self.buffer.len();
        let capacity = self.buffer.capacity();
        let end = start.checked_add(len).ok_or(BufferError::BeyondCapacity { len, capacity })?;
        self.check_count(len)?;
        self.buffer.set_len(end)?;
        self.ends.push(end);
        Ok(&mut self.buffer[start..])
    }

    /// Calls `build` to write the next packet into the remaining space and return its length.
    ///
    /// # Errors
    /// [`BufferError::BeyondCapacity`] if the returned length exceeds the space, or the error of `build`. The arena
    /// does not change then.
    pub fn push_with<E: From<BufferError>>(
        &mut self,
        build: impl FnOnce(&mut [u8]) -> Result<usize, E>,
    ) -> Result<(), E> {
        let start = self.buffer.len();
        let len = build(&mut self.buffer.as_mut_capacity()[start..])?;
        self.check_count(len)?;
        self.buffer.set_len(start.saturating_add(len))?;
        self.ends.push(start + len);
        Ok(())
    }

    /// Limits the number of packets to one per byte of capacity, so that empty packets cannot be added indefinitely. `len` is used only in
    /// the error.
    fn check_count(&self, len: usize) -> Result<(), BufferError> {
        let capacity = self.buffer.capacity();
        if self.ends.len() < capacity {
            Ok(())
        } else {
            Err(BufferError::BeyondCapacity { len, capacity })
        }
    }

    /// Number of bytes that are free for further packets.
    pub fn remaining(&self) -> usize {
        self.buffer.remaining()
    }

    /// Turns the arena into a read-only batch whose packets can be shared.
    pub fn finish(self) -> ArenaBatch {
        ArenaBatch { memory: self.buffer.share(), ends: self.ends }
    }
}

/// The packets of a finished [`Arena`].
#[derive(Debug)]
pub struct ArenaBatch {
    memory: SharedPacket,
    ends: Vec<usize>,
}

impl ArenaBatch {
    /// The packet with this index. It shares the arena's memory.
    pub fn get(&self, n: usize) -> Option<SharedPacket> {
        let start = n.checked_sub(1).map_or(Some(0), |before| self.ends.get(before).copied())?;
        self.memory.get(start..*self.ends.get(n)?)
    }

    /// All packets in order.
    pub fn iter(&self) -> impl Iterator<Item = SharedPacket> {
        (0..self.ends.len()).filter_map(|n| self.get(n))
    }

    /// Number of packets.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether the batch has no packets.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Converts the batch back into an empty arena, reusing its memory.
    ///
    /// # Errors
    /// Returns the unchanged batch if any of its packets is still in use.
    pub fn recycle(self) -> Result<Arena, Self> {
        let Self { memory, mut ends } = self;
        match memory.try_into_mut() {
            Ok(mut buffer) => {
                buffer.clear();
                ends.clear();
                Ok(Arena { buffer, ends })
            }
            Err(memory) => Err(Self { memory, ends }),
        }
    }
}
