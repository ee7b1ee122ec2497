//! [`SharedBody`]: a body that clients read while it is being downloaded into the cache.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use http::header::ETAG;
use straightway_arrival::{Arrival, MemoryRetentionGuard, Reader};
use straightway_cache::{CacheError, Object};
use straightway_caching::Stored;

use super::purge_mark::PurgeMark;
use crate::store::responses::ResponseStore;

/// If a reader starts more than this many bytes ahead of a running download, a separate origin request is faster than waiting.
const FAR_AHEAD_BYTES: u64 = 16 << 20;

/// A response body, or one slice of it, that several clients can read while it is being downloaded into the cache.
#[derive(Debug)]
pub(crate) struct SharedBody {
    /// No other download of this process has the same number.
    pub(crate) id: u64,
    /// The head of the response, as it is stored.
    pub(crate) head: Arc<Stored>,
    /// The length of this body, if it is known.
    pub(crate) len: Option<u64>,
    arrival: Arc<Arrival>,
    purge_mark: Arc<PurgeMark>,
    store: ResponseStore,
    cache_key: String,
    is_invalid: AtomicBool,
}

impl SharedBody {
    /// Creates the shared handle for a body that is being written to the cache under `cache_key`.
    pub(crate) fn new(
        head: Arc<Stored>,
        len: Option<u64>,
        arrival: Arc<Arrival>,
        purge_mark: Arc<PurgeMark>,
        store: ResponseStore,
        cache_key: String,
    ) -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            head,
            len,
            arrival,
            purge_mark,
            store,
            cache_key,
            is_invalid: AtomicBool::new(false),
        }
    }

    pub(crate) fn cache_key(&self) -> &str {
        &self.cache_key
    }

    /// Creates a reader for `start..end`. Pass `None` for `end` if the length is unknown.
    pub(crate) fn reader(&self, start: u64, end: Option<u64>) -> Reader {
        self.arrival.reader(start, end)
    }

    /// Returns the whole body if it is complete and buffered as a single chunk.
    pub(crate) fn whole(&self) -> Option<Bytes> {
        self.arrival.complete_body()
    }

    /// Returns a guard that holds the buffered bytes and all future bytes in memory for a later reader. The buffer is unbounded, so the
    /// caller must limit the body's length.
    pub(crate) fn retain_bytes(&self) -> MemoryRetentionGuard {
        self.arrival.keep()
    }

    pub(crate) fn received_bytes(&self) -> u64 {
        self.arrival.arrived()
    }

    /// Whether `offset` is so far beyond the received bytes that a separate request would be faster than waiting.
    pub(crate) fn is_far_ahead(&self, offset: u64) -> bool {
        offset > self.received_bytes().saturating_add(FAR_AHEAD_BYTES)
    }

    /// Whether the transfer has ended, either completely or with an error.
    pub(crate) fn has_ended(&self) -> bool {
        self.arrival.has_ended() || self.len == Some(self.received_bytes())
    }

    /// Whether the attempt to store the body has ended. Later requests then look in the cache.
    pub(crate) fn has_cache_write_ended(&self) -> bool {
        self.arrival.outcome().is_some()
    }

    /// Marks the body as invalid because the origin sent wrong or too many bytes. Call it before readers see the failure.
    pub(crate) fn mark_invalid(&self) {
        self.is_invalid.store(true, Ordering::Release);
    }

    /// Whether the body was marked invalid, so that readers must fail instead of resuming from the origin.
    pub(crate) fn is_invalid(&self) -> bool {
        self.is_invalid.load(Ordering::Acquire)
    }

    /// Gives this body priority in the cache, so that other objects are evicted first. Has no effect before the body is stored.
    pub(crate) fn favor(&self) {
        self.store.favor(&self.cache_key);
    }

    pub(crate) fn is_purged(&self) -> bool {
        self.purge_mark.is_purged()
    }

    /// Waits for the cache write to end, and returns whether the body was stored.
    pub(crate) async fn wait_until_stored(&self) -> bool {
        self.store.hurry();
        self.arrival.is_stored().await
    }

    /// Waits until the body is stored, then opens it. Returns `None` if it was not stored or has been replaced.
    pub(crate) async fn open_when_stored(&self) -> Result<Option<Object>, CacheError> {
        if !self.wait_until_stored().await {
            return Ok(None);
        }
        // Reopen the entry and check that it is still this response. It may have been replaced, or a 304 may have updated its headers. The
        // lookup is not counted as a hit, because the reader has merely fallen behind the download.
        let Some(entry) = self.store.uncounted().reopen(&self.cache_key).await? else {
            return Ok(None);
        };
        let is_same_response = entry.head.times().received == self.head.times().received
            && entry.head.headers().get(ETAG) == self.head.headers().get(ETAG)
            && entry.object.len() == self.received_bytes();
        Ok(is_same_response.then_some(entry.object))
    }
}
