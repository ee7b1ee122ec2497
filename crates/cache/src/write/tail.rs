//! The bytes of a body that follow its last whole chunk.
use std::ops::Deref;

use bytes::Bytes;
use straightway_buffer::{LargeBufferPool, PooledBuffer, Reason};

use crate::error::CacheError;
use crate::format::units::BLOCK;

/// The bytes of a body after its last whole chunk. They begin at an address that is aligned for the device.
#[derive(Debug)]
pub(crate) enum BodyTail {
    /// Bytes copied into an exclusively owned buffer, which can be appended to.
    Owned(PooledBuffer),
    /// A read-only view of a shared buffer, such as one supplied by the caller.
    Shared(Bytes),
}

impl Default for BodyTail {
    fn default() -> Self {
        Self::Shared(Bytes::new())
    }
}

impl Deref for BodyTail {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Owned(buffer) => buffer,
            Self::Shared(bytes) => bytes,
        }
    }
}

impl BodyTail {
    pub(crate) fn into_bytes(self) -> Bytes {
        match self {
            Self::Owned(buffer) => buffer.freeze(),
            Self::Shared(bytes) => bytes,
        }
    }

    /// Appends this tail, `trailer` and zero padding to `buffers`, ending at a block boundary. For a [`Self::Shared`] tail, only the last
    /// partial block is copied.
    pub(super) fn append_padded(
        self,
        trailer: &[u8],
        pool: &LargeBufferPool,
        buffers: &mut Vec<Bytes>,
    ) -> Result<(), CacheError> {
        let mut last_buffer = match self {
            Self::Owned(buffer) => buffer,
            Self::Shared(mut blocks) => {
                let partial_block = blocks.split_off(blocks.len() / BLOCK * BLOCK);
                buffers.extend(Some(blocks).filter(|blocks| !blocks.is_empty()));
                let mut last_buffer = pool.acquire(BLOCK)?;
                last_buffer.fill_from(&partial_block, Reason::Ingest);
                last_buffer
            }
        };
        let copied_bytes = last_buffer.fill_from(trailer, Reason::Checksums);
        if copied_bytes < trailer.len() {
            let mut next_buffer = pool.acquire(trailer.len() - copied_bytes)?;
            next_buffer.fill_from(&trailer[copied_bytes..], Reason::Checksums);
            buffers.push(std::mem::replace(&mut last_buffer, next_buffer).freeze());
        }
        let filled_len = last_buffer.len();
        last_buffer.set_len(filled_len.next_multiple_of(BLOCK))?;
        last_buffer[filled_len..].fill(0);
        buffers.push(last_buffer.freeze());
        Ok(())
    }
}
