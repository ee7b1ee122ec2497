//! [`RecentReads`]: the blocks of a run that searches have read last.
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::blobs::BlobStore;
use super::block::BLOCK;

/// Maximum number of cached reads. Enough for a few searches, each of which reads one table and one data block.
const MAX_READS: usize = 8;
/// Maximum size of a read that is cached.
const MAX_READ_BYTES: usize = 4 * BLOCK;

/// A small LRU cache of blocks read from one sorted run of the key index. Some commands look up thousands of neighbouring keys one by one,
/// and each lookup would otherwise cost two reads per run.
#[derive(Debug, Default)]
pub(super) struct RecentReads(Mutex<VecDeque<CachedRead>>);

#[derive(Debug)]
struct CachedRead {
    blob: u64,
    offset: usize,
    bytes: Arc<[u8]>,
}

impl RecentReads {
    /// Fills `buffer` from `blob` at `offset`, using a cached read if possible. The blob must be immutable, because this cache is never
    /// invalidated.
    pub(super) fn read(
        &self,
        blobs: &dyn BlobStore,
        blob: u64,
        offset: usize,
        buffer: &mut [u8],
    ) -> io::Result<()> {
        if let Some(bytes) = self.find(blob, offset, buffer.len()) {
            buffer.copy_from_slice(&bytes);
            return Ok(());
        }
        blobs.read(blob, offset, buffer)?;
        if buffer.len() <= MAX_READ_BYTES {
            let mut reads = self.0.lock();
            reads.truncate(MAX_READS - 1);
            reads.push_front(CachedRead { blob, offset, bytes: Arc::from(&*buffer) });
        }
        Ok(())
    }

    /// Returns the cached bytes for exactly this range of `blob`, and marks them as most recently used.
    fn find(&self, blob: u64, offset: usize, len: usize) -> Option<Arc<[u8]>> {
        let mut reads = self.0.lock();
        let is_match = |read: &CachedRead| {
            read.blob == blob && read.offset == offset && read.bytes.len() == len
        };
        let index = reads.iter().position(is_match)?;
        let read = reads.remove(index)?;
        let bytes = read.bytes.clone();
        reads.push_front(read);
        Some(bytes)
    }
}
