//! [`DocumentReader`]: reads the lists and descriptions of a hub into bounded memory, for any number of S3 clients.
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use thiserror::Error;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::error::ProxyError;
use crate::reason::served::ProxyCacheOutcome;

/// Maximum length of a repository's description. It names every file, which takes about 15 MB for 200,000.
pub(super) const MAX_DESCRIPTION_BYTES: usize = 32 << 20;
/// Documents up to this length are exempt from the concurrency limit. Most model documents are shorter, so stalled long downloads do not
/// delay them.
const SHORT_BYTES: usize = 64 << 10;
/// Concurrency limit for reading long documents. It applies separately to reads from the hub and from the cache.
const MAX_CONCURRENT_LONG_READS: usize = 4;
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a document of a hub was not read.
#[derive(Debug, Error)]
pub enum DocumentError {
    /// The request failed, or the response body was incomplete.
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    /// The document is longer than the limit.
    #[error(
        "the hub's description or list of this repository is too long; use ORG/MODEL@COMMIT, or read files by their keys"
    )]
    TooLong,
    /// Too many other long documents were being read, and the wait timed out.
    #[error("too many clients list large repositories; try again")]
    Busy,
}

#[derive(Debug)]
pub(super) struct DocumentReader {
    hub_permits: Semaphore,
    /// Limits concurrent reads of long documents from the cache. Separate from `hub_permits`, so that a stalled hub cannot block reads of
    /// cached documents.
    cache_permits: Semaphore,
}

impl DocumentReader {
    pub(super) fn new() -> Self {
        Self {
            hub_permits: Semaphore::new(MAX_CONCURRENT_LONG_READS),
            cache_permits: Semaphore::new(MAX_CONCURRENT_LONG_READS),
        }
    }

    /// Reads a document into memory. The concurrency permit is released on return, so to keep memory bounded the caller must drop the bytes
    /// before its next `await`.
    pub(super) async fn read(
        &self,
        served: ProxyCacheOutcome,
        max_bytes: usize,
        stated_len: Option<usize>,
        mut body: impl Stream<Item = Result<Bytes, ProxyError>> + Unpin,
    ) -> Result<Bytes, DocumentError> {
        let permits = if served.is_from_cache() { &self.cache_permits } else { &self.hub_permits };
        let mut document = Vec::new();
        let mut permit = None;
        loop {
            // Apply the limits to the stated length before reading, because the first chunk may already be the whole document.
            let len = document.len().max(stated_len.unwrap_or_default());
            if len > max_bytes {
                return Err(DocumentError::TooLong);
            }
            if len > SHORT_BYTES && permit.is_none() {
                let acquired = timeout(PERMIT_TIMEOUT, permits.acquire()).await;
                permit = Some(acquired.map_err(|_| DocumentError::Busy)?);
            }
            let Some(chunk) = body.next().await else { return Ok(document.into()) };
            document.extend_from_slice(&chunk?);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, stream};

    use super::*;

    const MAX: usize = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn only_a_few_long_documents_are_in_memory_at_a_time() {
        let reader = DocumentReader::new();
        let body = |len: usize| stream::iter([Ok(Bytes::from(vec![0; len]))]);
        let mut stalled = Vec::new();
        for _ in 0..MAX_CONCURRENT_LONG_READS {
            let mut reading = Box::pin(reader.read(
                ProxyCacheOutcome::Miss,
                MAX,
                None,
                body(SHORT_BYTES + 1).chain(stream::pending()),
            ));
            assert!(reading.as_mut().now_or_never().is_none());
            stalled.push(reading);
        }
        assert!(reader.read(ProxyCacheOutcome::Miss, MAX, None, body(SHORT_BYTES)).await.is_ok());
        assert!(matches!(
            reader.read(ProxyCacheOutcome::Miss, MAX, None, body(SHORT_BYTES + 1)).await,
            Err(DocumentError::Busy)
        ));
        let stated =
            reader.read(ProxyCacheOutcome::Miss, MAX, Some(SHORT_BYTES + 1), body(0)).await;
        assert!(matches!(stated, Err(DocumentError::Busy)));
        assert!(
            reader.read(ProxyCacheOutcome::Hit, MAX, None, body(SHORT_BYTES + 1)).await.is_ok()
        );
        stalled.pop();
        assert!(
            reader.read(ProxyCacheOutcome::Miss, MAX, None, body(SHORT_BYTES + 1)).await.is_ok()
        );
        let too_long = reader.read(ProxyCacheOutcome::Miss, MAX, None, body(MAX + 1)).await;
        assert!(matches!(too_long, Err(DocumentError::TooLong)));
    }
}
