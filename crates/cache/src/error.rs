//! Everything that can go wrong in the cache, one variant per cause.
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use thiserror::Error;

use crate::locked_files::describe_refusal;

/// Why a cache operation failed. Each message says what happened to what, and what to do about it.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CacheError {
    /// The key is empty, too long, or holds a NUL byte.
    #[error("the key is not usable: {reason}; use 1 to 2048 bytes of UTF-8 without NUL")]
    InvalidKey {
        /// Why the key is invalid.
        reason: &'static str,
    },
    /// The object's metadata, such as its content type or tags, is too long for the on-disk header.
    #[error("the {what} is {len} long, over the limit of {limit}; shorten it")]
    MetadataTooLong {
        /// The name of the metadata field that is too long.
        what: &'static str,
        /// The field's length in bytes, or the number of tags.
        len: usize,
        /// The greatest allowed value of `len`.
        limit: usize,
    },
    /// The object is larger than the cache accepts.
    #[error(
        "an object of {len} bytes is over the limit of {limit} bytes; raise the cache size or the object limit"
    )]
    TooLarge {
        /// The object's length, as far as known.
        len: u64,
        /// The greatest allowed length in bytes.
        limit: u64,
    },
    /// No space could be freed or reserved, because writers and readers are using it.
    #[error(
        "no space for {len} bytes: the cache is taken up by objects that are being read or written; retry, or enlarge the cache"
    )]
    NoSpace {
        /// The number of bytes that could not be reserved.
        len: u64,
    },
    /// The body ended early or ran over its announced length.
    #[error(
        "the body of {key:?} has {actual} bytes where {expected} were announced; nothing was stored"
    )]
    LengthMismatch {
        /// The object's key.
        key: String,
        /// The announced length in bytes.
        expected: u64,
        /// The actual length in bytes.
        actual: u64,
    },
    /// The stream that supplies the body failed before its end. Nothing was stored.
    #[error("the body of {key:?} broke off after {received} bytes; nothing was stored")]
    Body {
        /// The object's key.
        key: String,
        /// Bytes received before the failure.
        received: u64,
        /// The error returned by the body stream.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The fetch of [`get_or_fetch`](crate::RawDiskCache::get_or_fetch) failed. Nothing was stored.
    #[error("fetching {key:?} failed; nothing was stored")]
    #[non_exhaustive]
    Fetch {
        /// The object's key.
        key: String,
        /// The error that the fetch returned. Several callers may share it.
        #[source]
        source: Arc<dyn std::error::Error + Send + Sync>,
    },
    /// The caller's precondition failed: the object has changed, or exists although it was expected to be absent.
    #[error("{key:?} does not meet the precondition of the change; look it up again")]
    PreconditionFailed {
        /// The object's key.
        key: String,
    },
    /// The stored bytes do not match their checksum; the object has been dropped.
    #[error(
        "the stored bytes of {key:?} fail their checksum; the object was dropped, store it again"
    )]
    Corrupt {
        /// The object's key.
        key: String,
    },
    /// The requested byte range is outside the object's body.
    #[error("the range {start}..{end} is outside an object of {len} bytes")]
    Range {
        /// The offset of the first requested byte.
        start: u64,
        /// One past the last byte.
        end: u64,
        /// The object's length.
        len: u64,
    },
    /// The cache file is locked, and was not released within three seconds. The message says whether the lock is that of another process,
    /// or of an earlier cache in this one. A mapped body, an [`Object`](crate::Object) or a writer keeps its cache's lock.
    #[error("{} {}", path.display(), describe_refusal(path))]
    InUse {
        /// The cache file.
        path: PathBuf,
    },
    /// The file is not a Straightway cache. It was left untouched.
    #[error("{} is not a Straightway cache; name another file. To overwrite it, see docs/guides/disks.md#start-empty", path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
    },
    /// One of the configured disks holds objects of a different cache. It was left untouched.
    #[doc(hidden)]
    #[error("{} has been used without the other disks, or is a copy of one; leave it out. To erase all that it stores, delete the file or zero the first MiB of the device", path.display())]
    OtherCache {
        /// The cache file.
        path: PathBuf,
    },
    /// Using these disks could erase objects that are protected from eviction, or undo a purge. No disk was changed.
    #[doc(hidden)]
    #[error("kept content is at stake: {reason}")]
    KeepsAtStake {
        /// A description of the problem and its remedy.
        reason: String,
    },
    /// The file was written by a newer version.
    #[error("{} has {found}, which this version does not know; start the version that wrote it, or a later one", path.display())]
    NewerFormat {
        /// The cache file.
        path: PathBuf,
        /// The version or feature that is not known.
        found: String,
    },
    /// The file's superblocks are both damaged.
    #[error("{} has no readable superblock; check its disk, or restore it from a backup. To give up all that it stores and keeps, see docs/guides/disks.md#start-empty", path.display())]
    Damaged {
        /// The cache file.
        path: PathBuf,
    },
    /// A size setting is invalid, or conflicts with another setting or with the existing file.
    #[error("{what} is {value}: {reason}")]
    Geometry {
        /// The name of the setting.
        what: &'static str,
        /// The value of the setting.
        value: u64,
        /// Why the value is invalid, and which values are valid.
        reason: String,
    },
    /// The disk is full.
    #[error("no room to preallocate {size} bytes for {}; free some space, or ask for a smaller cache", path.display())]
    DiskFull {
        /// The cache file.
        path: PathBuf,
        /// The number of bytes that could not be preallocated.
        size: u64,
    },
    /// The requested I/O backend is not available on this system.
    #[error("the {engine} backend is not available on this system; use --io auto")]
    EngineUnavailable {
        /// The backend's name.
        engine: &'static str,
        /// The kernel's error.
        #[source]
        source: io::Error,
    },
    /// An I/O operation failed.
    #[error("{what} failed for {}", path.display())]
    Io {
        /// The failed operation, such as "reading an extent".
        what: &'static str,
        /// The cache file.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The buffer pool is exhausted and its policy is to fail.
    #[error(
        "no buffer is available; lower the number of concurrent transfers or raise the pool's limit"
    )]
    Buffer(#[from] straightway_buffer::BufferError),
    /// Too many purges are pending. Retry once background cleanup has removed the objects of earlier purges.
    #[error(
        "too many purges are still being swept (at most {limit}, fewer if they are long); retry, or purge a shorter prefix"
    )]
    TooManyPurges {
        /// Maximum number of purges that may be pending at the same time.
        limit: usize,
    },
    /// Kept (unevictable) objects would take more than three quarters of the cache. Nothing has changed.
    #[doc(hidden)]
    #[error(
        "the keeps would take {needed} bytes, and this cache can keep {allowed}; release one, or raise --size to {size}"
    )]
    KeepTooLarge {
        /// The total bytes that kept (unevictable) objects would reserve if the request were accepted.
        needed: u64,
        /// Maximum number of bytes that kept (unevictable) objects may reserve.
        allowed: u64,
        /// The cache size in bytes that would be needed to accept the request.
        size: u64,
    },
    /// Kept (unevictable) objects would exceed a limit other than their total size, such as the number of index entries. Nothing has
    /// changed.
    #[doc(hidden)]
    #[error("this would take {needed} {what}, and the limit for keeps is {allowed}; keep less")]
    KeepOverLimit {
        /// The name of the limited resource, such as "entries of the index".
        what: &'static str,
        /// The amount of the limited resource (such as index entries) that would be needed to accept the request.
        needed: u64,
        /// The maximum amount of the limited resource (such as index entries) that kept objects may use.
        allowed: u64,
    },
    /// The disk has not finished a read or a write in time.
    #[error(
        "the disk does not answer; a change may still take effect once it does, so repeat the request then"
    )]
    Stalled,
    /// The cache was closed.
    #[error("the cache is closed; open it again")]
    Closed,
}
