//! Maps the parts of a large body contiguously, so that the body can be returned as one slice.
//!
//! Each part of such a *joined* mapping costs a system call and one of the process's memory mappings (Linux allows 65,530 by default). So
//! the newest joined mappings are cached for later readers, and their total is limited.
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};

use crate::sys::joined::JoinedMapping;
use crate::zero_copy::FileRange;

/// Marks a [`FileRange`] as holding a memory address instead of a file offset: `offset = ADDRESS_OFFSET_BASE + address`. Needed for
/// multi-part bodies, which can be contiguous in memory but not in the file. No real file offset is this large.
const ADDRESS_OFFSET_BASE: u64 = 1 << 62;

/// Maximum total number of parts in the joined mappings (contiguous views of multi-part bodies) that are cached for later readers.
const MAX_CACHED_PARTS: usize = 8 * 1024;
/// Maximum total number of parts in all joined mappings (contiguous views of multi-part bodies). Each part uses one of the process's
/// limited memory mappings.
const MAX_PARTS: usize = 32 * 1024;

/// The joined mappings (contiguous views of multi-part bodies), indexed by address, so that a slice can be traced back to its file range.
#[derive(Debug, Default)]
pub(crate) struct JoinedMappings {
    count: AtomicUsize,
    by_address: RwLock<BTreeMap<usize, Weak<JoinedMapping>>>,
    cached_mappings: Mutex<VecDeque<Arc<JoinedMapping>>>,
}

impl JoinedMappings {
    /// Whether `part_count` more body parts can be memory-mapped without exceeding [`MAX_PARTS`].
    pub(crate) fn has_capacity_for(&self, part_count: usize) -> bool {
        let maps = self.by_address.read();
        let part_counts = maps.values().filter_map(Weak::upgrade).map(|mapping| mapping.parts());
        part_counts.sum::<usize>() + part_count <= MAX_PARTS
    }

    pub(crate) fn add(&self, mapping: &Arc<JoinedMapping>) {
        let mut cached_mappings = self.cached_mappings.lock();
        cached_mappings.push_back(mapping.clone());
        let mut part_count: usize = cached_mappings.iter().map(|mapping| mapping.parts()).sum();
        while part_count > MAX_CACHED_PARTS
            && let Some(oldest) = cached_mappings.pop_front()
        {
            part_count -= oldest.parts();
        }
        drop(cached_mappings);
        let mut maps = self.by_address.write();
        maps.retain(|_, mapping| mapping.strong_count() > 0);
        maps.insert(mapping.address(), Arc::downgrade(mapping));
        self.count.store(maps.len(), Ordering::Release);
    }

    /// Encodes the address of `slice` as a range for [`Self::resolve`]. Returns `None` if the slice is in none of these mappings.
    pub(crate) fn locate(&self, slice: &[u8]) -> Option<FileRange> {
        let address = slice.as_ptr() as usize;
        let (mapping, offset) = self.find(address)?;
        let is_in_bounds = offset.checked_add(slice.len())? <= mapping.as_ref().as_ref().len();
        is_in_bounds.then(|| FileRange {
            offset: ADDRESS_OFFSET_BASE + address as u64,
            len: slice.len() as u64,
        })
    }

    /// Translates a range from [`Self::locate`], which encodes a memory address, to a real range of the cache file. If the bytes are not
    /// contiguous in the file, only the first piece is returned. An ordinary file range is returned unchanged.
    pub(crate) fn resolve(&self, range: FileRange) -> Option<FileRange> {
        let Some(address) = range.offset.checked_sub(ADDRESS_OFFSET_BASE) else {
            return Some(range);
        };
        let (mapping, offset) = self.find(usize::try_from(address).ok()?)?;
        let file_range = mapping.place(offset)?;
        Some(FileRange { len: file_range.len.min(range.len), ..file_range })
    }

    fn find(&self, address: usize) -> Option<(Arc<JoinedMapping>, usize)> {
        if self.count.load(Ordering::Acquire) == 0 {
            return None;
        }
        let maps = self.by_address.read();
        let (start, mapping) = maps.range(..=address).next_back()?;
        Some((mapping.upgrade()?, address - start))
    }
}
