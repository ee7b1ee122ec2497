//! Files: positioned I/O, locks, space and identity.
use std::fs::{File, Metadata, OpenOptions, TryLockError};
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::os::windows::ffi::OsStrExt;
use std::os::windows::fs::{FileExt as _, OpenOptionsExt};
use std::os::windows::io::{AsRawHandle, FromRawHandle};
use std::path::Path;
use std::ptr::null_mut;

use parking_lot::Mutex;
use windows_sys::Win32::Foundation::{
    ERROR_LOCK_VIOLATION, ERROR_TOO_MANY_OPEN_FILES, GENERIC_READ, INVALID_HANDLE_VALUE,
};
use windows_sys::Win32::Storage::FileSystem::{
    BY_HANDLE_FILE_INFORMATION, FILE_FLAG_BACKUP_SEMANTICS, FILE_SHARE_DELETE, FILE_SHARE_READ,
    FILE_SHARE_WRITE, GetDiskFreeSpaceExW, GetFileInformationByHandle, LockFile, ReOpenFile,
};

use crate::sys::identity::FileIdentity;

/// The Windows counterpart of `std::os::unix::fs::FileExt`. These methods also move the file cursor, which the cache does not use.
pub(crate) trait FileExt {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<usize>;
    fn write_all_at(&self, buffer: &[u8], offset: u64) -> io::Result<()>;
}

impl FileExt for File {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        Cursor { file: self, offset }.read_exact(buffer)
    }

    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<usize> {
        self.seek_write(buffer, offset)
    }

    fn write_all_at(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
        Cursor { file: self, offset }.write_all(buffer)
    }
}

/// A pool of read handles for one file, at most one per reading thread. Needed because Windows serialises the calls on a single handle.
#[derive(Debug, Default)]
pub(crate) struct ReadHandles {
    idle: Mutex<Vec<File>>,
}

impl ReadHandles {
    pub(crate) fn with<T>(&self, file: &File, read: impl FnOnce(&File) -> T) -> T {
        let idle = self.idle.lock().pop();
        let Some(handle) = idle.or_else(|| reopen_for_reading(file)) else { return read(file) };
        let result = read(&handle);
        self.idle.lock().push(handle);
        result
    }
}

/// Opens an independent read handle for `file`. `try_clone` is unsuitable, because Windows serialises I/O across duplicated handles.
fn reopen_for_reading(file: &File) -> Option<File> {
    let sharing = FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE;
    // SAFETY: ReOpenFile takes an open handle and flags.
    let handle = unsafe { ReOpenFile(file.as_raw_handle(), GENERIC_READ, sharing, 0) };
    if handle == INVALID_HANDLE_VALUE {
        return None;
    }
    // SAFETY: the handle is open, and nothing else will close it.
    Some(unsafe { File::from_raw_handle(handle) })
}

/// Returns the default open options. On Windows, a new file inherits the permissions of its directory.
pub(crate) fn private_options() -> OpenOptions {
    OpenOptions::new()
}

/// Locks `file` against other caches by locking a single byte far past its end. `File::try_lock` would lock all bytes, which on Windows
/// also blocks reads through other handles.
pub(crate) fn try_lock(file: &File) -> Result<(), TryLockError> {
    // SAFETY: LockFile takes an open handle, and the low and high halves of an offset and of a length.
    check(unsafe { LockFile(file.as_raw_handle(), 0, 1 << 30, 1, 0) }).map_err(|error| {
        if has_code(&error, ERROR_LOCK_VIOLATION) {
            TryLockError::WouldBlock
        } else {
            TryLockError::Error(error)
        }
    })
}

/// Takes the lock of [`try_lock`], which needs no write access.
pub(crate) fn try_lock_for_reading(file: &File) -> Result<(), TryLockError> {
    try_lock(file)
}

pub(crate) fn read_vectored_at(
    file: &File,
    buffers: &mut [IoSliceMut<'_>],
    offset: u64,
) -> io::Result<usize> {
    Cursor { file, offset }.read_vectored(buffers)
}

pub(crate) fn write_vectored_at(
    file: &File,
    buffers: &[IoSlice<'_>],
    offset: u64,
) -> io::Result<usize> {
    let mut cursor = Cursor { file, offset };
    buffers.iter().map(|buffer| cursor.write_all(buffer).map(|()| buffer.len())).sum()
}

pub(crate) fn sync_folder(path: &Path) -> io::Result<()> {
    match File::options().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path) {
        // Skip the flush if access is denied. Flushing needs write permission, which users lack for folders such as a drive's root.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        folder => folder?.sync_all(),
    }
}

pub(crate) fn length(file: &File) -> io::Result<(u64, bool)> {
    Ok((file.metadata()?.len(), false))
}

/// Extends the file to `size` bytes. This also allocates the space, because Windows files are not sparse by default.
pub(crate) fn allocate(file: &File, _from: u64, size: u64) -> io::Result<()> {
    file.set_len(size)
}

pub(crate) fn allocate_holes(file: &File, len: u64) -> io::Result<()> {
    allocate(file, 0, len)
}

/// A number that tells a mounted volume from its mount point.
pub(crate) fn folder_number(folder: &Metadata) -> u64 {
    std::os::windows::fs::MetadataExt::creation_time(folder)
}

pub(crate) fn allocated_bytes(file: &Metadata) -> u64 {
    file.len()
}

pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    let mut folder = path.canonicalize()?;
    if folder.is_file() {
        folder.pop();
    }
    // `join("")` appends a backslash, which the name of a network share must end with.
    let name: Vec<u16> = folder.join("").as_os_str().encode_wide().chain([0]).collect();
    let mut free = 0;
    // SAFETY: GetDiskFreeSpaceExW reads the name up to its zero, and writes a number to each pointer that is not null.
    check(unsafe { GetDiskFreeSpaceExW(name.as_ptr(), &raw mut free, null_mut(), null_mut()) })?;
    Ok(free)
}

pub(crate) fn is_out_of_descriptors(error: &io::Error) -> bool {
    has_code(error, ERROR_TOO_MANY_OPEN_FILES)
}

pub(crate) fn identity(file: &File) -> io::Result<FileIdentity> {
    let mut found = BY_HANDLE_FILE_INFORMATION::default();
    // SAFETY: GetFileInformationByHandle takes an open handle, and fills the structure.
    check(unsafe { GetFileInformationByHandle(file.as_raw_handle(), &raw mut found) })?;
    let index = u64::from(found.nFileIndexHigh) << 32 | u64::from(found.nFileIndexLow);
    Ok(FileIdentity::File(found.dwVolumeSerialNumber.into(), index))
}

pub(crate) fn identity_and_len(path: &Path) -> io::Result<(FileIdentity, u64)> {
    let file =
        File::options().access_mode(0).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)?;
    Ok((identity(&file)?, file.metadata()?.len()))
}

/// Implements `Read` and `Write` with positioned I/O at a private offset, so that threads can share the file.
struct Cursor<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for Cursor<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.seek_read(buffer, self.offset).inspect(|len| self.offset += *len as u64)
    }
}

impl Write for Cursor<'_> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.file.seek_write(buffer, self.offset).inspect(|len| self.offset += *len as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn check(result: windows_sys::core::BOOL) -> io::Result<()> {
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn has_code(error: &io::Error, code: u32) -> bool {
    error.raw_os_error() == Some(code.cast_signed())
}
