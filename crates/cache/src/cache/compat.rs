//! Methods that map or send a whole object in one call.
//!
//! For ranges and metadata, [`RawDiskCache::open`] returns an [`Object`](crate::Object).
use bytes::Bytes;
use rustix::fd::AsFd;

use crate::cache::RawDiskCache;
use crate::cache::transfer::SocketTransfer;
use crate::error::CacheError;
use crate::stats::ZeroCopyStats;

impl RawDiskCache {
    /// Returns the object's body as a slice of the memory-mapped cache file. Its disk space is not reused until the last clone is dropped.
    /// The body is copied instead if it is below [`mmap_threshold`](crate::ZeroCopyConfig::mmap_threshold), if the file is not mapped, or
    /// if the body cannot be [mapped contiguously](crate::Object::bytes).
    ///
    /// Holding results does not stop stores. A mapped body pins each [segment](Self::segments) in which it lies as a whole, and a body is
    /// copied if the pinned segments would exceed a limit. The limit is about a quarter of the space that is not kept, because stores in
    /// progress may take the rest. One body is mapped at any size while no other is held. Only such a body, or a store of more than about two
    /// thirds of the cache, can make a store wait for held results.
    ///
    /// With [`adaptive`](crate::ZeroCopyConfig::adaptive) and the default threshold, shorter bodies are mapped too, to measure the cost
    /// and where it is lower. They get only a quarter of that limit.
    ///
    /// A mapped body of any size keeps the file locked, even after the cache is dropped. Drop the body before you open the file again, or
    /// that fails with [`CacheError::InUse`]. [`Self::lookup`] returns a copy, which holds no lock.
    ///
    /// The checksums are verified before this returns. If the kernel later evicts the pages, they are read from the disk again without
    /// verification.
    pub async fn lookup_zero_copy(&self, key: &str) -> Result<Option<Bytes>, CacheError> {
        let Some(object) = self.open(key).await? else { return Ok(None) };
        object.damage_to_miss(self.0.lookups.body(&object).await)
    }

    /// Sends the body stored under `key` to `socket`. Returns the number of bytes sent, or `None` if there is no such object.
    ///
    /// Bodies of any size go by `sendfile` where it is allowed. With [`adaptive`](crate::ZeroCopyConfig::adaptive) and the default
    /// threshold, sizes below 256 KiB are written from the mapping instead where that is measured to be faster.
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
