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
pub(crate) struct JoinedMaps {
    count: AtomicUsize,
    by_address: RwLock<BTreeMap<usize, Weak<JoinedMapping>>>,
    kept: Mutex<VecDeque<Arc<JoinedMapping>>>,
}

impl JoinedMaps {
    /// Whether `parts` more body parts can be memory-mapped without exceeding [`MAX_PARTS`].
    pub(crate) fn has_room(&self, parts: usize) -> bool {
        let maps = self.by_address.read();
        let used = maps.values().filter_map(Weak::upgrade).map(|joined| joined.parts());
        used.sum::<usize>() + parts <= MAX_PARTS
    }

    pub(crate) fn add(&self, joined: &Arc<JoinedMapping>) {
        let mut kept = self.kept.lock();
        kept.push_back(joined.clone());
        let mut parts: usize = kept.iter().map(|joined| joined.parts()).sum();
        while parts > MAX_CACHED_PARTS
            && let Some(oldest) = kept.pop_front()
        {
            parts -= oldest.parts();
        }
        drop(kept);
        let mut maps = self.by_address.write();
        maps.retain(|_, joined| joined.strong_count() > 0);
        maps.insert(joined.address(), Arc::downgrade(joined));
        self.count.store(maps.len(), Ordering::Release);
    }

    /// Encodes the address of `slice` as a range for [`Self::resolve`]. Returns `None` if the slice is in none of these mappings.
    pub(crate) fn locate(&self, slice: &[u8]) -> Option<FileRange> {
        let address = slice.as_ptr() as usize;
        let (joined, at) = self.find(address)?;
        let inside = at.checked_add(slice.len())? <= joined.as_ref().as_ref().len();
        inside.then(|| FileRange {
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
        let (joined, at) = self.find(usize::try_from(address).ok()?)?;
        let place = joined.place(at)?;
        Some(FileRange { len: place.len.min(range.len), ..place })
    }

    fn find(&self, address: usize) -> Option<(Arc<JoinedMapping>, usize)> {
        if self.count.load(Ordering::Acquire) == 0 {
            return None;
        }
        let maps = self.by_address.read();
        let (start, joined) = maps.range(..=address).next_back()?;
        Some((joined.upgrade()?, address - start))
    }
}
