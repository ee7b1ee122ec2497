//! [`BlockReader`]: cuts the body of a response into blocks with their checksums.
use std::ops::Range;

use bytes::Bytes;
use crc_fast::Digest;
use futures_util::StreamExt as _;

use crate::body::delivery::stream::Delivery;
use crate::body::progress::new_checksum;
use crate::cache::response::ProxyBody;
use crate::error::ProxyError;
use crate::shared::transfer::range_ledger::BLOCK_BYTES;
use crate::upstream::OriginError;

pub(super) struct BlockReader {
    body: Delivery,
    /// The bytes of the file that the body has yet to yield.
    pub(super) rest: Range<u64>,
    unread: Bytes,
    /// The index of the block being read.
    pub(super) block: u64,
    /// The running checksum of the current block.
    sum: Digest,
    /// The bytes of the current block that were read so far and lie in the requested range.
    pieces: Vec<Bytes>,
}

impl BlockReader {
    /// Reads a body that contains `bytes`, which must be whole blocks of the file. Fails if the body has another
    /// length.
    pub(super) fn new(body: ProxyBody, bytes: Range<u64>) -> Result<Self, ProxyError> {
        let fits = |body: &Delivery| {
            body.content_length().is_none_or(|len| len == bytes.end - bytes.start)
        };
        let body = body.into_delivery().filter(fits).ok_or(OriginError::Replaced)?;
        Ok(Self {
            body,
            block: bytes.start / BLOCK_BYTES,
            rest: bytes,
            unread: Bytes::new(),
            sum: new_checksum(),
            pieces: Vec::new(),
        })
    }

    /// Reads the next block, and returns its checksum and the bytes that overlap `wanted`. The last block is returned only after the body
    /// has ended. Cancel-safe.
    pub(super) async fn next(
        &mut self,
        wanted: &Range<u64>,
    ) -> Result<(u64, Vec<Bytes>), ProxyError> {
        let end = self.rest.end.min((self.block + 1).saturating_mul(BLOCK_BYTES));
        while self.rest.start < end {
            if self.unread.is_empty() {
                tokio::task::coop::consume_budget().await;
                self.unread = self.body.next().await.ok_or(OriginError::Replaced)??;
            }
            let piece = self.unread.split_to(self.index_in_chunk(end, &self.unread));
            self.sum.update(&piece);
            let part =
                self.index_in_chunk(wanted.start, &piece)..self.index_in_chunk(wanted.end, &piece);
            if !part.is_empty() {
                self.pieces.push(piece.slice(part));
            }
            self.rest.start += piece.len() as u64;
        }
        if self.rest.is_empty()
            && (!self.unread.is_empty() || self.body.next().await.transpose()?.is_some())
        {
            return Err(OriginError::Replaced.into());
        }
        self.block += 1;
        Ok((self.sum.finalize_reset(), std::mem::take(&mut self.pieces)))
    }

    /// Converts a file offset to an index into `next`, the chunk at the current read position. The index is clamped to `0..=next.len()`.
    fn index_in_chunk(&self, offset: u64, next: &[u8]) -> usize {
        next.len()
            .min(usize::try_from(offset.saturating_sub(self.rest.start)).unwrap_or(usize::MAX))
    }
}
