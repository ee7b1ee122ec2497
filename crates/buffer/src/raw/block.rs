//! Memory blocks, which back all pooled buffers. A block's reference count and pool are stored in a separate record, so that its memory
//! stays aligned.
//!
//! ```text
//! RawIdleBlock    no owner; dropping it frees the memory
//!    │ lend            ▲ drop, by way of the pool
//!    ▼                 │
//! RawUniqueBlock  one owner, who may write
//!    │ share           ▲ the last one left: try_unique, or drop
//!    ▼                 │
//! RawSharedBlock  any number of owners, who may read
//! ```
//! `RawIdleBlock`, `RawUniqueBlock` and `RawSharedBlock` are each one pointer, so converting between them is free, and the type says which
//! operations are allowed. A `RawUniqueBlock` can also become an `AppendBlock`, whose owner appends while any number of `FilledPrefix` handles
//! read the earlier bytes.
use std::alloc::{Layout, alloc, alloc_zeroed, dealloc};
use std::mem::ManuallyDrop;
use std::ptr::NonNull;
use std::slice;

use super::slab::Slab;
use crate::sync::{Arc, AtomicUsize, Ordering, RaceDetector, fence};

/// The pool to which a block returns when its last owner drops it.
pub(crate) trait HomePool: Send + Sync + Sized {
    /// Takes back a block that has no owner any more.
    fn give_back(block: RawIdleBlock<Self>);
}

/// The metadata of a block, to which [`RawIdleBlock`], [`RawUniqueBlock`] and [`RawSharedBlock`] point.
///
/// Invariants: `memory` points to `layout.size()` bytes that were allocated with `layout` or cut from `slab`, and no other
/// record points there; the first `capacity` of them are initialised; `refs` is the number of handles to this record.
#[derive(Debug)]
#[repr(align(64))]
struct Record<H> {
    refs: AtomicUsize,
    memory: NonNull<u8>,
    layout: Layout,
    capacity: usize,
    class: usize,
    pool: Option<Arc<H>>,
    slab: Option<std::sync::Arc<Slab>>,
    witness: RaceDetector,
}

/// A memory block that no buffer is using. Dropping this handle frees the block.
#[derive(Debug)]
pub(crate) struct RawIdleBlock<H: HomePool>(NonNull<Record<H>>);

/// A writable memory block with a single owner. Dropping this handle returns the block to its pool, if any.
#[derive(Debug)]
pub(crate) struct RawUniqueBlock<H: HomePool>(NonNull<Record<H>>);

/// A read-only, reference-counted memory block.
#[derive(Debug)]
pub(crate) struct RawSharedBlock<H: HomePool>(NonNull<Record<H>>);

/// An append-only memory block. Its single writer can access only the bytes from `filled` onwards, so earlier bytes can be read
/// concurrently.
///
/// Invariants: `filled` never shrinks and is at most the capacity. All other handles to the memory are [`FilledPrefix`]es of at most
/// `filled` bytes. `block` serves only as a reference count, and its `bytes` method is never called.
#[derive(Debug)]
pub(crate) struct AppendBlock<H: HomePool> {
    block: RawSharedBlock<H>,
    filled: usize,
}

/// The first bytes of an [`AppendBlock`], which no longer change.
#[derive(Debug)]
pub(crate) struct FilledPrefix<H: HomePool> {
    block: RawSharedBlock<H>,
    len: usize,
}

/// The size class index of blocks that belong to no class. Such blocks are freed after use.
pub(crate) const NO_CLASS: usize = usize::MAX;

// SAFETY: a handle gives its owner what its state allows, and bytes, counts and a `HomePool` have no thread affinity.
unsafe impl<H: HomePool> Send for RawIdleBlock<H> {}
// SAFETY: through `&RawIdleBlock` only the immutable fields can be read.
unsafe impl<H: HomePool> Sync for RawIdleBlock<H> {}
// SAFETY: as for `RawIdleBlock`; its only owner moves with it.
unsafe impl<H: HomePool> Send for RawUniqueBlock<H> {}
// SAFETY: through `&RawUniqueBlock` the memory can only be read.
unsafe impl<H: HomePool> Sync for RawUniqueBlock<H> {}
// SAFETY: nothing is written through a shared block, and its count is atomic. An `AppendBlock` writes only under `&mut`.
unsafe impl<H: HomePool> Send for RawSharedBlock<H> {}
// SAFETY: as for `Send`.
unsafe impl<H: HomePool> Sync for RawSharedBlock<H> {}

fn record<H>(pointer: &NonNull<Record<H>>) -> &Record<H> {
    // SAFETY: a handle keeps its record alive, and only a sole handle that is borrowed exclusively changes or frees it.
    // The lifetime is that of the borrowed handle.
    unsafe { pointer.as_ref() }
}

impl<H: HomePool> RawIdleBlock<H> {
    /// Allocates a block of `bytes` bytes. The first `capacity` bytes are zeroed and usable. Returns `None` if the allocation fails.
    pub(crate) fn allocate(
        bytes: usize,
        align: usize,
        capacity: usize,
        class: usize,
        pool: Arc<H>,
    ) -> Option<Self> {
        let layout = Layout::from_size_align(bytes.max(1), align).ok()?;
        let allocate = if capacity == 0 { alloc } else { alloc_zeroed };
        // SAFETY: the size is at least one byte.
        let memory = NonNull::new(unsafe { allocate(layout) })?;
        Some(Self::from_raw_parts(memory, layout, capacity, class, Some(pool), None))
    }

    /// Allocates a block of `bytes` zeroed bytes from `slab`, of which the first `capacity` are usable. Returns `None` if the slab is
    /// exhausted.
    pub(crate) fn from_slab(
        slab: &std::sync::Arc<Slab>,
        bytes: usize,
        align: usize,
        capacity: usize,
        class: usize,
        pool: Arc<H>,
    ) -> Option<Self> {
        let layout = Layout::from_size_align(bytes.max(1), align).ok()?;
        let memory = slab.allocate(layout.size(), align)?;
        Some(Self::from_raw_parts(memory, layout, capacity, class, Some(pool), Some(slab.clone())))
    }

    fn from_raw_parts(
        memory: NonNull<u8>,
        layout: Layout,
        capacity: usize,
        class: usize,
        pool: Option<Arc<H>>,
        slab: Option<std::sync::Arc<Slab>>,
    ) -> Self {
        let record = Record {
            refs: AtomicUsize::new(1),
            memory,
            layout,
            capacity,
            class,
            pool,
            slab,
            witness: RaceDetector::default(),
        };
        Self(NonNull::from(Box::leak(Box::new(record))))
    }

    pub(crate) fn into_unique(self) -> RawUniqueBlock<H> {
        RawUniqueBlock(ManuallyDrop::new(self).0)
    }

    pub(crate) fn class(&self) -> usize {
        record(&self.0).class
    }

    /// Returns an ID that is unique among live blocks.
    #[cfg(all(debug_assertions, not(loom)))]
    pub(crate) fn id(&self) -> usize {
        self.0.as_ptr() as usize
    }

    /// Size of the memory in bytes.
    pub(crate) fn size_bytes(&self) -> usize {
        record(&self.0).layout.size()
    }

    pub(crate) fn is_in_slab(&self) -> bool {
        record(&self.0).slab.is_some()
    }

    pub(crate) fn pool(&self) -> Option<&Arc<H>> {
        record(&self.0).pool.as_ref()
    }

    /// Overwrites the memory with zeros. The compiler does not optimise this away.
    pub(crate) fn wipe(&mut self) {
        let record = record(&self.0);
        record.witness.write();
        // SAFETY: the record's invariant gives that many initialised bytes; an idle block has no other user.
        let bytes = unsafe { slice::from_raw_parts_mut(record.memory.as_ptr(), record.capacity) };
        zeroize::Zeroize::zeroize(bytes);
    }
}

impl<H: HomePool> Drop for RawIdleBlock<H> {
    fn drop(&mut self) {
        // SAFETY: the pointer came out of `Box::leak`, and an idle block's handle is the only one.
        let record = unsafe { Box::from_raw(self.0.as_ptr()) };
        record.witness.write();
        if record.slab.is_none() {
            // SAFETY: allocated with this layout (the record's invariant), and not used again.
            unsafe { dealloc(record.memory.as_ptr(), record.layout) }
        }
    }
}

impl<H: HomePool> RawUniqueBlock<H> {
    /// Takes over a vector's memory, without copying it.
    pub(crate) fn from_vec(vec: Vec<u8>) -> Option<Self> {
        let layout = Layout::array::<u8>(vec.capacity()).ok().filter(|layout| layout.size() > 0)?;
        let mut vec = ManuallyDrop::new(vec);
        // Use the vector's length as the block's capacity, because the bytes beyond it are uninitialised.
        let len = vec.len();
        let memory = NonNull::new(vec.as_mut_ptr())?;
        Some(RawIdleBlock::from_raw_parts(memory, layout, len, NO_CLASS, None, None).into_unique())
    }

    pub(crate) fn capacity(&self) -> usize {
        record(&self.0).capacity
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        bytes(record(&self.0))
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        let record = record(&self.0);
        record.witness.write();
        // SAFETY: the record's invariant gives that many initialised bytes; there is one handle, which is borrowed
        // exclusively.
        unsafe { slice::from_raw_parts_mut(record.memory.as_ptr(), record.capacity) }
    }

    /// Copies `bytes` into the uninitialised memory after the usable part, and raises the capacity to include them. Returns `false` if they
    /// do not fit, or if the block belongs to a size class and so has a fixed capacity.
    pub(crate) fn grow(&mut self, bytes: &[u8]) -> bool {
        // SAFETY: there is one handle, which is borrowed exclusively, so nothing else refers to the record.
        let record = unsafe { self.0.as_mut() };
        if record.class != NO_CLASS || bytes.len() > record.layout.size() - record.capacity {
            return false;
        }
        record.witness.write();
        let end = record.memory.as_ptr().wrapping_add(record.capacity);
        // SAFETY: the range lies within the memory, and `bytes` cannot refer to it while the handle is borrowed exclusively.
        unsafe { end.copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) };
        record.capacity += bytes.len();
        true
    }

    pub(crate) fn into_shared(self) -> RawSharedBlock<H> {
        RawSharedBlock(ManuallyDrop::new(self).0)
    }

    /// Makes the block append-only, so that its first `filled` bytes can no longer be written.
    pub(crate) fn into_append_only(self, filled: usize) -> AppendBlock<H> {
        AppendBlock { filled: filled.min(self.capacity()), block: self.into_shared() }
    }
}

impl<H: HomePool> Drop for RawUniqueBlock<H> {
    fn drop(&mut self) {
        H::give_back(RawIdleBlock(self.0));
    }
}

impl<H: HomePool> RawSharedBlock<H> {
    pub(crate) fn bytes(&self) -> &[u8] {
        bytes(record(&self.0))
    }

    /// Whether this is the only handle to the block. If so, that stays true until this handle is cloned.
    pub(crate) fn is_unique(&self) -> bool {
        // Acquire pairs with the Release in `drop`, so that all reads through dropped handles have finished.
        record(&self.0).refs.load(Ordering::Acquire) == 1
    }

    pub(crate) fn try_unique(self) -> Result<RawUniqueBlock<H>, Self> {
        if self.is_unique() { Ok(RawUniqueBlock(ManuallyDrop::new(self).0)) } else { Err(self) }
    }
}

impl<H: HomePool> Clone for RawSharedBlock<H> {
    fn clone(&self) -> Self {
        // Relaxed is enough, as in `Arc::clone`, because the existing handle keeps the block alive.
        let before = record(&self.0).refs.fetch_add(1, Ordering::Relaxed);
        // Abort before the count can overflow, which would free memory that is in use. Getting here takes 2^63 leaked clones.
        if before > usize::MAX / 2 {
            std::process::abort();
        }
        Self(self.0)
    }
}

impl<H: HomePool> Drop for RawSharedBlock<H> {
    fn drop(&mut self) {
        // Release ensures that reads through this handle finish before the last handle recycles the block.
        if record(&self.0).refs.fetch_sub(1, Ordering::Release) == 1 {
            // Acquire pairs with the other handles' Release decrements, so that their reads finish before the block is reused.
            fence(Ordering::Acquire);
            // Reset the count to 1, the value that idle and uniquely owned blocks always have.
            record(&self.0).refs.store(1, Ordering::Relaxed);
            drop(RawUniqueBlock(self.0));
        }
    }
}

impl<H: HomePool> AppendBlock<H> {
    pub(crate) fn filled(&self) -> usize {
        self.filled
    }

    pub(crate) fn unfilled_len(&self) -> usize {
        record(&self.block.0).capacity - self.filled
    }

    pub(crate) fn unfilled(&mut self) -> &mut [u8] {
        let record = record(&self.block.0);
        let start = record.memory.as_ptr().wrapping_add(self.filled);
        // SAFETY: `filled` is at most the capacity, so these are initialised bytes of the record. No prefix reaches
        // them, and the only handle that does is borrowed exclusively.
        unsafe { slice::from_raw_parts_mut(start, record.capacity - self.filled) }
    }

    /// Counts `len` more bytes as filled. Returns `false` if they exceed the capacity.
    pub(crate) fn advance(&mut self, len: usize) -> bool {
        let fits = len <= self.unfilled().len();
        if fits {
            self.filled += len;
        }
        fits
    }

    pub(crate) fn prefix(&self) -> FilledPrefix<H> {
        FilledPrefix { block: self.block.clone(), len: self.filled }
    }
}

impl<H: HomePool> FilledPrefix<H> {
    pub(crate) fn bytes(&self) -> &[u8] {
        let record = record(&self.block.0);
        record.witness.read();
        // SAFETY: `len` is at most the writer's `filled`, so these are initialised bytes that it cannot reach any more.
        // The block gets no other writer while this handle is borrowed.
        unsafe { slice::from_raw_parts(record.memory.as_ptr(), self.len) }
    }
}

fn bytes<H>(record: &Record<H>) -> &[u8] {
    record.witness.read();
    // SAFETY: the record's invariant gives that many initialised bytes. The handle is borrowed as long as the result,
    // so there are no writes: a unique block can only be written through an exclusive borrow, and a shared one is never
    // written. The shared blocks inside `AppendBlock` and `FilledPrefix` are never passed here.
    unsafe { slice::from_raw_parts(record.memory.as_ptr(), record.capacity) }
}
