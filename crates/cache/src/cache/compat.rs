//! Methods that map or send a body in one call.
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use rustix::fd::AsFd;

use crate::cache::RawDiskCache;
use crate::cache::transfer::SocketTransfer;
use crate::error::CacheError;
use crate::read::Object;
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
    /// A copy takes the body's whole length in memory. For bodies that may not fit there, use [`Self::open`], and then
    /// [`Object::bytes`](crate::Object::bytes), which has no limit, or [`Self::send_object`].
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
    /// To send the length or other metadata first, use [`Self::open`] and [`Self::send_object`]. A separate lookup may find another version.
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
            Some(object) => self.send_object(&object, .., socket).await.map(Some),
            None => Ok(None),
        }
    }

    /// Sends `range` of an opened object's body to `socket`, and returns the number of bytes sent, which is the length of the range. `..`
    /// sends the whole body.
    ///
    /// The bytes are those of the version that was opened, even if its key has been overwritten, removed or purged since. The transfer
    /// works as that of [`Self::sendfile_to_socket`].
    ///
    /// # Errors
    /// [`CacheError::Range`] if the range does not lie within the body, in which case nothing is sent. Otherwise as for
    /// [`Self::sendfile_to_socket`].
    ///
    /// # Cancel safety
    /// Dropping the future ends the transfer. The peer may have received a part of the range, and no byte is sent afterwards.
    pub async fn send_object(
        &self,
        object: &Object,
        range: impl RangeBounds<u64>,
        socket: impl AsFd,
    ) -> Result<u64, CacheError> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => object.len(),
        };
        object.check_range(&(start..end))?;
        SocketTransfer::new(self, object, start..end, socket.as_fd()).run().await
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
