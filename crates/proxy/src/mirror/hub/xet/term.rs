//! Streams one byte range (*term*) of a file in Xet's chunk format.
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use crc_fast::Digest;
use futures_util::stream;
use straightway_mirrors::{XET_CHUNK_BYTES, XetTermLayout, chunk_header};

use super::check::{OpenWholeFile, XetFileVerifier, read_up_to};
use super::holder::FilePart;
use crate::body::delivery::stream::Delivery;
use crate::body::progress::new_checksum;
use crate::error::ProxyError;
use crate::upstream::OriginError;

struct TermReader {
    part: FilePart,
    buffer: Bytes,
    /// The bytes of the file that are still to be sent.
    remaining: Range<u64>,
    /// The offset in the file at which the current chunk ends.
    chunk_end: u64,
    checksum: Digest,
    check: Arc<XetFileVerifier>,
    list_id: u64,
    term: u64,
    /// Taken if the term does not match its checksum.
    open_file: Option<OpenWholeFile>,
}

/// Streams one term (a byte range of the file) in Xet's chunk format. If the bytes do not match the checksum from `check`, the stream fails
/// instead of sending its last bytes. `list_id` is the ID of the download's checksum list.
pub(super) fn stream_term(
    part: FilePart,
    layout: XetTermLayout,
    term: u64,
    check: Arc<XetFileVerifier>,
    list_id: u64,
    open_file: OpenWholeFile,
) -> Delivery {
    let remaining = layout.bytes(term);
    let checksum = new_checksum();
    let reader = TermReader {
        part,
        buffer: Bytes::new(),
        chunk_end: remaining.start,
        remaining,
        checksum,
        check,
        list_id,
        term,
        open_file: Some(open_file),
    };
    let chunks = stream::try_unfold(Box::new(reader), |mut reader| async move {
        Ok(reader.next().await?.map(|bytes| (bytes, reader)))
    });
    Delivery::from_stream(chunks, Some(layout.framed_bytes(term)))
}

impl TermReader {
    async fn next(&mut self) -> Result<Option<Bytes>, ProxyError> {
        let Self { part, buffer, remaining, .. } = self;
        if remaining.is_empty() {
            return Ok(None);
        }
        // Skip any bytes before the range, because the storage server may have ignored the `Range` header.
        while part.start < remaining.start {
            part.start += read_up_to(&mut part.body, buffer, remaining.start - part.start)
                .await?
                .len() as u64;
        }
        if remaining.start == self.chunk_end {
            self.chunk_end = remaining.end.min(remaining.start + XET_CHUNK_BYTES);
            return Ok(Some(chunk_header(self.chunk_end - remaining.start).to_vec().into()));
        }
        let bytes = read_up_to(&mut part.body, buffer, self.chunk_end - remaining.start).await?;
        self.checksum.update(&bytes);
        remaining.start += bytes.len() as u64;
        part.start = remaining.start;
        if remaining.is_empty() {
            let expected = self.check.wait_for_checksum(self.list_id, self.term).await;
            if expected.ok_or(OriginError::WrongDigest)? != self.checksum.finalize() {
                if let Some(open_file) = self.open_file.take() {
                    self.check.verify_to_end(open_file);
                }
                return Err(OriginError::WrongDigest.into());
            }
        }
        Ok(Some(bytes))
    }
}
