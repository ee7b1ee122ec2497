//! [`NotedRange`]: sends bytes that may be unverified, each after the checksum of its block is in the ledger.
use std::ops::Range;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::StatusCode;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE};
use tokio::time::Instant;

use super::blocks::BlockReader;
use super::file::CheckedFile;
use super::trickle::trickling;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::error::ProxyError;
use crate::extent::part_of;
use crate::ranges::content_range;
use crate::shared::transfer::range_ledger::{
    BLOCK_BYTES, BlockSums, LedgerStage, MAX_SUMS, RangeLedger,
};
use crate::upstream::OriginError;

pub(super) struct NotedRange {
    file: CheckedFile,
    wanted: Range<u64>,
    /// `None`: all wanted bytes are read.
    blocks: Option<BlockReader>,
    /// The checksums that the other members lack.
    untold: BlockSums,
}

impl NotedRange {
    /// A 206 with the wanted bytes, or the origin's failure.
    pub(super) async fn respond(
        file: CheckedFile,
        wanted: Range<u64>,
    ) -> Result<ProxyResponse, ProxyError> {
        let end = wanted.end.div_ceil(BLOCK_BYTES).saturating_mul(BLOCK_BYTES).min(file.len);
        let widened = wanted.start / BLOCK_BYTES * BLOCK_BYTES..end;
        let ProxyResponse { mut head, body, result } = file.read(Some(&widened)).await?;
        let bytes = match part_of(head.status(), head.headers()) {
            _ if !head.status().is_success() => return Ok(ProxyResponse { head, body, result }),
            Some(part) if part.bytes() == widened => widened,
            None if head.status() == StatusCode::OK => 0..file.len,
            _ => return Err(OriginError::Replaced.into()),
        };
        let untold = BlockSums { first: bytes.start / BLOCK_BYTES, ..BlockSums::default() };
        let blocks = Some(BlockReader::new(body, bytes)?);
        // The client may keep the start of a range that breaks off, and get the rest from another member.
        if file.stage() == LedgerStage::Unused {
            file.ledger.send_modify(RangeLedger::open);
            file.exchange(&untold).await;
        }
        *head.status_mut() = StatusCode::PARTIAL_CONTENT;
        head.headers_mut().remove(CONTENT_LENGTH);
        head.headers_mut().insert(CONTENT_RANGE, content_range(&wanted, file.len));
        let len = wanted.end - wanted.start;
        let pieces =
            stream::try_unfold(Self { file, wanted, blocks, untold }, |mut range| async move {
                Ok(range.next().await?.map(|pieces| (pieces, range)))
            });
        Ok(ProxyResponse { head, body: ProxyBody::Stream(trickling(pieces.boxed(), len)), result })
    }

    /// The wanted bytes of the next block. `None`: the range may end.
    async fn next(&mut self) -> Result<Option<Vec<Bytes>>, ProxyError> {
        let Some(blocks) = &mut self.blocks else { return self.finish().await.map(|()| None) };
        let block = blocks.rest.start / BLOCK_BYTES;
        let read = blocks.next(&self.wanted).await;
        self.blocks.take_if(|blocks| blocks.rest.start >= self.wanted.end);
        if let Ok((sum, _)) = read {
            self.file.ledger.send_modify(|ledger| ledger.note(block, sum, Instant::now()));
            self.untold.sums.push(sum);
        }
        self.file.cut_if_wrong().await?;
        if self.untold.sums.len() == MAX_SUMS {
            self.tell_members().await;
        }
        Ok(Some(read?.1))
    }

    async fn tell_members(&mut self) {
        if self.file.stage() == LedgerStage::Open {
            self.file.exchange(&self.untold).await;
        }
        self.untold.first += self.untold.sums.len() as u64;
        self.untold.sums.clear();
    }

    async fn finish(&mut self) -> Result<(), ProxyError> {
        self.tell_members().await;
        let file = &self.file;
        let is_held_back = file.ledger.borrow().holds_back(self.wanted.end == file.len);
        if is_held_back {
            file.settle().await;
        }
        file.cut_if_wrong().await?;
        if is_held_back && file.stage() != LedgerStage::Settled {
            return Err(OriginError::Broken(
                "the file broke off before it could be verified".into(),
            )
            .into());
        }
        Ok(())
    }
}
