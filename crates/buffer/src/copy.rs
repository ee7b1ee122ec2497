//! Counts the bytes that are copied on data paths, to show how close they come to zero copy.
use std::sync::atomic::{AtomicU64, Ordering};

/// Why bytes were copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Reason {
    /// A body was copied into the aligned buffer that is written to the disk.
    Ingest,
    /// A small object was read out of the cache file.
    SmallRead,
    /// Checksums were appended to a body.
    Checksums,
    /// An object was moved to another place on the disk.
    Relocate,
    /// An object was copied into a buffer so that it can be encrypted.
    Encrypt,
    /// Bytes were read from or written to a [`ZeroCopyBuffer`](crate::ZeroCopyBuffer), or were written to another buffer through
    /// `io::Write`.
    Cursor,
    /// Short messages were concatenated into one buffer that all their readers share.
    Gather,
}

const REASON_COUNT: usize = 7;
static COPIED: [AtomicU64; REASON_COUNT] = [const { AtomicU64::new(0) }; REASON_COUNT];

/// Bytes copied in this process since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CopyStats {
    /// Bytes copied for [`Reason::Ingest`].
    pub ingest: u64,
    /// Bytes copied for [`Reason::SmallRead`].
    pub small_read: u64,
    /// Bytes copied for [`Reason::Checksums`].
    pub checksums: u64,
    /// Bytes copied for [`Reason::Relocate`].
    pub relocate: u64,
    /// Bytes copied for [`Reason::Encrypt`].
    pub encrypt: u64,
    /// Bytes copied for [`Reason::Cursor`].
    pub cursor: u64,
    /// Bytes copied for [`Reason::Gather`].
    pub gather: u64,
}

/// Copies as much of `src` as `dst` has room for, and counts the bytes. Returns their number.
///
/// ```
/// # use straightway_buffer::{Reason, copied, copy_counted};
/// let before = copied().ingest;
/// let mut room = [0; 4];
/// assert_eq!(copy_counted(&mut room, b"straight", Reason::Ingest), 4);
/// assert_eq!(copied().ingest - before, 4);
/// ```
pub fn copy_counted(dst: &mut [u8], src: &[u8], reason: Reason) -> usize {
    let len = dst.len().min(src.len());
    dst[..len].copy_from_slice(&src[..len]);
    count_copied(len, reason);
    len
}

/// Adds `len` bytes to the copy statistics under `reason`. Use it for copies made without `copy_counted`, for example by a system call.
pub fn count_copied(len: usize, reason: Reason) {
    COPIED[reason as usize].fetch_add(len as u64, Ordering::Relaxed);
}

/// Returns how many bytes this process has copied so far, by reason.
pub fn copied() -> CopyStats {
    let read = |reason: Reason| COPIED[reason as usize].load(Ordering::Relaxed);
    CopyStats {
        ingest: read(Reason::Ingest),
        small_read: read(Reason::SmallRead),
        checksums: read(Reason::Checksums),
        relocate: read(Reason::Relocate),
        encrypt: read(Reason::Encrypt),
        cursor: read(Reason::Cursor),
        gather: read(Reason::Gather),
    }
}
