//! Reads that never wait for the disk.
use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU8, Ordering};

use crate::sys::file::FileExt;
use crate::sys::page_cache::{is_memory, read_without_waiting};

/// Reads one file by `preadv2` with `RWF_NOWAIT` (since Linux 4.14), and remembers whether its file system supports that.
#[derive(Debug, Default)]
pub(super) struct NowaitReader(AtomicU8);

/// `RWF_NOWAIT` is assumed to work, because the file system has not rejected it so far.
const SUPPORTED: u8 = 0;
/// The file system does not support `RWF_NOWAIT` (FUSE, for example), so any read may wait.
const UNSUPPORTED: u8 = 1;
/// The file system does not support `RWF_NOWAIT`, but keeps its files in memory, so no read waits.
const IN_MEMORY: u8 = 2;

impl NowaitReader {
    /// Reads without waiting for the disk, stopping at the first byte that is not in the page cache. Returns the number of bytes read, or
    /// `None` if such reads are unsupported.
    pub(super) fn read(
        &self,
        file: &File,
        buffer: &mut [u8],
        offset: u64,
    ) -> io::Result<Option<usize>> {
        match self.0.load(Ordering::Relaxed) {
            SUPPORTED => match read_without_waiting(file, buffer, offset) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(Some(0)),
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                    self.0.store(
                        if is_memory(file) { IN_MEMORY } else { UNSUPPORTED },
                        Ordering::Relaxed,
                    );
                    self.read(file, buffer, offset)
                }
                other => other.map(Some),
            },
            IN_MEMORY => file.read_exact_at(buffer, offset).map(|()| Some(buffer.len())),
            _ => Ok(None),
        }
    }
}
