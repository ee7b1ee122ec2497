//! Sends cached bytes from several disks. A memory-mapped slice is sent by the disk whose mapping contains it. Any disk can send from the
//! shared in-memory body cache.
use std::io::{self, IoSlice};

use bytes::Bytes;
use rustix::fd::BorrowedFd;

use super::set::{DiskSlot, Disks};
use crate::cache::send::SendOutcome;
use crate::error::CacheError;
use crate::read::Object;
use crate::zero_copy::{ReadPath, ZeroCopyConfig, ZeroCopyManager};

impl Disks {
    /// Whether `slice` points into the memory-mapped cache file of any disk.
    #[inline]
    pub fn is_mapped(&self, slice: &[u8]) -> bool {
        match self.single_disk() {
            Some(disk) => disk.locate(slice).is_some(),
            None => self.opened_slots().any(|slot| slot.cache.locate(slice).is_some()),
        }
    }

    #[inline]
    pub fn is_in_frame(&self, slice: &[u8]) -> bool {
        self.first().is_in_frame(slice)
    }

    #[inline]
    pub fn send_verified(
        &self,
        object: Option<&Object>,
        socket: BorrowedFd<'_>,
        slices: &[IoSlice<'_>],
        read_path: ReadPath,
    ) -> io::Result<SendOutcome> {
        if let Some(disk) = self.single_disk() {
            return disk.send_verified(object, socket, slices, read_path);
        }
        let indexed_slices = slices.iter().enumerate();
        let mut mapped_slices =
            indexed_slices.filter_map(|(index, slice)| Some((index, self.slot_containing(slice)?)));
        let Some((_, slot)) = mapped_slices.next() else {
            return self.first().send_verified(None, socket, slices, read_path);
        };
        // Stop before the first slice that belongs to a different disk. This disk would mistake that slice for ordinary memory, and send it
        // unverified.
        let end = mapped_slices
            .find(|(_, other)| other.bit != slot.bit)
            .map_or(slices.len(), |entry| entry.0);
        let object = object.filter(|object| slot.has_opened(object));
        slot.cache.send_verified(object, socket, &slices[..end], read_path)
    }

    /// Copies and verifies a memory-mapped `slice`; may return only a prefix. The slice must belong to `object`, or to an object registered
    /// by [`Object::register_as_owner`].
    pub fn copy_mapped(
        &self,
        object: Option<Object>,
        slice: &[u8],
    ) -> impl Future<Output = Result<Bytes, CacheError>> + Send + use<> {
        let location = self.opened_slots().find_map(|slot| Some((slot, slot.cache.locate(slice)?)));
        let copy_future = location.map(|(slot, range)| {
            slot.cache.copy_mapped(object.filter(|object| slot.has_opened(object)), range)
        });
        async move { copy_future.ok_or(CacheError::Closed)?.await }
    }

    /// Returns the zero-copy manager of `object`'s disk, or of the first disk for `None`. That manager chooses how the object is sent, so
    /// measured costs must be reported to it. All disks have the same settings.
    #[inline]
    pub fn zero_copy<'a>(&'a self, object: Option<&'a Object>) -> &'a ZeroCopyManager {
        match object {
            Some(object) => &object.reads().zero_copy,
            None => self.first().zero_copy(),
        }
    }

    /// Changes the settings of the zero-copy paths of all disks.
    pub fn set_zero_copy(&self, config: ZeroCopyConfig) {
        for slot in self.opened_slots() {
            slot.cache.zero_copy().set_config(config);
        }
    }

    fn slot_containing(&self, slice: &[u8]) -> Option<&DiskSlot> {
        self.opened_slots().find(|slot| slot.cache.locate(slice).is_some())
    }
}
