//! The pool of the current thread.
use std::cell::RefCell;
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::{fmt, io};

use bytes::BytesMut;

use crate::copy::{Reason, count_copied};
use crate::raw::buf_mut::forward_buf_mut;
use crate::stats::PoolStats;

/// The buffer size of each class, in bytes.
pub const SIZES: [usize; 3] = [256, 512, 1500];
/// Maximum number of idle buffers that a thread keeps per size class.
pub const PER_CLASS: usize = 32;
/// Maximum capacity of a pooled buffer, in bytes. A buffer that has grown larger is freed on return, to avoid wasting memory.
const MAX_POOLED_BYTES: usize = 2 * SIZES[2];

/// A stack of idle buffers. They are boxed so that push and pop move only a pointer. Moving a whole [`BytesMut`] right after one of its
/// fields was written causes a store-forwarding stall, because the move loads two words at a time.
pub(crate) type IdleStack = Vec<Box<BytesMut>>;

/// Idle buffers without boxes. The first has a fixed address, so that the processor need not wait for a length before it stores there.
pub(crate) struct UnboxedStack {
    pub(crate) first: Option<BytesMut>,
    pub(crate) rest: Vec<BytesMut>,
}

pub(crate) struct ThreadBufferPool {
    /// One stack of idle buffers per size class. A full stack rejects buffers instead of growing. Each stack has zero capacity until
    /// `set_up` has registered [`END`], the destructor that frees the buffers at thread exit.
    pub(crate) idle: [IdleStack; 3],
    /// The stacks of `return_buffer`. The two stacks of a class share its limit, and each serves the other's callers when that is empty.
    pub(crate) unboxed: [UnboxedStack; 3],
    /// Boxes whose buffers `get_buffer` has moved out. `take_buffer` reuses them, so that it need not allocate a new box.
    pub(crate) empty: IdleStack,
    pub(crate) stats: PoolStats,
}

impl ThreadBufferPool {
    const NEW: Self = Self {
        idle: [const { Vec::new() }; 3],
        unboxed: [const { UnboxedStack { first: None, rest: Vec::new() } }; 3],
        empty: Vec::new(),
        stats: PoolStats::ZERO,
    };
}

thread_local! {
    /// This thread's pool. `ManuallyDrop` avoids a thread-local destructor, which would add a check to every access. The destructor of
    /// `END` empties the pool instead.
    static LOCAL: RefCell<ManuallyDrop<ThreadBufferPool>> =
        const { RefCell::new(ManuallyDrop::new(ThreadBufferPool::NEW)) };
    static END: PoolExitGuard = const { PoolExitGuard };
}

/// Frees a thread's idle buffers when the thread ends.
struct PoolExitGuard;

impl Drop for PoolExitGuard {
    fn drop(&mut self) {
        let emptied = with_local(|local| {
            let stats = local.stats;
            std::mem::replace(local, ThreadBufferPool { stats, ..ThreadBufferPool::NEW })
        });
        drop(emptied);
    }
}

/// Runs `act` with this thread's pool. Returns `None` if a caller further up the stack has already
/// borrowed the pool.
#[inline]
pub(crate) fn with_local<R>(act: impl FnOnce(&mut ThreadBufferPool) -> R) -> Option<R> {
    let done = LOCAL.try_with(|local| Some(act(&mut **local.try_borrow_mut().ok()?)));
    done.ok().flatten()
}

#[cold]
pub(crate) fn allocate(size: usize) -> BytesMut {
    let class = SIZES.into_iter().find(|class| size <= *class);
    with_local(|ThreadBufferPool { stats, .. }| {
        *(if class.is_some() { &mut stats.misses } else { &mut stats.oversize }) += 1;
    });
    BytesMut::with_capacity(class.unwrap_or(size))
}

#[inline]
pub(crate) fn recycle(mut boxed: Box<BytesMut>) {
    boxed.clear();
    let class = class_of(&mut boxed);
    let mut boxed = Some(boxed);
    with_local(|local| {
        let class = class.filter(|class| local.has_room(*class))?;
        local.idle[class].push(boxed.take()?);
        local.stats.returns += 1;
        Some(())
    });
    if let Some(boxed) = boxed {
        recycle_slow(boxed, class);
    }
}

/// The slow path of returning a buffer. Sets up the thread's stacks on first use, and frees the
/// buffer if it has no class or its stack is full.
#[cold]
fn recycle_slow(boxed: Box<BytesMut>, class: Option<usize>) {
    with_local(|local| local.admit(class).map(|class| local.idle[class].push(boxed)));
}

/// The smallest size class that holds `size` bytes.
#[inline]
pub(crate) fn class_for(size: usize) -> Option<usize> {
    SIZES.iter().position(|class| size <= *class)
}

impl ThreadBufferPool {
    /// Takes an idle buffer of the smallest class that holds `size` bytes.
    #[inline]
    pub(crate) fn take(&mut self, size: usize) -> Option<Box<BytesMut>> {
        let boxed = self.idle[class_for(size)?].pop()?;
        self.stats.hits += 1;
        Some(boxed)
    }

    /// Whether `class` can take another buffer. The capacity of its stack is the limit, which is zero until `set_up`.
    #[inline]
    pub(crate) fn has_room(&self, class: usize) -> bool {
        let UnboxedStack { first, rest } = &self.unboxed[class];
        let idle = &self.idle[class];
        idle.len() + rest.len() + usize::from(first.is_some()) < idle.capacity()
    }

    /// Counts a returned buffer of `class` as kept or dropped. Returns the class if it is to be kept.
    pub(crate) fn admit(&mut self, class: Option<usize>) -> Option<usize> {
        let class = class.filter(|class| self.set_up() && self.has_room(*class));
        *(if class.is_some() { &mut self.stats.returns } else { &mut self.stats.drops }) += 1;
        class
    }

    /// Allocates the stacks of idle buffers. Returns `false` if the thread is exiting, in which case no buffers are kept.
    fn set_up(&mut self) -> bool {
        let lives = END.try_with(|_| ()).is_ok();
        if lives && self.empty.capacity() == 0 {
            self.idle.fill_with(|| Vec::with_capacity(PER_CLASS));
            for stack in &mut self.unboxed {
                stack.rest.reserve_exact(PER_CLASS);
            }
            self.empty.reserve_exact(PER_CLASS);
        }
        lives
    }
}

/// Whether an empty buffer has too much memory to keep. `capacity()` understates that if the buffer was split or advanced.
#[inline]
pub(crate) fn is_oversized(buffer: &mut BytesMut) -> bool {
    buffer.try_reclaim(MAX_POOLED_BYTES + 1)
}

/// The largest size class that an empty buffer can serve. `None` if its capacity is too small or
/// too large to keep.
#[inline]
pub(crate) fn class_of(buffer: &mut BytesMut) -> Option<usize> {
    if is_oversized(buffer) {
        return None;
    }
    let capacity = buffer.capacity();
    SIZES.iter().position(|size| *size == capacity).or_else(|| reclaim_and_classify(buffer))
}

/// Finds the size class of a buffer whose capacity has changed. Tries `BytesMut::try_reclaim`, which does not allocate, with each class
/// size from largest to smallest. Returns `None` if the buffer's memory is shared, too small or too large.
#[cold]
fn reclaim_and_classify(buffer: &mut BytesMut) -> Option<usize> {
    (0..SIZES.len())
        .rev()
        .find(|class| buffer.try_reclaim(SIZES[*class]))
        .filter(|_| buffer.capacity() <= MAX_POOLED_BYTES)
}

/// Takes an empty buffer of at least `size` bytes from this thread's pool, in the smallest size class that fits. A buffer above 1500 bytes
/// is newly allocated. Dropping the buffer returns it to the pool.
///
/// # Panics
/// If there is no memory for `size` bytes, as [`BytesMut`] does.
#[inline]
pub fn take_buffer(size: usize) -> PacketBuffer {
    let idle = with_local(|local| local.take(size)).flatten();
    PacketBuffer(Some(idle.unwrap_or_else(|| box_or_allocate(size))))
}

#[cold]
fn box_or_allocate(size: usize) -> Box<BytesMut> {
    let idle = with_local(|local| {
        let UnboxedStack { first, rest } = &mut local.unboxed[class_for(size)?];
        let buffer = first.take().or_else(|| rest.pop())?;
        local.stats.hits += 1;
        let mut boxed = local.empty.pop().unwrap_or_default();
        *boxed = buffer;
        Some(boxed)
    });
    idle.flatten().unwrap_or_else(|| Box::new(allocate(size)))
}

/// Returns the statistics of this thread's pool. `high_water_bytes` is not tracked and is always 0.
pub fn stats() -> PoolStats {
    let counted = with_local(|local| {
        let boxed = local.idle.iter().flatten().map(Box::as_ref);
        let held = boxed
            .chain(local.unboxed.iter().flat_map(|stack| stack.first.iter().chain(&stack.rest)))
            .map(|buffer| buffer.capacity() as u64)
            .sum();
        PoolStats { bytes_held: held, ..local.stats }
    });
    let mut stats = counted.unwrap_or_default();
    stats.allocations = stats.misses + stats.oversize;
    stats.outstanding =
        (stats.hits + stats.allocations).saturating_sub(stats.returns + stats.drops);
    stats
}

/// A [`BytesMut`] that returns to the pool of the thread that drops it.
#[derive(Debug)]
pub struct PacketBuffer(Option<Box<BytesMut>>);

impl PacketBuffer {
    /// Takes out the [`BytesMut`], which then does not return to the pool.
    pub fn into_inner(mut self) -> BytesMut {
        self.0.take().map_or_default(|boxed| *boxed)
    }

    /// Appends formatted text. This inherent method lets `write!` work unambiguously, whether [`fmt::Write`], [`io::Write`] or both are in
    /// scope.
    ///
    /// # Errors
    /// Fails only if formatting one of the arguments fails.
    pub fn write_fmt(&mut self, text: fmt::Arguments<'_>) -> fmt::Result {
        fmt::Write::write_fmt(&mut **self, text)
    }
}

forward_buf_mut!(PacketBuffer);

/// Appends all bytes, growing the buffer if needed. Records the bytes in the copy statistics under [`Reason::Cursor`].
impl io::Write for PacketBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.extend_from_slice(bytes);
        count_copied(bytes.len(), Reason::Cursor);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Deref for PacketBuffer {
    type Target = BytesMut;

    #[inline]
    fn deref(&self) -> &BytesMut {
        match &self.0 {
            Some(boxed) => boxed,
            None => unreachable!("it is there until it is dropped"),
        }
    }
}

impl DerefMut for PacketBuffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut BytesMut {
        match &mut self.0 {
            Some(boxed) => boxed,
            None => unreachable!("it is there until it is dropped"),
        }
    }
}

impl Drop for PacketBuffer {
    #[inline]
    fn drop(&mut self) {
        if let Some(boxed) = self.0.take() {
            recycle(boxed);
        }
    }
}
