//! Divides the incoming bytes of a bundle into metadata for the parser and a stream for each blob.
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use straightway_mirrors::bundle::{BundleError, BundleReader, BundleStep};
use straightway_proxy::transfer::{TransferError, TransferStream};
use tokio::task::spawn_blocking;

/// Maximum size of bundle metadata that is parsed inline. Larger input is parsed on a blocking thread.
const MAX_INLINE_PARSE_BYTES: usize = 64 * 1024;

/// The incoming bytes of a bundle. `buffer` holds the unconsumed rest of the last chunk.
pub(super) struct BundleInput<'a> {
    stream: TransferStream<'a>,
    buffer: Bytes,
}

impl<'a> BundleInput<'a> {
    pub(super) fn new(stream: TransferStream<'a>) -> Self {
        Self { stream, buffer: Bytes::new() }
    }

    /// Feeds input to the bundle parser until it reaches the next blob or the end of the bundle.
    pub(super) async fn advance(
        &mut self,
        mut reader: BundleReader,
    ) -> Result<(BundleReader, BundleStep), TransferError> {
        loop {
            let mut bytes = Vec::new();
            while bytes.len() < reader.wanted()
                && let Some(chunk) = self.next((reader.wanted() - bytes.len()) as u64).await?
            {
                bytes.extend_from_slice(&chunk);
            }
            let step;
            (reader, step) = if bytes.len() > MAX_INLINE_PARSE_BYTES {
                let parse_task =
                    spawn_blocking(move || reader.feed(bytes).map(|step| (reader, step)));
                parse_task.await.map_err(|_| TransferError::Interrupted)??
            } else {
                reader.feed(bytes).map(|step| (reader, step))?
            };
            if step != BundleStep::More {
                return Ok((reader, step));
            }
        }
    }

    /// Returns a stream of the bundle's next `len` bytes, which fails if the bundle is truncated.
    pub(super) fn next_bytes(&mut self, len: u64) -> TransferStream<'_> {
        let chunks = stream::try_unfold((self, len), |(input, remaining)| async move {
            if remaining == 0 {
                return Ok(None);
            }
            let chunk = input.next(remaining).await?.ok_or(BundleError::Truncated)?;
            let remaining = remaining - chunk.len() as u64;
            Ok(Some((chunk, (input, remaining))))
        });
        chunks.boxed()
    }

    async fn next(&mut self, max_len: u64) -> Result<Option<Bytes>, TransferError> {
        while self.buffer.is_empty() {
            let Some(bytes) = self.stream.try_next().await? else { return Ok(None) };
            self.buffer = bytes;
        }
        Ok(Some(
            self.buffer.split_to(self.buffer.len().min(max_len.try_into().unwrap_or(usize::MAX))),
        ))
    }
}
