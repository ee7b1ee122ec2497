//! Body parts that have reserved disk space, but are not written yet.
use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::Bytes;

use crate::device::Device;
use crate::state::progress::{WriteProgress, WrittenPart};

/// One part of a large body, ready to be written to disk.
#[derive(Debug)]
pub(crate) struct PendingPart {
    /// The part's header, body and checksums, padded to whole blocks.
    pub(super) buffers: Vec<Bytes>,
    pub(super) offset: u64,
    pub(super) part: WrittenPart,
    pub(super) body_bytes: u64,
    pub(super) progress: Arc<WriteProgress>,
}

impl PendingPart {
    /// The number of bytes to write for this part, including its header, checksums and padding.
    pub(crate) fn len(&self) -> usize {
        self.buffers.iter().map(Bytes::len).sum()
    }
}

/// Writes `parts` to the disk, and notifies the readers that wait for them. Each part holds a complete body. Parts that are adjacent in the
/// file are written with one system call. Blocks.
pub(crate) fn write_all(device: &dyn Device, mut parts: Vec<&PendingPart>) -> io::Result<()> {
    parts.sort_unstable_by_key(|part| part.offset);
    for run in parts.chunk_by(|part, next| part.offset + part.len() as u64 == next.offset) {
        let buffers = run.iter().flat_map(|part| &part.buffers);
        let slices: Vec<IoSlice<'_>> = buffers.map(|buffer| IoSlice::new(buffer)).collect();
        device.write_vectored_at(&slices, run[0].offset)?;
        for PendingPart { part, body_bytes, progress, .. } in run {
            progress.add(*part, *body_bytes);
            progress.finish();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use straightway_buffer::{LargeBufferPool, PoolConfig, Reason};

    use super::*;
    use crate::format::location::Location;
    use crate::format::units::{BLOCK, BLOCK_BYTES};
    use crate::{CacheError, RawDiskCache, StoreOptions};

    /// Records the first block of each call, and the first byte of each of its buffers.
    #[derive(Default)]
    struct Recorder(Mutex<Vec<(u64, Vec<u8>)>>);

    impl Device for Recorder {
        fn len(&self) -> u64 {
            1 << 20
        }

        fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
            self.write_vectored_at(&[IoSlice::new(buffer)], offset)
        }

        fn write_vectored_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
            let bytes = buffers.iter().map(|buffer| buffer[0]).collect();
            self.0.lock().push((offset / BLOCK_BYTES, bytes));
            Ok(())
        }

        fn sync(&self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn adjacent_parts_share_one_call() {
        let pool = LargeBufferPool::new(PoolConfig::default());
        let parts = [7u8, 3, 2, 4].map(|block| {
            let mut buffer = pool.acquire(BLOCK).expect("a buffer");
            buffer.fill_from(&[block; BLOCK], Reason::Ingest);
            PendingPart {
                buffers: vec![buffer.freeze()],
                offset: u64::from(block) * BLOCK_BYTES,
                part: WrittenPart { hash: 1, location: Location::new(64, 1, 64), seq: 1 },
                body_bytes: 1,
                progress: Arc::default(),
            }
        });
        let device = Recorder::default();
        write_all(&device, parts.iter().collect()).expect("written");
        assert_eq!(*device.0.lock(), [(2, vec![2, 3, 4]), (7, vec![7])]);
    }

    #[tokio::test]
    async fn a_body_whose_part_cannot_be_written_is_not_stored() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(128 << 20);
        let (cache, device) = RawDiskCache::on_faulty_device(builder).expect("opens");
        let mut writer = cache.writer("k", None, StoreOptions::default()).await.expect("a writer");
        writer.share_writes();
        let following = writer.follow();
        writer.write(&vec![7; 256 * 1024]).await.expect("gathered");
        // The I/O backend bypasses this device, so the error also shows that the packer writes the part.
        device.fail_writes(0..u64::MAX);
        let stored = writer.finish(None).await;
        device.fail_writes(0..0);
        let is_refused = matches!(stored, Err(CacheError::Io { what: "writing an object", .. }));
        assert!(is_refused, "{stored:?}");
        assert!(matches!(following.read(0).await, Err(CacheError::Closed)));
        assert_eq!(cache.lookup("k").await.expect("looked up"), None);
    }
}
