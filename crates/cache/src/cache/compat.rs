//! Alternative methods, under the names used in the design documents. Methods that also need different signatures are in [`crate::compat`].
//!
//! Programs written to these names keep working. The cache itself does not need them: [`RawDiskCache::open`] returns an
//! [`Object`](crate::Object), which does all of this and more.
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
        let mapped = object.len() >= manager.config().mmap_threshold as u64;
        let bytes = if mapped { object.bytes() } else { None };
        let Some(bytes) = bytes else {
            manager.count_skipped();
            return object.damage_to_miss(object.read(0..object.len(), Reason::SmallRead).await);
        };
        // Verified whole before it is handed out, because no later step checks it.
        let prepared = object.prepare(0..object.len()).await;
        object.damage_to_miss(prepared.map(|()| {
            manager.count_mapped(object.len());
            bytes
        }))
    }

    /// Sends the body stored under `key` to `socket`. Returns the number of bytes sent, or `None` if there is no such object.
    ///
    /// A transfer holds no thread, and on Linux no descriptor. One thread of the cache waits for all full sockets, so the runtime needs
    /// neither its I/O driver nor its timer. The task yields after at most 256 KiB, and other threads read the disk for it.
    ///
    /// The socket may be blocking or non-blocking; its flags are never changed. On a blocking socket, the send timeout is set to the
    /// minimum for each system call and then restored. If a call still blocks (for one timer tick), `sendfile` is avoided on all blocking
    /// sockets for the next second. Windows has no such timeout, so prefer non-blocking sockets there.
    ///
    /// The object is pinned until the transfer ends, however slow the peer is. Stores use other space meanwhile, and fail with
    /// [`CacheError::NoSpace`] if all of it is pinned. So put a timeout around transfers to peers that may stall. [`Self::close`] does not
    /// end a transfer.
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
