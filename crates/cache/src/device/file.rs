//! A cache file or block device, with one descriptor for buffered reads and one for direct I/O.
use std::fs::{File, Metadata, TryLockError};
use std::io::{self, IoSlice, IoSliceMut};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::fd::BorrowedFd;

use crate::device::now::NowaitReader;
use crate::device::verified::VerifiedPages;
use crate::device::watch::DiskWatch;
use crate::error::CacheError;
use crate::format::units::FOLIO_BYTES;
use crate::locked_files::{LockedFile, is_locked_here, record_refusal};
use crate::logged::LoggedResult as _;
use crate::sys::file::{self, FileExt, ReadHandles, allocate, length};
use crate::sys::identity::FileIdentity;
use crate::sys::joined::JoinedMapping;
use crate::sys::mapping::{MappedSlice, Mapping};
use crate::sys::page_map::{self, table_span};
use crate::sys::ring::Descriptors;
use crate::sys::{page_cache, send};
use crate::zero_copy::FileRange;

/// Fixed-size persistent storage. Calls block. Short reads and writes are errors.
pub(crate) trait Device: Send + Sync + 'static {
    /// Size in bytes.
    fn len(&self) -> u64;

    /// Reads through the page cache.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Reads without waiting for the disk, stopping at the first byte that is not in the page cache. Returns the number of bytes read, or
    /// `None` if such reads are unsupported.
    fn read_now(&self, _buffer: &mut [u8], _offset: u64) -> io::Result<Option<usize>> {
        Ok(None)
    }

    /// Reads consecutive bytes into `buffers`, with `O_DIRECT` if supported. Addresses, lengths and `offset` must be multiples of 4096.
    fn read_direct(&self, buffers: &mut [IoSliceMut<'_>], mut offset: u64) -> io::Result<()> {
        for buffer in buffers {
            self.read_at(buffer, offset)?;
            offset += buffer.len() as u64;
        }
        Ok(())
    }

    /// Writes with `O_DIRECT` if the system supports it. Address, length and offset are multiples of 4096.
    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<()>;

    /// Writes `buffers` consecutively at `offset`, with `O_DIRECT` if supported. Addresses, lengths and `offset` must be multiples of 4096.
    fn write_vectored_at(&self, buffers: &[IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        for buffer in buffers {
            self.write_at(buffer, offset)?;
            offset += buffer.len() as u64;
        }
        Ok(())
    }

    /// Flushes all completed writes to stable storage.
    fn sync(&self) -> io::Result<()>;

    /// The file behind the device. `None`: the device is not a file.
    fn file(&self) -> Option<&CacheFile> {
        None
    }
}

/// How long opening waits for a file that another process has locked.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// The space that [`CacheFile::fill_holes`] leaves to other files, which the caller may need in order to start.
const FREE_BYTES_AFTER_FILLING: u64 = 8 << 20;

/// The options for opening the cache file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FileAccess {
    /// Whether to use only portable, buffered I/O, without `O_DIRECT` or read-ahead tuning.
    pub(crate) portable: bool,
}

/// An open and locked cache file.
#[derive(Debug)]
pub(crate) struct CacheFile {
    buffered: File,
    direct: Option<File>,
    read_handles: ReadHandles,
    mapping: Option<Arc<Mapping>>,
    /// Tracks which cached pages have passed their checksums. `None` if the file is not memory-mapped, or if page eviction cannot be
    /// detected on this system.
    verified_pages: Option<VerifiedPages>,
    size: u64,
    /// Whether `sendfile` is safe on this file, meaning that overwriting the file does not change bytes already queued on a socket. Tested
    /// by `io/probe.rs`.
    is_sendfile_safe: AtomicBool,
    read_now: NowaitReader,
    pub(crate) watch: DiskWatch,
    /// The last field, so that it is dropped after the descriptors and the mapping, which hold the lock.
    _locked: LockedFile,
}

/// The result of opening a file.
#[derive(Debug)]
pub(crate) struct OpenedFile {
    pub(crate) file: CacheFile,
    /// Whether the file did not exist, or was empty.
    pub(crate) is_new: bool,
}

impl CacheFile {
    /// Opens and locks the file. A missing or empty file is preallocated to `size` bytes; any other file is left unchanged.
    pub(crate) fn open(
        path: &Path,
        size: u64,
        access: FileAccess,
    ) -> Result<OpenedFile, CacheError> {
        let io_error = |what: &'static str| {
            let path = path.to_path_buf();
            move |source: io::Error| CacheError::Io { what, path, source }
        };
        let mut options = file::private_options();
        options.read(true).write(true);
        let (buffered, was_created) = match options.open(path) {
            Ok(file) => (file, false),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let file = options
                    .create(true)
                    .truncate(false)
                    .open(path)
                    .map_err(io_error("creating the cache file"))?;
                (file, true)
            }
            Err(error) => return Err(io_error("opening the cache file")(error)),
        };
        let locked = lock(path, &buffered, file::try_lock)?;
        let (len, is_block_device) =
            length(&buffered).map_err(io_error("measuring the cache file"))?;
        let is_new = len == 0;
        if is_new && size == 0 {
            return Err(CacheError::Foreign { path: path.to_path_buf() });
        }
        if is_new && !is_block_device {
            preallocate(&buffered, path, size, was_created)?;
        }
        let len = if is_new && !is_block_device { size } else { len };
        if len < size && is_block_device {
            let reason = format!("the device has only {len} bytes");
            return Err(CacheError::Geometry { what: "cache size", value: size, reason });
        }
        let direct = if access.portable {
            None
        } else {
            page_cache::open_direct(path).ok_or_log("direct I/O is unavailable")
        };
        if !access.portable {
            // Disable the kernel's read-ahead. The cache requests exactly the ranges that it needs, so read-ahead would only waste memory.
            page_cache::stop_read_ahead(&buffered);
        }
        Ok(OpenedFile { file: Self::new(buffered, direct, len, locked), is_new })
    }

    /// Opens an existing file and locks it against writers. Without write permission, all reads go through the page cache.
    pub(crate) fn open_for_reading(path: &Path) -> Result<Self, CacheError> {
        let io_error = |what| {
            move |source: io::Error| CacheError::Io { what, path: path.to_path_buf(), source }
        };
        let buffered = File::open(path).map_err(io_error("opening the cache file"))?;
        let locked = lock(path, &buffered, file::try_lock_for_reading)?;
        let (len, _) = length(&buffered).map_err(io_error("measuring the cache file"))?;
        page_cache::stop_read_ahead(&buffered);
        Ok(Self::new(
            buffered,
            page_cache::open_direct(path).ok_or_log("direct I/O is unavailable"),
            len,
            locked,
        ))
    }

    fn new(buffered: File, direct: Option<File>, size: u64, locked: LockedFile) -> Self {
        Self {
            buffered,
            direct,
            read_handles: ReadHandles::default(),
            mapping: None,
            verified_pages: None,
            size,
            is_sendfile_safe: AtomicBool::new(false),
            read_now: NowaitReader::default(),
            watch: DiskWatch::default(),
            _locked: locked,
        }
    }

    /// Opens and locks an existing, non-empty file without changing it. Requires write permission.
    #[cfg(test)]
    pub(crate) fn open_existing(path: &Path, access: FileAccess) -> Result<Self, CacheError> {
        Self::open(path, 0, access).map(|opened| opened.file)
    }

    /// Enlarges the file and allocates its blocks. For a block device, only checks that it has `size` bytes. After an
    /// error, the file is unchanged. Call it before [`Self::map`].
    pub(crate) fn grow(&mut self, path: &Path, size: u64) -> Result<(), CacheError> {
        let io_error = |source| CacheError::Io {
            what: "enlarging the cache file",
            path: path.to_path_buf(),
            source,
        };
        let (len, is_block_device) = length(&self.buffered).map_err(io_error)?;
        if len < size && is_block_device {
            let reason = format!("the device has only {len} bytes");
            return Err(CacheError::Geometry { what: "cache size", value: size, reason });
        }
        if len < size {
            allocate(&self.buffered, len, size).map_err(|source| {
                // Releases the blocks that were allocated before the error.
                drop(self.buffered.set_len(len));
                allocation_error(path, size, "enlarging the cache file", source)
            })?;
        }
        self.size = self.size.max(size);
        Ok(())
    }

    /// Allocates the holes that a backup tool has left in the file, so that no write fails once the file system is full.
    pub(crate) fn fill_holes(&self, path: &Path) -> io::Result<()> {
        let metadata = self.metadata()?;
        let hole_bytes = metadata.len() - file::allocated_bytes(&metadata);
        if !metadata.is_file() || hole_bytes == 0 {
            return Ok(());
        }
        // A failed attempt would keep the blocks that it has got, and so fill the file system.
        if file::free_bytes(path)? < hole_bytes + FREE_BYTES_AFTER_FILLING {
            return Err(io::ErrorKind::StorageFull.into());
        }
        file::allocate_holes(&self.buffered, metadata.len())
    }

    /// Returns the metadata of the open file, even if the file has since been moved or deleted.
    pub(crate) fn metadata(&self) -> io::Result<Metadata> {
        self.buffered.metadata()
    }

    pub(crate) fn identity(&self) -> io::Result<FileIdentity> {
        file::identity(&self.buffered)
    }

    /// Issues a zero-length write to detect a frozen file system. The write changes nothing, but blocks while the file system is frozen.
    pub(crate) fn probe_frozen_fs(&self) {
        let _watch_guard = self.watch.begin();
        // Ignore the result: the probe only tests for blocking, and real writes will report any error.
        drop(self.buffered.write_at(&[], 0));
    }

    /// Maps the whole file.
    pub(crate) fn map(&mut self) -> io::Result<()> {
        let len = usize::try_from(self.size).map_err(io::Error::other)?;
        let mapping = Arc::new(Mapping::new(&self.buffered, len)?);
        match VerifiedPages::new(&self.buffered, mapping.clone()) {
            Ok(pages) => self.verified_pages = Some(pages),
            Err(_) if !page_map::IS_EXPECTED => {}
            Err(error) => tracing::warn!(
                %error,
                "/proc/self/pagemap cannot be used, so objects are copied and verified for each response"
            ),
        }
        self.mapping = Some(mapping);
        Ok(())
    }

    pub(crate) fn is_mapped(&self) -> bool {
        self.mapping.is_some()
    }

    /// Whether writes bypass the page cache.
    pub(crate) fn is_direct(&self) -> bool {
        self.direct.is_some()
    }

    /// Whether the file lies on tmpfs, and so has no disk behind it.
    pub(crate) fn is_in_tmpfs(&self) -> bool {
        page_cache::is_memory(&self.buffered)
    }

    /// Writes through the page cache from now on.
    pub(crate) fn disable_direct_io(&mut self) {
        self.direct = None;
    }

    /// The whole file as a slice of the mapping. `None`: the file is not mapped.
    pub(crate) fn full_slice(&self) -> Option<MappedSlice> {
        self.slice(0, usize::try_from(self.size).ok()?)
    }

    /// A range of the file as a slice of the mapping. `None`: the range is not mapped.
    pub(crate) fn slice(&self, offset: u64, len: usize) -> Option<MappedSlice> {
        self.mapping.as_ref()?.slice(usize::try_from(offset).ok()?, len)
    }

    /// Maps several file ranges side by side, so that they form one contiguous slice.
    pub(crate) fn map_contiguous(&self, ranges: &[FileRange]) -> io::Result<JoinedMapping> {
        JoinedMapping::new(&self.buffered, ranges)
    }

    /// Returns the file range behind `slice`, or `None` if `slice` does not point into the file's memory mapping.
    pub(crate) fn locate(&self, slice: &[u8]) -> Option<FileRange> {
        let offset = self.mapping.as_ref()?.locate(slice)?;
        Some(FileRange { offset: offset as u64, len: slice.len() as u64 })
    }

    /// Returns the file descriptors for buffered and direct I/O, for use by an I/O backend such as `io_uring`.
    pub(crate) fn descriptors(&self) -> Descriptors {
        Descriptors::of(&self.buffered, self.direct.as_ref().unwrap_or(&self.buffered))
    }

    /// Whether all of `range` is in the page cache. Also returns `true` if the file is not memory-mapped, or if the system cannot tell.
    pub(crate) fn is_resident(&self, range: FileRange) -> bool {
        let range = offsets(range);
        let mapping = self.mapping.as_ref();
        mapping.and_then(|mapping| mapping.is_resident(range.start, range.len())).unwrap_or(true)
    }

    /// Whether this file tracks which cached pages have passed their checksums. If not, [`Self::is_verified`] always returns `false`.
    pub(crate) fn tracks_pages(&self) -> bool {
        self.verified_pages.is_some()
    }

    /// Whether `range` has passed [`Self::verify`] and its pages have stayed in the page cache since.
    pub(crate) fn is_verified(&self, range: FileRange) -> bool {
        self.verified_pages.as_ref().is_some_and(|pages| pages.contains(&offsets(range)))
    }

    /// Runs `check`, which should read `range` and compare its checksums. Marks `range` as verified if `check` succeeds. Blocks.
    pub(crate) fn verify<E>(
        &self,
        range: FileRange,
        check: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        let _watch_guard = self.watch.begin();
        match &self.verified_pages {
            Some(pages) => pages.verify(&self.buffered, &offsets(range), check),
            None => check(),
        }
    }

    /// Tells the kernel to treat the pages of `range` as not yet accessed. The kernel considers a page hot after two accesses. Verifying an
    /// object and then sending it would count as two, so an object that is requested only once could displace hot objects.
    pub(crate) fn clear_accessed(&self, range: FileRange) {
        if let Some(pages) = &self.verified_pages {
            pages.clear_accessed(&offsets(range));
        }
    }

    /// Tells the system that a range will be read soon, so that it reads all of it at once and not piece by piece.
    pub(crate) fn will_need(&self, offset: u64, len: u64) {
        page_cache::will_need(&self.buffered, offset, len);
    }

    /// Loads `range` into the page cache by reading the enclosing 2 MiB at `folio_offset` as one folio (a large page). Blocks. Returns
    /// `true` on success.
    ///
    /// A later write to any byte of the folio evicts the whole folio from the page cache.
    pub(crate) fn read_folio(&self, folio_offset: u64, range: FileRange) -> bool {
        let (Some(pages), Some(direct)) = (&self.verified_pages, &self.direct) else {
            return false;
        };
        if table_span() as u64 != FOLIO_BYTES {
            return false;
        }
        let _watch_guard = self.watch.begin();
        let folio = offsets(FileRange { offset: folio_offset, len: FOLIO_BYTES });
        pages.with_checks_blocked(&self.buffered, &folio, || {
            // Skip the read if another reader has already loaded the range.
            self.is_resident(range)
                // The kernel flags a newly loaded folio, so that the first read of it triggers read-ahead of the next folio. Avoid that
                // read-ahead by reading just the first byte, through a different descriptor from the one that loaded the folio.
                || Mapping::read_folio(direct, folio_offset).is_ok()
                    && self.buffered.read_exact_at(&mut [0], folio_offset).is_ok()
                    && self.is_resident(range)
        })
    }

    /// Enables or disables [`Self::sendfile`]. It is disabled until the startup test in `io/probe.rs` has shown that it is safe.
    pub(crate) fn allow_sendfile(&self, is_safe: bool) {
        self.is_sendfile_safe.store(is_safe, Ordering::Relaxed);
    }

    /// Sends `range` of the file to `socket` with `sendfile`; may send less. Does not wait for a non-blocking socket.
    ///
    /// Fails with `Unsupported` on systems where overwriting `range` later could change bytes that are still queued on the socket.
    pub(crate) fn sendfile(&self, socket: BorrowedFd<'_>, range: FileRange) -> io::Result<usize> {
        if !self.is_sendfile_safe.load(Ordering::Relaxed) {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "sendfile is not safe on this cache file: send the bytes from the mapping, or copy them",
            ));
        }
        self.sendfile_unchecked(socket, range)
    }

    /// As [`Self::sendfile`], but without the safety check. Used by the startup test that decides whether `sendfile` is safe.
    pub(crate) fn sendfile_unchecked(
        &self,
        socket: BorrowedFd<'_>,
        range: FileRange,
    ) -> io::Result<usize> {
        match send::sendfile(socket, &self.buffered, range)? {
            0 if range.len > 0 => {
                Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the cache file was truncated"))
            }
            sent => Ok(sent),
        }
    }
}

/// A range of the file as offsets in its mapping.
fn offsets(range: FileRange) -> Range<usize> {
    let to_usize = |position: u64| usize::try_from(position).unwrap_or(usize::MAX);
    to_usize(range.offset)..to_usize(range.offset.saturating_add(range.len))
}

impl Device for CacheFile {
    fn len(&self) -> u64 {
        self.size
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let _watch_guard = self.watch.begin();
        self.read_handles.with(&self.buffered, |file| file.read_exact_at(buffer, offset))
    }

    fn read_now(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        self.read_now.read(&self.buffered, buffer, offset)
    }

    fn read_direct(&self, mut buffers: &mut [IoSliceMut<'_>], mut offset: u64) -> io::Result<()> {
        let _watch_guard = self.watch.begin();
        let file = self.direct.as_ref().unwrap_or(&self.buffered);
        while !buffers.is_empty() {
            let read_len = self
                .read_handles
                .with(file, |file| file::read_vectored_at(file, buffers, offset))?;
            if read_len == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            IoSliceMut::advance_slices(&mut buffers, read_len);
            offset += read_len as u64;
        }
        Ok(())
    }

    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
        let _watch_guard = self.watch.begin();
        self.direct.as_ref().unwrap_or(&self.buffered).write_all_at(buffer, offset)
    }

    fn write_vectored_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        let _watch_guard = self.watch.begin();
        let file = self.direct.as_ref().unwrap_or(&self.buffered);
        let total_len: usize = buffers.iter().map(|buffer| buffer.len()).sum();
        let written = file::write_vectored_at(file, buffers, offset)?;
        if written == total_len {
            return Ok(());
        }
        // The write was short, which is rare. Rewriting all buffers one by one is simpler than resuming in the middle.
        let mut position = offset;
        for buffer in buffers {
            file.write_all_at(buffer, position)?;
            position += buffer.len() as u64;
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let _watch_guard = self.watch.begin();
        // std calls `F_FULLFSYNC` on macOS and `FlushFileBuffers` on Windows, which empty the cache of the drive too.
        self.direct.as_ref().unwrap_or(&self.buffered).sync_data()
    }

    fn file(&self) -> Option<&CacheFile> {
        Some(self)
    }
}

/// Locks the file at `path`, retrying for up to [`LOCK_TIMEOUT`]. A conflicting lock may be temporary: a killed process holds its lock
/// until its `io_uring` reads finish, and udev briefly locks a block device after each change.
fn lock(
    path: &Path,
    file: &File,
    try_lock: impl Fn(&File) -> Result<(), TryLockError>,
) -> Result<LockedFile, CacheError> {
    let io_error = |source| CacheError::Io {
        what: "locking the cache file",
        path: path.to_path_buf(),
        source,
    };
    let identity = file::identity(file).map_err(io_error)?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        // Look before and after the attempt, because another thread may lock or release the file meanwhile.
        let was_locked_here = is_locked_here(identity);
        match try_lock(file) {
            Ok(()) => return Ok(LockedFile::new(identity)),
            // Poll until the deadline, because a blocking `flock` has no timeout.
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                std::thread::sleep(LOCK_TIMEOUT / 300);
            }
            Err(TryLockError::WouldBlock) => {
                record_refusal(path, was_locked_here || is_locked_here(identity));
                return Err(CacheError::InUse { path: path.to_path_buf() });
            }
            Err(TryLockError::Error(source)) => return Err(io_error(source)),
        }
    }
}

/// The length of a block device; `None` for anything else.
pub(crate) fn block_device_len(path: &Path) -> io::Result<Option<u64>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let (len, is_block_device) = length(&file)?;
    Ok(is_block_device.then_some(len))
}

fn preallocate(file: &File, path: &Path, size: u64, was_created: bool) -> Result<(), CacheError> {
    let Err(source) = allocate(file, 0, size) else { return Ok(()) };
    if was_created {
        // Deleting the file is safe, because it was just created and nothing uses it yet.
        drop(std::fs::remove_file(path));
    } else {
        drop(file.set_len(0));
    }
    Err(allocation_error(path, size, "preallocating the cache file", source))
}

fn allocation_error(path: &Path, size: u64, what: &'static str, source: io::Error) -> CacheError {
    let path = path.to_path_buf();
    match source.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::FileTooLarge | io::ErrorKind::QuotaExceeded => {
            CacheError::DiskFull { path, size }
        }
        _ => CacheError::Io { what, path, source },
    }
}
