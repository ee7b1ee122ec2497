//! [`BlockReader`]: cuts the body of a response into blocks with their checksums.
use std::ops::Range;

use bytes::Bytes;
use crc_fast::Digest;
use futures_util::StreamExt as _;

use crate::body::delivery::stream::Delivery;
use crate::body::progress::new_checksum;
use crate::cache::response::ProxyBody;
use crate::error::ProxyError;
use crate::shared::transfer::range_tracker::BLOCK_BYTES;
use crate::upstream::OriginError;

pub(super) struct BlockReader {
    body: Delivery,
    /// The bytes of the file that the body has yet to yield.
    pub(super) remaining: Range<u64>,
    unread: Bytes,
    /// The index of the block being read.
    pub(super) current_block: u64,
    /// The running checksum of the current block.
    checksum: Digest,
    /// The bytes of the current block that were read so far and lie in the requested range.
    chunks: Vec<Bytes>,
}

impl BlockReader {
    /// Reads a body that contains `range`, which must be whole blocks of the file. Fails if the body has another
    /// length.
    pub(super) fn new(body: ProxyBody, range: Range<u64>) -> Result<Self, ProxyError> {
        let has_expected_len = |body: &Delivery| {
            body.content_length().is_none_or(|len| len == range.end - range.start)
        };
        let body = body.into_delivery().filter(has_expected_len).ok_or(OriginError::Replaced)?;
        Ok(Self {
            body,
            current_block: range.start / BLOCK_BYTES,
            remaining: range,
            unread: Bytes::new(),
            checksum: new_checksum(),
            chunks: Vec::new(),
        })
    }

    /// Reads the next block, and returns its checksum and the bytes that overlap `range`. The last block is returned only after the body
    /// has ended. Cancel-safe.
    pub(super) async fn next(
        &mut self,
        range: &Range<u64>,
    ) -> Result<(u64, Vec<Bytes>), ProxyError> {
        let end = self.remaining.end.min((self.current_block + 1).saturating_mul(BLOCK_BYTES));
        while self.remaining.start < end {
            if self.unread.is_empty() {
                tokio::task::coop::consume_budget().await;
                self.unread = self.body.next().await.ok_or(OriginError::Replaced)??;
            }
            let chunk = self.unread.split_to(self.index_in_chunk(end, &self.unread));
            self.checksum.update(&chunk);
            let overlap =
                self.index_in_chunk(range.start, &chunk)..self.index_in_chunk(range.end, &chunk);
            if !overlap.is_empty() {
                self.chunks.push(chunk.slice(overlap));
            }
            self.remaining.start += chunk.len() as u64;
        }
        if self.remaining.is_empty()
            && (!self.unread.is_empty() || self.body.next().await.transpose()?.is_some())
        {
            return Err(OriginError::Replaced.into());
        }
        self.current_block += 1;
        Ok((self.checksum.finalize_reset(), std::mem::take(&mut self.chunks)))
    }

    /// Converts a file offset to an index into `chunk`, the chunk at the current read position. The index is clamped to `0..=chunk.len()`.
    fn index_in_chunk(&self, offset: u64, chunk: &[u8]) -> usize {
        chunk
            .len()
            .min(usize::try_from(offset.saturating_sub(self.remaining.start)).unwrap_or(usize::MAX))
    }
}
