//! [`ChecksummedRange`]: sends bytes that may be unverified, but only after the checksum of their block has been saved.
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http::StatusCode;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

use super::blocks::BlockReader;
use super::file::{CheckedFile, unverified_error};
use super::lead::with_lead;
use super::trickle::{RESERVE_BYTES, with_trickle};
use crate::body::delivery::stream::Delivery;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::error::ProxyError;
use crate::extent::content_range_of;
use crate::ranges::content_range;
use crate::shared::transfer::range_tracker::{BLOCK_BYTES, BlockChecksums, RangeTrackerStage};
use crate::upstream::OriginError;

/// Maximum number of blocks whose checksums are sent to the other members in one batch.
const BATCH_BLOCKS: usize = 16;
/// Maximum time to wait for more blocks after the first block of a batch has been read.
const BATCH_DELAY: Duration = Duration::from_millis(100);

pub(super) struct ChecksummedRange {
    file: CheckedFile,
    requested_bytes: Range<u64>,
    /// The source of the blocks. `None` once all wanted bytes are read.
    blocks: Option<BlockReader>,
    /// The checksums of the blocks read so far. `None` unless the client requested the whole file.
    whole_file_sums: Option<Vec<u64>>,
    /// The memory permits for the last batch of blocks.
    permits: Vec<OwnedSemaphorePermit>,
}

impl ChecksummedRange {
    /// Builds the response for the range `requested_bytes`. An error response from the origin is passed through.
    pub(super) async fn respond(
        file: CheckedFile,
        requested_bytes: Range<u64>,
    ) -> Result<ProxyResponse, ProxyError> {
        let response = Box::pin(Self::open(file.clone(), requested_bytes.clone()));
        let response = with_lead(file, requested_bytes, response).await?;
        let ProxyBody::Stream(body) = response.body else { return Ok(response) };
        Ok(ProxyResponse { body: ProxyBody::Stream(with_trickle(body, RESERVE_BYTES)), ..response })
    }

    /// Like [`Self::respond`], but the body yields all its bytes before it waits for the verification.
    async fn open(
        file: CheckedFile,
        requested_bytes: Range<u64>,
    ) -> Result<ProxyResponse, ProxyError> {
        let end =
            requested_bytes.end.div_ceil(BLOCK_BYTES).saturating_mul(BLOCK_BYTES).min(file.len);
        let aligned_range = requested_bytes.start / BLOCK_BYTES * BLOCK_BYTES..end;
        let is_whole = requested_bytes == (0..file.len);
        let ProxyResponse { mut head, body, result } =
            file.read((!is_whole).then_some(&aligned_range)).await?;
        let response_range = match content_range_of(head.status(), head.headers()) {
            _ if !head.status().is_success() => return Ok(ProxyResponse { head, body, result }),
            Some(part) if part.bytes() == aligned_range => aligned_range,
            None if head.status() == StatusCode::OK => 0..file.len,
            _ => return Err(OriginError::Replaced.into()),
        };
        let blocks = BlockReader::new(body, response_range)?;
        head.headers_mut().remove(CONTENT_LENGTH);
        if !is_whole {
            *head.status_mut() = StatusCode::PARTIAL_CONTENT;
            head.headers_mut().insert(CONTENT_RANGE, content_range(&requested_bytes, file.len));
        }
        let len = requested_bytes.end - requested_bytes.start;
        let range = Self {
            file,
            requested_bytes,
            blocks: Some(blocks),
            whole_file_sums: is_whole.then(Vec::new),
            permits: Vec::new(),
        };
        let chunks = stream::try_unfold(range, |mut range| async move {
            match range.next().await {
                Ok(chunks) => Ok(chunks.map(|chunks| (chunks, range))),
                Err(error) => {
                    range.file.renew_range_refusal().await;
                    Err(error)
                }
            }
        });
        Ok(ProxyResponse {
            head,
            body: ProxyBody::Stream(Delivery::from_batches(chunks, len)),
            result,
        })
    }

    /// Returns the requested bytes of the next batch of blocks, or `None` once the response may finish.
    async fn next(&mut self) -> Result<Option<Vec<Bytes>>, ProxyError> {
        self.permits.clear();
        let Some(mut blocks) = self.blocks.take() else {
            return self.finish().await.map(|()| None);
        };
        let batch = self.read_batch(&mut blocks).await;
        if batch.is_err() {
            self.file.abort_if_corrupt().await?;
        }
        let (block_sums, chunks) = batch?;
        self.blocks = Some(blocks).filter(|blocks| self.wants(blocks.current_block));
        if let Some(sums) = &mut self.whole_file_sums {
            sums.extend(&block_sums.sums);
        }
        // The last batch of a whole-file read needs no recorded checksums, because it arrives only after the digest has matched.
        if self.whole_file_sums.is_none() || self.blocks.is_some() {
            self.file.record_checksums(&block_sums).await?;
        }
        Ok(Some(chunks))
    }

    fn wants(&self, block: u64) -> bool {
        block < self.requested_bytes.end.div_ceil(BLOCK_BYTES)
    }

    async fn read_batch(
        &mut self,
        blocks: &mut BlockReader,
    ) -> Result<(BlockChecksums, Vec<Bytes>), ProxyError> {
        let first_block = blocks.current_block;
        let (sum, mut chunks) = blocks.next(&self.requested_bytes).await?;
        let mut sums = vec![sum];
        let deadline = Instant::now() + BATCH_DELAY;
        while sums.len() < BATCH_BLOCKS
            && self.wants(blocks.current_block)
            && !self.file.is_replicated(first_block)
        {
            let Some(permit) = self.file.try_reserve_block() else {
                break;
            };
            self.permits.push(permit);
            let Ok(read) = timeout_at(deadline, blocks.next(&self.requested_bytes)).await else {
                break;
            };
            let (sum, block_chunks) = read?;
            sums.push(sum);
            chunks.extend(block_chunks);
        }
        Ok((BlockChecksums { first: first_block, sums, are_right: false }, chunks))
    }

    async fn finish(&mut self) -> Result<(), ProxyError> {
        let file = &self.file;
        if let Some(verified_sums) = &self.whole_file_sums {
            if file.stage() == RangeTrackerStage::SentUnverified {
                file.publish(verified_sums).await;
            }
            return Ok(());
        }
        let has_last_byte = self.requested_bytes.end == file.len;
        if file.tracker.borrow().must_await_verification(has_last_byte) {
            file.verify_and_wait().await;
        }
        let may_finish = file.may_finish_range(has_last_byte).await;
        file.abort_if_corrupt().await?;
        if !may_finish {
            return Err(unverified_error());
        }
        Ok(())
    }
}
