//! One walk over the objects of several disks.
use crate::error::CacheError;
use crate::list::iter::ObjectIter;
use crate::meta::ObjectMeta;

/// An [`ObjectIter`] over all disks. Entries are merged in key hash order, so a single cursor works for all disks, even after a disk joins
/// or leaves.
#[doc(hidden)]
#[derive(Debug)]
pub struct DiskWalk {
    walks: Vec<ObjectIter>,
    cursor: u64,
}

impl DiskWalk {
    pub(super) fn new(walks: Vec<ObjectIter>, cursor: u64) -> Self {
        Self { walks, cursor }
    }

    /// Returns the next object's metadata, or `None` once all disks are exhausted.
    pub async fn next(&mut self) -> Option<Result<ObjectMeta, CacheError>> {
        loop {
            let Some(first) = self.lowest_hash_walk() else {
                self.cursor = self.walks.first().map_or(self.cursor, ObjectIter::cursor);
                return None;
            };
            let walk = &mut self.walks[first];
            let (found, has_passed) = walk.step().await;
            if has_passed {
                self.cursor = walk.cursor();
            }
            if found.is_some() {
                return found;
            }
        }
    }

    /// Returns the current position, from which a later iteration can resume.
    pub fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Returns the index in `walks` of the iterator whose next key hash is lowest, or `None` if all iterators are exhausted.
    fn lowest_hash_walk(&mut self) -> Option<usize> {
        let next = self.walks.iter_mut().enumerate();
        next.filter_map(|(at, walk)| Some((walk.next_hash()?, at))).min().map(|(_, at)| at)
    }
}
