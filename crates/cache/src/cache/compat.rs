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
    /// The object's bytes as a slice of the mapping, pinned until the last clone of it is dropped. An object below
    /// [`mmap_threshold`](crate::ZeroCopyConfig::mmap_threshold), or any object where there is no mapping, is read into
    /// a buffer instead. So is a long body whose parts cannot be [mapped side by side](crate::Object::bytes).
    ///
    /// The bytes are verified and in memory when they are returned. If the system drops their pages later, reading the slice gets what
    /// the disk has then.
    pub async fn lookup_zero_copy(&self, key: &str) -> Result<Option<Bytes>, CacheError> {
        let Some(object) = self.open(key).await? else { return Ok(None) };
        let manager = self.zero_copy();
        let mapped = object.len() >= manager.config().mmap_threshold as u64;
        let bytes = if mapped { object.bytes() } else { None };
        let Some(bytes) = bytes else {
            manager.count_skipped();
            return object.or_miss(object.read(0..object.len(), Reason::SmallRead).await);
        };
        // Verified whole before it is handed out, because no later step checks it.
        let prepared = object.prepare(0..object.len()).await;
        object.or_miss(prepared.map(|()| {
            manager.count_mapped(object.len());
            bytes
        }))
    }

    /// Sends the object's bytes to a socket, and returns their number. `None`: there is no such object.
    ///
    /// A transfer holds no thread, and on Linux no descriptor. One thread of the cache waits for all full sockets, so the runtime needs
    /// neither its I/O driver nor its timer. The task yields after at most 256 KiB, and other threads read the disk for it.
    ///
    /// The socket may be blocking or not, and its flags are never changed. A blocking one has the shortest send timeout during each system
    /// call, and its own again afterwards. If that call has to wait all the same, which takes one timer tick, the kernel copies to
    /// blocking sockets for the next second. Windows has no such timeout, so prefer non-blocking sockets there.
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

    /// Whether objects can be served from the mapping here.
    pub fn is_zero_copy_available(&self) -> bool {
        self.info().mapped
    }
}
