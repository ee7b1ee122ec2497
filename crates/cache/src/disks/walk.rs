//! One walk over the objects of several disks.
use crate::error::CacheError;
use crate::list::iter::ObjectIter;
use crate::meta::ObjectMeta;

/// An [`ObjectIter`] over all disks. Entries are merged in key hash order, so a single cursor works for all disks, even after a disk joins
/// or leaves.
#[doc(hidden)]
#[derive(Debug)]
pub struct DiskWalk {
    iterators: Vec<ObjectIter>,
    cursor: u64,
}

impl DiskWalk {
    pub(super) fn new(iterators: Vec<ObjectIter>, cursor: u64) -> Self {
        Self { iterators, cursor }
    }

    /// Returns the next object's metadata, or `None` once all disks are exhausted.
    pub async fn next(&mut self) -> Option<Result<ObjectMeta, CacheError>> {
        loop {
            let Some(index) = self.lowest_hash_iterator() else {
                self.cursor = self.iterators.first().map_or(self.cursor, ObjectIter::cursor);
                return None;
            };
            let iterator = &mut self.iterators[index];
            let (item, has_advanced) = iterator.step().await;
            if has_advanced {
                self.cursor = iterator.cursor();
            }
            if item.is_some() {
                return item;
            }
        }
    }

    /// Returns the current position, from which a later iteration can resume.
    pub fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Returns the index in `iterators` of the iterator whose next key hash is lowest, or `None` if all iterators are exhausted.
    fn lowest_hash_iterator(&mut self) -> Option<usize> {
        let iterators = self.iterators.iter_mut().enumerate();
        iterators
            .filter_map(|(index, iterator)| Some((iterator.next_hash()?, index)))
            .min()
            .map(|(_, index)| index)
    }
}
