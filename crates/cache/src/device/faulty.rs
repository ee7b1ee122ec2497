//! A fault-injecting device for tests. It fails reads, and fails or blocks writes, in chosen ranges.
use std::io;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

use crate::device::file::{CacheFile, Device};

/// A wrapper around a device that fails or blocks I/O in the byte ranges chosen by a test.
pub(crate) struct FaultyDevice {
    inner: Arc<dyn Device>,
    refused: Mutex<Range<u64>>,
    unreadable: Mutex<Range<u64>>,
    /// The range in which writes wait, and whether a write is waiting now.
    held: Mutex<(Range<u64>, bool)>,
    released: Condvar,
}

impl FaultyDevice {
    /// Wraps `inner`, with no faults injected yet.
    pub(crate) fn new(inner: Arc<dyn Device>) -> Arc<Self> {
        Arc::new(Self {
            inner,
            refused: Mutex::default(),
            unreadable: Mutex::default(),
            held: Mutex::default(),
            released: Condvar::new(),
        })
    }

    /// Fails writes that begin in this range, and no others.
    pub(crate) fn fail_writes(&self, range: Range<u64>) {
        *self.refused.lock() = range;
    }

    /// Fails reads that touch this range, and no others.
    pub(crate) fn fail_reads(&self, range: Range<u64>) {
        *self.unreadable.lock() = range;
    }

    /// Blocks writes that begin in `range`. Replaces the previous range, and resumes any blocked writes outside the new range.
    pub(crate) fn block_writes(&self, range: Range<u64>) {
        *self.held.lock() = (range, false);
        self.released.notify_all();
    }

    pub(crate) fn has_blocked_write(&self) -> bool {
        self.held.lock().1
    }
}

impl Device for FaultyDevice {
    fn len(&self) -> u64 {
        self.inner.len()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let unreadable = self.unreadable.lock().clone();
        if offset < unreadable.end && unreadable.start < offset + buffer.len() as u64 {
            return Err(io::Error::other("refused by the test"));
        }
        self.inner.read_at(buffer, offset)
    }

    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
        if self.refused.lock().contains(&offset) {
            return Err(io::Error::other("refused by the test"));
        }
        let mut held = self.held.lock();
        while held.0.contains(&offset) {
            held.1 = true;
            self.released.wait(&mut held);
        }
        drop(held);
        self.inner.write_at(buffer, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }

    fn file(&self) -> Option<&CacheFile> {
        self.inner.file()
    }
}
