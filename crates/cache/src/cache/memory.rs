//! Settings and statistics of the in-memory cache for large bodies.
use crate::cache::RawDiskCache;
use crate::frames::buffer::BodyBuffer;
use crate::logged::LoggedResult as _;
use crate::memory::default_memory_limit;
use crate::memory::system::{cgroup_limit, usable_memory};
use crate::sys::memory::memory_bytes;

/// Statistics of the in-memory cache for bodies of 64 KiB or more. All values are in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryStats {
    /// The memory limit configured with [`RawDiskCache::set_memory`], in bytes.
    pub setting: u64,
    /// The effective memory limit. Lower than `setting` while the system is short of memory.
    pub limit: u64,
    /// The memory currently allocated for cached bodies.
    pub resident: u64,
    /// The bytes of allocated memory that readers and writers are currently using.
    pub lent: u64,
    /// Bytes of large bodies (64 KiB or more) served from memory since the cache was opened.
    pub bytes_from_memory: u64,
    /// Bytes of large bodies (64 KiB or more) read from the disk for readers since the cache was opened.
    pub bytes_from_disk: u64,
}

impl RawDiskCache {
    /// Sets the size of the in-memory cache for bodies of 64 KiB or more. The memory is allocated in *frames* of 2 MiB. Reads of such
    /// bodies then bypass the page cache, and newly stored bodies stay in memory. The default is 0, which leaves all reads to the page
    /// cache.
    ///
    /// Frames are allocated on demand. The cache leaves a reserve free on the machine and in each cgroup: an eighth of the memory, clamped
    /// between 64 MiB and 4 GiB. A background thread releases frames when other processes need the memory.
    ///
    /// Lowering the limit releases memory at once, except for frames that readers are using. The call may block while it does so.
    pub fn set_memory(&self, mut bytes: u64) {
        if bytes > 0
            && let Err(error) = self.0.threads.start_memory_monitor(self.engine())
        {
            tracing::warn!(%error, "no thread can watch the memory; long bodies pass the page cache");
            bytes = 0;
        }
        let frames = self.engine().disk.frames();
        frames.budget.set_configured_limit(bytes);
        frames.update_limit();
    }

    /// Suggests a size in bytes for a server's in-memory body cache ([`Self::set_memory`]). The suggestion is the size of the cache file,
    /// up to a cap. The cap is the cgroup memory limit minus a reserve, or half of the machine's memory if there is no such limit.
    ///
    /// Returns 0 if the cache is at most 1 GiB, has no direct I/O or is on tmpfs, or if zero-copy sends work only from the page cache.
    pub fn suggested_memory(&self) -> u64 {
        suggested_memory(self.size_for_frames())
    }

    /// Returns the cache file's size, as the input for [`Self::suggested_memory`]. Returns 0 if the in-memory body cache (the frames) has
    /// no benefit for this file, for example on tmpfs.
    pub(crate) fn size_for_frames(&self) -> u64 {
        let disk = &self.engine().disk;
        let info = self.info();
        let is_on_disk = disk.device.file().is_some_and(|file| !file.is_in_tmpfs());
        let benefits_from_frames =
            info.direct && is_on_disk && (!info.sendfile || disk.frames().is_splice_safe());
        if benefits_from_frames { disk.layout.size } else { 0 }
    }

    /// Returns statistics of the in-memory body cache (see [`Self::set_memory`]).
    pub fn memory_stats(&self) -> MemoryStats {
        let frames = self.engine().disk.frames();
        MemoryStats {
            setting: frames.budget.configured_limit(),
            limit: frames.limit(),
            resident: frames.resident_bytes(),
            lent: frames.bytes_in_use(),
            bytes_from_memory: frames.bytes_from_memory.read(),
            bytes_from_disk: frames.bytes_from_disk.read(),
        }
    }

    /// Allocates a buffer for receiving more of a large body. `written` bytes have arrived, and `remaining` bytes remain, if known. Returns
    /// `None` if an ordinary small buffer is just as good.
    ///
    /// # Errors
    /// The system has no memory.
    #[doc(hidden)]
    pub fn body_buffer(
        &self,
        written: u64,
        remaining: Option<u64>,
    ) -> Result<Option<BodyBuffer>, straightway_buffer::BufferError> {
        self.engine().disk.body_buffer(written, remaining)
    }

    /// Whether `slice` points into the in-memory body cache (see [`Self::set_memory`]). Compares addresses only.
    #[doc(hidden)]
    pub fn is_in_frame(&self, slice: &[u8]) -> bool {
        self.engine().disk.frames().contains(slice)
    }
}

/// Suggests a size in bytes for the in-memory body cache, given cache files that total `size` bytes.
pub(crate) fn suggested_memory(size: u64) -> u64 {
    default_memory_limit(
        size,
        usable_memory()
            .ok_or_log("the size of the memory cannot be read")
            .flatten()
            .unwrap_or_else(|| memory_bytes() as u64),
        cgroup_limit().ok_or_log("the memory limit cannot be read").flatten(),
    )
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(straightway_fallback), not(miri), not(loom)))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_cache_on_tmpfs_needs_no_frames() {
        let Ok(dir) = tempfile::tempdir_in("/dev/shm") else {
            return println!("SKIP /dev/shm cannot be written");
        };
        let opened = RawDiskCache::builder(dir.path().join("cache")).size(16 << 20).open().await;
        assert_eq!(opened.expect("opens").size_for_frames(), 0);
    }
}
