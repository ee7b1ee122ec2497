//! One read-only mapping of the whole file for the life of the process: nothing is mapped or unmapped per request.
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use memmap2::{Mmap, MmapOptions};

/// A memory mapping of the cache file.
#[derive(Debug)]
pub(crate) struct Mapping {
    pub(super) map: Mmap,
    #[cfg(all(target_os = "linux", not(straightway_fallback)))]
    pub(super) advice: memmap2::Advice,
}

/// A range of the memory-mapped file. Keeps the mapping alive.
///
/// Reading its bytes reads the file. If another process truncates the file, such a read causes a SIGBUS. The node
/// passes the bytes only to system calls, which fail with EFAULT instead.
#[derive(Debug, Clone)]
pub(crate) struct MappedSlice {
    mapping: Arc<Mapping>,
    start: usize,
    len: usize,
}

impl Mapping {
    /// Maps the first `len` bytes of a file.
    pub(crate) fn new(file: &File, len: usize) -> io::Result<Self> {
        // SAFETY: `Mmap::map` asks that the file is not changed in a way that matters to holders of a slice of the map. This process
        // changes only ranges that no pin holds (`segment/pin.rs`, proved by its loom model), and the exclusive lock keeps other nodes
        // away. The operator must not let other programs truncate the file, as documented. The node itself never reads through the map in
        // user code.
        let map = unsafe { MmapOptions::new().len(len).map(file)? };
        Ok(Self {
            map,
            #[cfg(all(target_os = "linux", not(straightway_fallback)))]
            advice: memmap2::Advice::Normal,
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.map.len()
    }

    pub(crate) fn address(&self) -> usize {
        self.map.as_ptr() as usize
    }

    /// A range of the mapping, for system calls.
    pub(crate) fn get(&self, range: &Range<usize>) -> Option<&[u8]> {
        self.map.get(range.clone())
    }

    /// The offset of a slice in the mapping, computed from its address.
    pub(crate) fn locate(&self, slice: &[u8]) -> Option<usize> {
        let start = self.map.as_ptr() as usize;
        let offset = (slice.as_ptr() as usize).checked_sub(start)?;
        (offset.checked_add(slice.len())? <= self.map.len()).then_some(offset)
    }

    pub(crate) fn slice(self: &Arc<Self>, start: usize, len: usize) -> Option<MappedSlice> {
        (start.checked_add(len)? <= self.map.len()).then(|| MappedSlice {
            mapping: self.clone(),
            start,
            len,
        })
    }
}

impl AsRef<[u8]> for MappedSlice {
    fn as_ref(&self) -> &[u8] {
        &self.mapping.map[self.start..self.start + self.len]
    }
}
