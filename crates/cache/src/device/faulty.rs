//! A fault-injecting device for tests. It fails reads, and fails or blocks writes, in chosen ranges.
use std::io;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

use crate::device::file::{CacheFile, Device};

/// A wrapper around a device that fails or blocks I/O in the byte ranges chosen by a test.
pub(crate) struct FaultyDevice {
    inner: Arc<dyn Device>,
    unwritable_range: Mutex<Range<u64>>,
    unreadable_range: Mutex<Range<u64>>,
    /// The range in which writes wait, and whether a write is waiting now.
    blocked_writes: Mutex<(Range<u64>, bool)>,
    unblocked: Condvar,
}

impl FaultyDevice {
    /// Wraps `inner`, with no faults injected yet.
    pub(crate) fn new(inner: Arc<dyn Device>) -> Arc<Self> {
        Arc::new(Self {
            inner,
            unwritable_range: Mutex::default(),
            unreadable_range: Mutex::default(),
            blocked_writes: Mutex::default(),
            unblocked: Condvar::new(),
        })
    }

    /// Fails writes that begin in this range, and no others.
    pub(crate) fn fail_writes(&self, range: Range<u64>) {
        *self.unwritable_range.lock() = range;
    }

    /// Fails reads that touch this range, and no others.
    pub(crate) fn fail_reads(&self, range: Range<u64>) {
        *self.unreadable_range.lock() = range;
    }

    /// Blocks writes that begin in `range`. Replaces the previous range, and resumes any blocked writes outside the new range.
    pub(crate) fn block_writes(&self, range: Range<u64>) {
        *self.blocked_writes.lock() = (range, false);
        self.unblocked.notify_all();
    }

    pub(crate) fn has_blocked_write(&self) -> bool {
        self.blocked_writes.lock().1
    }
}

impl Device for FaultyDevice {
    fn len(&self) -> u64 {
        self.inner.len()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let unreadable_range = self.unreadable_range.lock().clone();
        if offset < unreadable_range.end && unreadable_range.start < offset + buffer.len() as u64 {
            return Err(io::Error::other("refused by the test"));
        }
        self.inner.read_at(buffer, offset)
    }

    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
        if self.unwritable_range.lock().contains(&offset) {
            return Err(io::Error::other("refused by the test"));
        }
        let mut blocked_writes = self.blocked_writes.lock();
        while blocked_writes.0.contains(&offset) {
            blocked_writes.1 = true;
            self.unblocked.wait(&mut blocked_writes);
        }
        drop(blocked_writes);
        self.inner.write_at(buffer, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }

    fn file(&self) -> Option<&CacheFile> {
        self.inner.file()
    }
}
