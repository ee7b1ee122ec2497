//! Alternative methods, under the names used in the design documents. Methods that also need different signatures are in [`crate::compat`].
//!
//! These methods exist for programs that use those names. The cache itself does not need them, because [`RawDiskCache::open`] returns an
//! [`Object`](crate::Object), which offers the same operations and more.
use bytes::Bytes;
use rustix::fd::AsFd;
use straightway_buffer::Reason;

use crate::cache::RawDiskCache;
use crate::cache::transfer::SocketTransfer;
use crate::error::CacheError;
use crate::stats::ZeroCopyStats;

impl RawDiskCache {
    /// Returns the object's body as a slice of the memory-mapped cache file. Its disk space is not reused until the last clone is dropped.
    /// The body is copied instead if it is below [`mmap_threshold`](crate::ZeroCopyConfig::mmap_threshold), if the file is not mapped, or
    /// if the body cannot be [mapped contiguously](crate::Object::bytes).
    ///
    /// The checksums are verified before this returns. If the kernel later evicts the pages, they are read from the disk again without
    /// verification.
    pub async fn lookup_zero_copy(&self, key: &str) -> Result<Option<Bytes>, CacheError> {
        let Some(object) = self.open(key).await? else { return Ok(None) };
        let manager = self.zero_copy();
        let should_map = object.len() >= manager.config().mmap_threshold as u64;
        let bytes = if should_map { object.bytes() } else { None };
        let Some(bytes) = bytes else {
            manager.count_skipped();
            return object.damage_to_miss(object.read(0..object.len(), Reason::SmallRead).await);
        };
        // Verify the whole body now, because nothing checks the mapped bytes after they are returned.
        let verify_result = object.prepare(0..object.len()).await;
        object.damage_to_miss(verify_result.map(|()| {
            manager.count_mapped(object.len());
            bytes
        }))
    }

    /// Sends the body stored under `key` to `socket`. Returns the number of bytes sent, or `None` if there is no such object.
    ///
    /// A transfer needs no thread of its own, and on Linux no extra descriptor. One background thread waits for all full sockets to become
    /// writable, so the caller's runtime needs neither an I/O driver nor a timer. The task yields after at most 256 KiB, and disk reads run
    /// on other threads.
    ///
    /// The socket may be blocking or non-blocking; its flags are never changed. On a blocking socket, the send timeout is set to the
    /// minimum for each system call and then restored. If a call still blocks (for one timer tick), `sendfile` is avoided on all blocking
    /// sockets for the next second. Windows has no such timeout, so prefer non-blocking sockets there.
    ///
    /// The object's disk space is pinned (cannot be reused) until the transfer ends, however slow the peer is. Writes use other space
    /// meanwhile, and fail with [`CacheError::NoSpace`] if all space is pinned. So put a timeout around transfers to peers that may stall.
    /// [`Self::close`] does not end a transfer.
    ///
    /// # Errors
    /// [`CacheError::Io`] if the socket or the disk fails, [`CacheError::Corrupt`] before the first damaged byte. The peer may have
    /// received a part of the body by then.
    ///
    /// # Cancel safety
    /// Dropping the future ends the transfer and releases the pin. No byte is sent afterwards.
    pub async fn sendfile_to_socket(
        &self,
        key: &str,
        socket: impl AsFd,
    ) -> Result<Option<u64>, CacheError> {
        match self.open(key).await? {
            Some(object) => SocketTransfer::new(self, object, socket.as_fd()).run().await.map(Some),
            None => Ok(None),
        }
    }

    /// Counters of the zero-copy paths.
    #[expect(clippy::unused_async, reason = "the published signature is async")]
    pub async fn zero_copy_stats(&self) -> ZeroCopyStats {
        self.zero_copy_stats_now()
    }

    /// Whether the cache file is memory-mapped, so that objects can be read without copying.
    pub fn is_zero_copy_available(&self) -> bool {
        self.info().mapped
    }
}
