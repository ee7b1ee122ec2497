//! File operations on the log's directory, behind a trait so that tests can simulate torn writes, data loss and I/O errors.
use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice, Read as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, FlockOperation};
use rustix::io::Errno;

use crate::error::ClusterError;
use crate::sys::{drop_cached_pages, zero_past_cache};

/// The folder that holds the log's segments.
pub(super) trait LogFolder: Send + Sync + Debug {
    /// The path of a file for error messages.
    fn path(&self, name: &str) -> PathBuf;
    /// The names of all files.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Reads a whole file, returning only durable data. Unflushed writes are either flushed first or left out.
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    /// Creates a file of `len` zeros, durable and with allocated space. Replaces a file of the same name.
    fn create(&self, name: &str, len: u64) -> io::Result<Box<dyn SegmentFile>>;
    /// Opens an existing file for writing.
    fn open(&self, name: &str) -> io::Result<Box<dyn SegmentFile>>;
    /// Renames a file. Not durable before [`LogFolder::sync`].
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Syncs the directory, so that file creations, renames and removals are durable.
    fn sync(&self) -> io::Result<()>;
}

/// An open file of fixed length that holds one segment of the Raft log.
pub(super) trait SegmentFile: Send + Debug {
    /// Performs one vectored write at `offset`. Returns the number of bytes written, which may be fewer than `parts` holds.
    fn write_at(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<usize>;
    /// Makes everything written durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Evicts the file from the page cache, to keep later flushes small. After a large read or write, the kernel caches the file in folios
    /// of up to 1 MiB, and flushing a small change writes its whole folio.
    fn forget(&self) {}
}

/// Writes all of `parts` at `offset`, and returns the number of write calls. On failure, returns the number of bytes already written with
/// the error.
pub(super) fn write_all(
    file: &dyn SegmentFile,
    parts: &mut [IoSlice<'_>],
    mut offset: u64,
) -> Result<u64, (u64, io::Error)> {
    /// Maximum number of buffers in one vectored write.
    const MAX_PARTS: usize = 1024;
    let start_offset = offset;
    let mut write_calls = 0;
    let mut rest = parts;
    IoSlice::advance_slices(&mut rest, 0);
    while !rest.is_empty() {
        write_calls += 1;
        match file.write_at(&rest[..rest.len().min(MAX_PARTS)], offset) {
            Ok(0) => return Err((offset - start_offset, io::ErrorKind::WriteZero.into())),
            Ok(written) => {
                offset += written as u64;
                IoSlice::advance_slices(&mut rest, written);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err((offset - start_offset, error)),
        }
    }
    Ok(write_calls)
}

/// Durably fills `from..to` with zeros. This speeds up later log writes, because the first write to allocated but unwritten space costs a
/// file system journal update.
pub(super) fn fill_with_zeros(file: &dyn SegmentFile, from: u64, to: u64) -> io::Result<()> {
    const STEP: usize = 256 << 10;
    /// How many bytes are zeroed between flushes. Kept small, so that zeroing does not delay a concurrent flush of the log for long.
    const FLUSH: u64 = 4 << 20;
    let zeros = vec![0; usize::try_from(to.saturating_sub(from)).map_or(STEP, |len| len.min(STEP))];
    let mut offset = from;
    let mut flushed_offset = from;
    while offset < to {
        let chunk_len = usize::try_from(to - offset).unwrap_or(STEP).min(STEP);
        write_all(file, &mut [IoSlice::new(&zeros[..chunk_len])], offset)
            .map_err(|(_, error)| error)?;
        offset += chunk_len as u64;
        if offset - flushed_offset >= FLUSH || offset == to {
            file.sync_data()?;
            flushed_offset = offset;
        }
    }
    Ok(())
}

/// A folder of the file system, locked against other processes.
#[derive(Debug)]
pub(super) struct LockedFolder {
    path: PathBuf,
    directory: File,
    /// The open lock file. Closing it releases the folder's lock.
    _lock: File,
}

impl LockedFolder {
    /// Opens and locks the directory `path`, creating it if necessary.
    pub(super) fn lock(path: &Path) -> Result<Self, ClusterError> {
        fs::create_dir_all(path).map_err(ClusterError::file("make the folder", path))?;
        let lock_path = path.join("LOCK");
        let lock = OpenOptions::new().write(true).create(true).truncate(false).open(&lock_path);
        let lock = lock.map_err(ClusterError::file("open the lock", &lock_path))?;
        match rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => return Err(ClusterError::Locked { path: path.to_owned() }),
            Err(error) => return Err(ClusterError::file("lock", lock_path)(error.into())),
        }
        let folder = File::open(path).map_err(ClusterError::file("open the folder", path))?;
        // Sync the parent directory too, so that the log folder's own directory entry is durable.
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = File::open(parent.unwrap_or(Path::new(".")));
        let sync_result =
            parent.and_then(|parent| parent.sync_all()).and_then(|()| folder.sync_all());
        sync_result.map_err(ClusterError::file("flush the folder", path))?;
        Ok(Self { path: path.to_owned(), directory: folder, _lock: lock })
    }
}

impl LogFolder for LockedFolder {
    fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            // Skip file names that are not valid UTF-8, because the log never creates such names.
            names.extend(entry?.file_name().into_string().ok());
        }
        Ok(names)
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let file = File::open(self.path(name))?;
        // Flush the file first, because recovery treats everything that it reads as durable. A process that died before flushing may have
        // left data only in the page cache.
        file.sync_data()?;
        // Drop the file from the page cache before reading it: after a failed flush in an earlier process, the cache may have pages that
        // look clean but are on no disk.
        let file = DiskSegmentFile(file);
        file.forget();
        let mut bytes = Vec::new();
        (&file.0).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Box<dyn SegmentFile>> {
        let path = self.path(name);
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        // Preallocate the file to detect a full disk immediately. If the file system does not support `fallocate`, writing the zeros below
        // detects it instead.
        match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, len) {
            Ok(()) => {}
            Err(error) if [Errno::OPNOTSUPP, Errno::NOTSUP, Errno::NOSYS].contains(&error) => {}
            Err(error) => return Err(error.into()),
        }
        let file = DiskSegmentFile(file);
        if !zero_past_cache(&self.path(name), len)? {
            fill_with_zeros(&file, 0, len)?;
        }
        file.0.sync_all()?;
        Ok(Box::new(file))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn SegmentFile>> {
        let file = OpenOptions::new().read(true).write(true).open(self.path(name))?;
        Ok(Box::new(DiskSegmentFile(file)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    fn sync(&self) -> io::Result<()> {
        self.directory.sync_all()
    }
}

/// A segment file on the real file system, as opposed to a simulated one.
#[derive(Debug)]
struct DiskSegmentFile(File);

impl SegmentFile for DiskSegmentFile {
    fn write_at(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        Ok(rustix::io::pwritev(&self.0, parts, offset)?)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn forget(&self) {
        drop_cached_pages(&self.0);
    }
}
