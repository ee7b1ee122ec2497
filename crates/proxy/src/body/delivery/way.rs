//! Chooses how a stored body is read: from in-memory buffers, from the mapped cache file, or as copies.
use std::ops::Range;

use bytes::Bytes;
use straightway_buffer::Reason;
use straightway_cache::{CacheError, Object};

use crate::request::ProxyRequest;

/// The size of one read, in bytes, for a reader that copies.
const COPY_CHUNK_BYTES: u64 = 64 * 1024;

/// How the body of a cached object is read for sending to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BodyReadMode {
    /// The body is read directly from frames, the in-memory buffers in which the cache holds it.
    Framed,
    /// The body is read by reference from the memory-mapped cache file.
    Mapped,
    /// The body is read in short chunks that are safe to access in user space. Chunks that the cache already holds in memory are shared,
    /// and the others are copied.
    Copied,
}

impl BodyReadMode {
    pub(super) fn choose(object: &Object, request: &ProxyRequest, has_checksum: bool) -> Self {
        // This thread may decode or rewrite a document that is streamed.
        if !request.client.takes_mapped || request.is_document_step() {
            Self::Copied
        } else if object.uses_frame_cache() {
            Self::Framed
        } else if has_checksum {
            // Computing a checksum of mapped bytes could block this thread on a disk read, so use a copy.
            Self::Copied
        } else {
            Self::Mapped
        }
    }

    /// Returns the first chunk of `range` if it is available without waiting or copying.
    pub(super) fn try_read(self, object: &Object, range: &Range<u64>) -> Option<Bytes> {
        match self {
            Self::Framed => object.try_next_bytes(range),
            Self::Mapped => {
                let window = mapped_window(object, range);
                object.is_ready(window.clone()).then(|| object.slice(window))?
            }
            Self::Copied => None,
        }
    }

    /// Reads the first chunk of `range`, waiting for the disk if necessary.
    pub(super) async fn read(
        self,
        object: &Object,
        range: Range<u64>,
    ) -> Result<Bytes, CacheError> {
        if self == Self::Framed {
            return object.next_bytes(range).await;
        }
        let window = mapped_window(object, &range);
        if let Some(bytes) = (self == Self::Mapped).then(|| object.slice(window.clone())).flatten()
        {
            return object.prepare(window).await.map(|()| bytes);
        }
        let reason = if object.uses_frame_cache() { Reason::Encrypt } else { Reason::SmallRead };
        let end = range.end.min((range.start + 1).next_multiple_of(COPY_CHUNK_BYTES));
        object.read(range.start..end, reason).await
    }
}

fn mapped_window(object: &Object, range: &Range<u64>) -> Range<u64> {
    range.start..range.end.min(object.window_at(range.start).end)
}
