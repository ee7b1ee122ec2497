//! The cache for programs that hold sockets as raw descriptors. Otherwise prefer the crate's own handle, which borrows the socket.
//!
//! [`RawDiskCache`] is a thin handle of [the cache](crate::RawDiskCache). It differs in three things: it takes a raw descriptor as a
//! socket, its settings have two fields, and its statistics include those of the zero-copy paths. It has all other methods through
//! [`Deref`], and [`From`] converts in both directions.
//!
//! ```
//! use std::time::Duration;
//!
//! use bytes::Bytes;
//! use straightway_cache::compat::{RawDiskCache, ZeroCopyConfig};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let path = dir.path().join("cache");
//! let cache = RawDiskCache::new(path, 16 << 20, 4096, Duration::from_secs(60)).await?;
//! cache.zero_copy().set_config(ZeroCopyConfig { mmap_threshold: 1024, enable_sendfile: true });
//! cache.store("page", Bytes::from(vec![7; 2048])).await?;
//! let page = cache.lookup_zero_copy("page").await?.ok_or("a miss")?;
//! assert_eq!(cache.stats().zero_copy_stats.mmap_bytes, page.len() as u64);
//! # Ok(())
//! # }
//! ```
use std::io;
use std::ops::Deref;
use std::path::Path;
use std::time::Duration;

use rustix::fd::{AsFd, OwnedFd, RawFd};

use crate::cache::transfer::SEND_OPERATION;
use crate::config::CacheBuilder;
use crate::error::CacheError;
use crate::sys::socket::duplicate_raw;
use crate::{cache, stats, zero_copy};

/// A cache in one preallocated file or block device. Clones share it.
#[derive(Debug, Clone)]
pub struct RawDiskCache(ZeroCopyManager);

impl RawDiskCache {
    /// Opens the cache at `path`, creating it with `size` bytes when it does not exist. A zero `ttl` means that objects do not expire.
    ///
    /// # Errors
    /// As for [`crate::RawDiskCache::new`].
    pub async fn new(
        path: impl AsRef<Path>,
        size: u64,
        block_size: u32,
        ttl: Duration,
    ) -> Result<Self, CacheError> {
        Self::with_config(path, size, block_size, ttl, ZeroCopyConfig::default()).await
    }

    /// Opens the cache at `path` with the zero-copy settings in `config`, creating it with `size` bytes if it does not exist. A zero `ttl`
    /// means that objects do not expire.
    pub async fn with_config(
        path: impl AsRef<Path>,
        size: u64,
        block_size: u32,
        ttl: Duration,
        config: ZeroCopyConfig,
    ) -> Result<Self, CacheError> {
        let builder = Self::builder(path).size(size).block_size(block_size).ttl(ttl);
        builder.zero_copy(config.into()).open().await.map(Self::from)
    }

    /// Returns a builder for the cache at `path`. The builder opens a [`crate::RawDiskCache`], which [`Self::from`] converts to this type.
    pub fn builder(path: impl AsRef<Path>) -> CacheBuilder {
        cache::RawDiskCache::builder(path)
    }

    /// Sends the body stored under `key` to `socket`, and returns its length, or `None` on a miss. Unlike
    /// [`crate::RawDiskCache::sendfile_to_socket`], also accepts a raw descriptor (a `RawSocket` on Windows).
    ///
    /// The caller must own a raw descriptor and keep it open until the future is first polled. The transfer duplicates it at that point,
    /// and never closes the original. The duplicate counts against the open file limit. If the descriptor is closed too early and its
    /// number is reused, the body goes to the wrong socket. Passing the socket itself, or a reference to it, prevents that.
    ///
    /// # Errors
    /// Also [`CacheError::Io`] for a raw descriptor that is negative, closed or not a socket, whether the object exists or not.
    pub async fn sendfile_to_socket<Kind>(
        &self,
        key: &str,
        socket: impl Socket<Kind>,
    ) -> Result<Option<u64>, CacheError> {
        let socket =
            socket.into_descriptor().map_err(|source| self.io_error(SEND_OPERATION, source))?;
        self.0.0.sendfile_to_socket(key, socket).await
    }

    /// Returns the zero-copy statistics. [`crate::RawDiskCache::zero_copy_stats_now`] returns a more detailed set.
    #[expect(clippy::unused_async, reason = "the published signature is async")]
    pub async fn zero_copy_stats(&self) -> ZeroCopyStats {
        self.zero_copy().stats()
    }

    /// Counters of the cache and of its zero-copy paths.
    pub fn stats(&self) -> CacheStats {
        CacheStats { zero_copy_stats: self.zero_copy().stats(), cache: self.0.0.stats() }
    }

    /// Settings and counters of the zero-copy paths.
    pub fn zero_copy(&self) -> &ZeroCopyManager {
        &self.0
    }
}

impl Deref for RawDiskCache {
    type Target = cache::RawDiskCache;

    fn deref(&self) -> &Self::Target {
        &self.0.0
    }
}

impl From<cache::RawDiskCache> for RawDiskCache {
    fn from(cache: cache::RawDiskCache) -> Self {
        Self(ZeroCopyManager(cache))
    }
}

impl From<RawDiskCache> for cache::RawDiskCache {
    fn from(cache: RawDiskCache) -> Self {
        cache.0.0
    }
}

/// Settings and counters of a cache's zero-copy paths, from [`RawDiskCache::zero_copy`]. A clone keeps the cache open.
#[derive(Debug, Clone)]
pub struct ZeroCopyManager(cache::RawDiskCache);

impl ZeroCopyManager {
    /// The current settings.
    pub fn config(&self) -> ZeroCopyConfig {
        self.0.zero_copy().config().into()
    }

    /// Changes the settings, for reads that start from now on. [`adaptive`](crate::ZeroCopyConfig::adaptive) stays as it is.
    pub fn set_config(&self, config: ZeroCopyConfig) {
        let manager = self.0.zero_copy();
        let adaptive = manager.config().adaptive;
        manager.set_config(zero_copy::ZeroCopyConfig { adaptive, ..config.into() });
    }

    /// Returns the zero-copy statistics.
    pub fn stats(&self) -> ZeroCopyStats {
        self.0.zero_copy().stats().into()
    }
}

impl Deref for ZeroCopyManager {
    type Target = zero_copy::ZeroCopyManager;

    fn deref(&self) -> &Self::Target {
        self.0.zero_copy()
    }
}

/// Settings of the zero-copy paths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ZeroCopyConfig {
    /// The minimum size in bytes at which an object is served from the memory-mapped file instead of being copied (default 64 KiB).
    /// At the default, [lookups](crate::RawDiskCache::lookup_zero_copy) may map shorter objects too, unless
    /// [`adaptive`](crate::ZeroCopyConfig::adaptive) is off. At any other value, they never do.
    pub mmap_threshold: usize,
    /// Whether `sendfile` may be used (default true). If false, bodies are written to sockets from the memory-mapped cache file.
    pub enable_sendfile: bool,
}

impl Default for ZeroCopyConfig {
    fn default() -> Self {
        zero_copy::ZeroCopyConfig::default().into()
    }
}

impl From<zero_copy::ZeroCopyConfig> for ZeroCopyConfig {
    fn from(config: zero_copy::ZeroCopyConfig) -> Self {
        Self { mmap_threshold: config.mmap_threshold, enable_sendfile: config.enable_sendfile }
    }
}

impl From<ZeroCopyConfig> for zero_copy::ZeroCopyConfig {
    fn from(ZeroCopyConfig { mmap_threshold, enable_sendfile }: ZeroCopyConfig) -> Self {
        Self { mmap_threshold, enable_sendfile, ..Self::default() }
    }
}

/// Counters of the zero-copy paths since the cache was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ZeroCopyStats {
    /// The number of reads served from the memory-mapped cache file.
    pub mmap_reads: u64,
    /// The number of bytes served from the memory-mapped cache file.
    pub mmap_bytes: u64,
    /// Finished transfers by `sendfile`.
    pub sendfile_transfers: u64,
    /// The total number of bytes sent in completed `sendfile` transfers.
    pub sendfile_bytes: u64,
    /// The number of reads that fell back to copying, because the object was below `mmap_threshold`, could not be memory-mapped, or would
    /// have pinned too much space.
    pub mmap_skipped: u64,
}

impl From<stats::ZeroCopyStats> for ZeroCopyStats {
    fn from(stats: stats::ZeroCopyStats) -> Self {
        Self {
            mmap_reads: stats.mmap_reads,
            mmap_bytes: stats.mmap_bytes,
            sendfile_transfers: stats.sendfile_transfers,
            sendfile_bytes: stats.sendfile_bytes,
            mmap_skipped: stats.mmap_skipped,
        }
    }
}

/// The general and zero-copy statistics of a cache. Dereferences to [`crate::CacheStats`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheStats {
    /// Counters of the zero-copy paths.
    pub zero_copy_stats: ZeroCopyStats,
    cache: stats::CacheStats,
}

impl Deref for CacheStats {
    type Target = stats::CacheStats;

    fn deref(&self) -> &Self::Target {
        &self.cache
    }
}

/// A socket for [`RawDiskCache::sendfile_to_socket`]: a raw descriptor, or any type with `AsFd` (`AsSocket` on Windows).
///
/// `Kind` is an inferred marker type that stops the raw descriptor and `AsFd` implementations from conflicting. The trait is sealed.
pub trait Socket<Kind>: sealed::IntoDescriptor<Kind> {}

impl Socket<RawFd> for RawFd {}
impl<T: AsFd> Socket<()> for T {}

mod sealed {
    use super::{AsFd, OwnedFd, RawFd, duplicate_raw, io};

    pub trait IntoDescriptor<Kind> {
        type Descriptor: AsFd;

        fn into_descriptor(self) -> io::Result<Self::Descriptor>;
    }

    impl IntoDescriptor<RawFd> for RawFd {
        type Descriptor = OwnedFd;

        fn into_descriptor(self) -> io::Result<OwnedFd> {
            duplicate_raw(self)
        }
    }

    impl<T: AsFd> IntoDescriptor<()> for T {
        type Descriptor = T;

        fn into_descriptor(self) -> io::Result<T> {
            Ok(self)
        }
    }
}
