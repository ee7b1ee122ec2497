//! Files: positioned I/O, locks, space and identity.
use std::fs::{File, Metadata, OpenOptions, TryLockError};
use std::io::{self, IoSlice, IoSliceMut};
pub(crate) use std::os::unix::fs::FileExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use rustix::io::Errno;

use crate::sys::identity::FileIdentity;

/// Provides file handles for reads that run concurrently with other I/O. Empty on Unix, where all operations can share one descriptor.
#[derive(Debug, Default)]
pub(crate) struct ReadHandles(());

impl ReadHandles {
    /// Calls `read` with `file` itself. The Windows version substitutes a pooled handle, so callers must always pass the same file.
    #[allow(clippy::unused_self, reason = "the signature is that of `windows`")]
    pub(crate) fn with<T>(&self, file: &File, read: impl FnOnce(&File) -> T) -> T {
        read(file)
    }
}

/// Open options that create a file accessible only to its owner (mode 0600).
pub(crate) fn private_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

/// Takes an exclusive advisory lock on `file` until it is closed, so that no other cache can use the file.
pub(crate) fn try_lock(file: &File) -> Result<(), TryLockError> {
    file.try_lock()
}

/// Locks `file` against writers. The lock is shared, because NFS refuses an exclusive one on a read-only descriptor.
pub(crate) fn try_lock_for_reading(file: &File) -> Result<(), TryLockError> {
    file.try_lock_shared()
}

/// Does a vectored read at `offset` (`preadv`). The read may be short.
pub(crate) fn read_vectored_at(
    file: &File,
    buffers: &mut [IoSliceMut<'_>],
    offset: u64,
) -> io::Result<usize> {
    Ok(rustix::io::retry_on_intr(|| rustix::io::preadv(file, buffers, offset))?)
}

/// Does a vectored write at `offset` (`pwritev`). The write may be short.
pub(crate) fn write_vectored_at(
    file: &File,
    buffers: &[IoSlice<'_>],
    offset: u64,
) -> io::Result<usize> {
    Ok(rustix::io::pwritev(file, buffers, offset)?)
}

/// Syncs a directory, which makes its entries durable.
pub(crate) fn sync_folder(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Returns the file's length in bytes, and whether it is a block device. A block device is measured by seeking, because its metadata
/// reports zero.
pub(crate) fn length(file: &File) -> io::Result<(u64, bool)> {
    let metadata = file.metadata()?;
    if !metadata.file_type().is_block_device() {
        return Ok((metadata.len(), false));
    }
    Ok((rustix::fs::seek(file, rustix::fs::SeekFrom::End(0))?, true))
}

/// Preallocates disk space for the byte range `from..size`. Extends the file sparsely if the file system lacks `fallocate`.
#[cfg(not(target_os = "macos"))]
pub(crate) fn allocate(file: &File, from: u64, size: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), from, size - from) {
        // Fall back to a sparse file if the file system lacks `fallocate`. A full disk is then reported by later writes.
        Err(Errno::OPNOTSUPP) => file.set_len(size),
        other => other.map_err(io::Error::from),
    }
}

/// Preallocates the file from its current end, `from`, up to `size`. Calls `fcntl` directly, because on macOS rustix's `fallocate` would
/// allocate `size` additional bytes instead of `size - from`.
#[cfg(target_os = "macos")]
pub(crate) fn allocate(file: &File, from: u64, size: u64) -> io::Result<()> {
    use std::os::fd::AsRawFd;

    let mut request = libc::fstore_t {
        fst_flags: libc::F_ALLOCATEALL,
        fst_posmode: libc::F_PEOFPOSMODE,
        fst_offset: 0,
        fst_length: (size - from).try_into().map_err(io::Error::other)?,
        fst_bytesalloc: 0,
    };
    // SAFETY: fcntl(2): F_PREALLOCATE reads and writes one `fstore_t` at the pointer.
    if unsafe { libc::fcntl(file.as_raw_fd(), libc::F_PREALLOCATE, &raw mut request) } == -1 {
        let error = io::Error::last_os_error();
        if !matches!(Errno::from_io_error(&error), Some(Errno::NOTSUP | Errno::OPNOTSUPP)) {
            return Err(error);
        }
    }
    file.set_len(size)
}

/// Allocates the holes in a file of `len` bytes. Does nothing on macOS, which only allocates beyond the end of a file.
pub(crate) fn allocate_holes(file: &File, len: u64) -> io::Result<()> {
    if cfg!(target_os = "macos") { Ok(()) } else { allocate(file, 0, len) }
}

/// A number that tells a mounted file system from its mount point. It is the inode, because device numbers may change with each boot.
pub(crate) fn folder_number(folder: &Metadata) -> u64 {
    folder.ino()
}

/// The file's allocated size in bytes, which excludes holes.
pub(crate) fn allocated_bytes(file: &Metadata) -> u64 {
    // `blocks` counts 512-byte units on every file system.
    file.blocks().saturating_mul(512).min(file.len())
}

/// Returns the free bytes available to this user on the file system that contains `path`.
#[cfg(not(target_os = "macos"))]
pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    let system = rustix::fs::statvfs(path)?;
    Ok(system.f_bavail.saturating_mul(system.f_frsize))
}

/// Returns the free bytes available to this user. Uses `statfs`, because `statvfs` has only 32-bit block counts on this platform.
#[cfg(target_os = "macos")]
pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    let system = rustix::fs::statfs(path)?;
    Ok(system.f_bavail.saturating_mul(system.f_bsize.into()))
}

/// Whether an error means that too many files are open.
pub(crate) fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

pub(crate) fn identity(file: &File) -> io::Result<FileIdentity> {
    Ok(identity_in(&file.metadata()?))
}

/// Returns the identity and the length in bytes of the file currently at `path`.
pub(crate) fn identity_and_len(path: &Path) -> io::Result<(FileIdentity, u64)> {
    let found = std::fs::metadata(path)?;
    Ok((identity_in(&found), found.len()))
}

fn identity_in(found: &Metadata) -> FileIdentity {
    if found.file_type().is_block_device() {
        FileIdentity::BlockDevice(found.rdev())
    } else {
        FileIdentity::File(found.dev(), found.ino())
    }
}
