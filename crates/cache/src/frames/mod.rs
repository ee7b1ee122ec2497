//! The in-memory cache for large bodies, which bypasses the page cache. Its memory is allocated in *frames* of 2 MiB.
//!
//! A large body is cached in 2 MiB pieces called *windows*. A full window fills a frame, while the short final windows of several bodies
//! share a frame. Data is received or read with `O_DIRECT` straight into a frame, and verified there. Unlike a page cache page, a frame is
//! never dropped by the kernel, so it can be read or sent zero-copy without another check.
//!
//! ```text
//! buffer   the memory into which a body is received, and what stays of it
//! table    which windows are in memory, and which frame is evicted next
//! uses     how often a window was read, also after its eviction
//! send     frames on their way to a socket
//! pools    the frames and buffers that all disks share
//! ```
//! `read/framed.rs` reads objects through frames, and `sys/arena.rs` has their memory.
//!
//! Frames avoid the cost of a thrashing page cache when the cache file is larger than memory. With the page cache, each byte would be read
//! in small pages, copied for verification, and checked again before it is sent.
//!
//! A frame that was sent with `vmsplice` gets fresh, zeroed memory before reuse, because a socket may reference the old pages long after it
//! is closed. Waiting for an empty send queue is not enough, because a local peer acknowledges pages that it still holds. Frames that were
//! only copied or encrypted reuse their pages.
//!
//! Readers and writers may hold half of the frames. Beyond that they get short copies or use the page cache, so stalled clients do not
//! stop eviction.
pub(crate) mod buffer;
pub(crate) mod pools;
pub(crate) mod send;
mod table;
mod uses;

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use self::table::FrameTable;
pub(crate) use self::table::{WindowKey, WindowSource};
use crate::memory::budget::MemoryBudget;
use crate::stats::Counter;
use crate::sys::arena::{Arena, FRAME_BYTES, Frame, FrameBytes, FrameSpace};

/// The size of a *window*, in bytes. Large bodies are cached in memory in pieces of this size, and each full piece fills one frame.
pub(crate) const FRAME_WINDOW_BYTES: u64 = FRAME_BYTES as u64;
/// Maximum number of evictions attempted to allocate one frame (2 MiB of cache memory). One may not be enough, because the evicted frame
/// may still have readers, or another thread may take it first.
const MAX_EVICTION_ATTEMPTS: usize = 8;
/// Maximum read-ahead per reader, in windows (2 MiB pieces of a body).
const MAX_WINDOWS_AHEAD: usize = 4;

/// The in-memory cache for large bodies, shared by all disks. Stores 2 MiB pieces of bodies (*windows*) in 2 MiB memory blocks (*frames*).
/// Allocates nothing until a limit is set.
#[derive(Debug)]
pub(crate) struct FrameCache {
    /// The address space for the cache's memory, reserved on first use. Holds `None` if the reservation failed.
    arena: OnceLock<Option<Arc<Arena>>>,
    /// The upper bound on the memory limit, in bytes. This much address space is reserved.
    max_bytes: u64,
    /// The current memory limit, as a number of 2 MiB frames.
    limit: AtomicUsize,
    /// Computes `limit` from the available system memory, and approves each new allocation.
    pub(crate) budget: MemoryBudget,
    /// Held while a new limit is computed and applied, so that a stale limit cannot overwrite a newer limit.
    limit_update_lock: Mutex<()>,
    /// Whether zero-copy sends with `vmsplice` are safe on this system. Caches the result of the self-test in `send.rs`.
    is_splice_safe: OnceLock<bool>,
    table: RwLock<FrameTable>,
    /// The disk reads in progress, by body piece. Each channel closes when its read ends, which wakes other readers of that piece.
    loads: Arc<Mutex<HashMap<WindowKey, watch::Receiver<()>>>>,
    /// The number of bytes served that were already in memory.
    pub(crate) bytes_from_memory: Counter,
    /// The number of bytes served that first had to be read from the disk.
    pub(crate) bytes_from_disk: Counter,
}

/// A guard that marks a 2 MiB piece of a body as being read from the disk. Dropping the guard wakes the readers that wait for that piece.
#[derive(Debug)]
pub(crate) struct LoadGuard {
    loads: Arc<Mutex<HashMap<WindowKey, watch::Receiver<()>>>>,
    key: WindowKey,
    _done_sender: watch::Sender<()>,
}

impl Drop for LoadGuard {
    fn drop(&mut self) {
        self.loads.lock().remove(&self.key);
    }
}

impl FrameCache {
    pub(crate) fn new(max_bytes: u64) -> Self {
        Self {
            arena: OnceLock::new(),
            max_bytes,
            limit: AtomicUsize::new(0),
            budget: MemoryBudget::default(),
            limit_update_lock: Mutex::new(()),
            is_splice_safe: OnceLock::new(),
            table: RwLock::default(),
            loads: Arc::default(),
            bytes_from_memory: Counter::default(),
            bytes_from_disk: Counter::default(),
        }
    }

    /// Recomputes the memory limit from the available memory, and applies it. Returns the delay until the next call, or `None` if no call
    /// is needed before the next allocation.
    pub(crate) fn update_limit(&self) -> Option<Duration> {
        let _guard = self.limit_update_lock.lock();
        let allowance = self.budget.update_allowance(|| self.resident_bytes());
        self.set_limit(allowance.limit);
        allowance.next_check_delay
    }

    /// Sets the memory limit, and returns excess memory to the system. Memory that readers still hold is returned by a later call. May
    /// block.
    pub(crate) fn set_limit(&self, bytes: u64) {
        let requested_frames = bytes_to_frames(bytes);
        let arena =
            if requested_frames > 0 { self.reserve_arena(requested_frames) } else { self.arena() };
        let Some(arena) = arena else { return };
        let limit = requested_frames.min(arena.capacity());
        self.limit.store(limit, Ordering::Relaxed);
        while arena.in_use() > limit && self.table.write().evict(limit) {
            arena.trim(limit);
        }
        arena.trim(limit);
    }

    /// Reserves address space on the first call: enough for the highest possible limit, or failing that for `requested_frames` frames.
    /// Returns `None` if both attempts failed.
    fn reserve_arena(&self, requested_frames: usize) -> Option<&Arc<Arena>> {
        let arena = self.arena.get_or_init(|| {
            crate::sys::huge_pages::allow_advised(FRAME_BYTES);
            let max_frames = bytes_to_frames(self.max_bytes);
            let arena = Arena::new(max_frames).or_else(|_| Arena::new(requested_frames.min(max_frames)));
            let arena = arena.inspect_err(|error| {
                tracing::warn!(%error, "the system gives no memory for frames; long bodies pass the page cache");
            });
            // Run the `vmsplice` self-test now, so that the first response does not wait for it.
            self.is_splice_safe();
            arena.ok()
        });
        arena.as_ref()
    }

    fn arena(&self) -> Option<&Arc<Arena>> {
        self.arena.get()?.as_ref()
    }

    fn frame_limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// Whether this in-memory cache is enabled, meaning that its limit is above zero.
    pub(crate) fn is_enabled(&self) -> bool {
        self.frame_limit() > 0
    }

    /// The current memory limit of this cache, in bytes.
    pub(crate) fn limit(&self) -> u64 {
        frames_to_bytes(self.frame_limit())
    }

    /// The memory currently allocated from the system, in bytes.
    pub(crate) fn resident_bytes(&self) -> u64 {
        frames_to_bytes(self.arena().map_or(0, |arena| arena.resident()))
    }

    /// The bytes of cache memory that readers or writers currently hold, and that therefore cannot be evicted.
    pub(crate) fn bytes_in_use(&self) -> u64 {
        frames_to_bytes(self.arena().map_or(0, |arena| arena.lent()))
    }

    /// Whether `slice` points into this cache's memory. Compares addresses only.
    pub(crate) fn contains(&self, slice: &[u8]) -> bool {
        self.arena().is_some_and(|arena| arena.contains(slice))
    }

    /// Whether a client may get a zero-copy reference to another frame (2 MiB of cache memory). A referenced frame cannot be evicted, even
    /// if its client stalls. So this returns `false` once half of the memory limit is in use.
    pub(crate) fn may_lend(&self) -> bool {
        self.bytes_in_use() < self.limit() / 2
    }

    /// Returns a zero-copy handle to `bytes` for a reader, or `None` if clients already hold [too much memory](Self::may_lend).
    pub(crate) fn lend(&self, bytes: &FrameBytes) -> Option<Bytes> {
        (bytes.frame().is_lent() || self.may_lend()).then(|| bytes.clone().lend())
    }

    /// The number of 2 MiB pieces to read ahead for one reader. Lower when there are many readers, so that no piece is evicted before it is
    /// used.
    pub(crate) fn windows_ahead(&self) -> u64 {
        let readers = self.arena().map_or(0, |arena| arena.lent()).max(1);
        (table::probation_frames(self.frame_limit()) / readers / 2)
            .clamp(usize::from(self.may_lend()), MAX_WINDOWS_AHEAD) as u64
    }

    /// Allocates `len` bytes (at most 2 MiB) for a piece of a body, evicting other pieces if necessary. Returns `None` if no memory is
    /// available.
    pub(crate) fn allocate(&self, len: usize) -> Option<FrameSpace> {
        if len < FRAME_BYTES
            && let Some(space) = self.table.write().allocate_shared(len)
        {
            return Some(space);
        }
        let frame = self.new_frame()?;
        let space = frame.cut(len)?;
        if frame.room() > 0 {
            self.table.write().share(frame, self.frame_limit());
        }
        Some(space)
    }

    fn new_frame(&self) -> Option<Arc<Frame>> {
        let arena = self.arena()?;
        let ceiling =
            bytes_to_frames(self.budget.try_grow(self.resident_bytes(), FRAME_WINDOW_BYTES)?);
        // Stop growing at the budget's ceiling, but do not shrink here. The thread that monitors the budget releases excess memory.
        let limit = self.frame_limit().min(ceiling.max(arena.resident()));
        for _ in 0..MAX_EVICTION_ATTEMPTS {
            if let Some(frame) = arena.take(limit) {
                return Some(frame);
            }
            if !self.table.write().evict(limit) {
                break;
            }
        }
        None
    }

    /// Caches `bytes`, which must be verified and begin at the start of the body piece `key`.
    pub(crate) fn insert(&self, key: WindowKey, bytes: FrameBytes, source: WindowSource) {
        self.table.write().insert(key, bytes, source, self.frame_limit());
    }

    /// Returns the cached bytes of the body piece `key`, without affecting the eviction order.
    pub(crate) fn peek(&self, key: WindowKey) -> Option<FrameBytes> {
        self.table.read().peek(key).cloned()
    }

    /// Records a read of `bytes` bytes from the body piece `key`, for the statistics and the eviction order.
    pub(crate) fn record_read(&self, key: WindowKey, bytes: usize) {
        let from_disk = self.table.read().record_read(key, bytes);
        self.bytes_from_disk.add(from_disk as u64);
        self.bytes_from_memory.add((bytes - from_disk) as u64);
    }

    /// Frees all cached pieces of a removed body. `len` is an upper bound on the body's length.
    pub(crate) fn remove_body(&self, body_id: u64, len: u64) {
        if self.arena().is_some() {
            for index in 0..len.div_ceil(FRAME_WINDOW_BYTES) {
                self.table.write().remove(WindowKey { body: body_id, number: index });
            }
        }
    }

    /// Registers a disk read of the body piece `key`. If that piece is already being read, returns `Err` with a channel that closes when
    /// the other read ends.
    pub(crate) fn begin_load(&self, key: WindowKey) -> Result<LoadGuard, watch::Receiver<()>> {
        let mut loads = self.loads.lock();
        if let Some(running_load) = loads.get(&key) {
            return Err(running_load.clone());
        }
        let (done_sender, done_receiver) = watch::channel(());
        loads.insert(key, done_receiver);
        Ok(LoadGuard { loads: self.loads.clone(), key, _done_sender: done_sender })
    }
}

fn bytes_to_frames(bytes: u64) -> usize {
    usize::try_from(bytes / FRAME_WINDOW_BYTES).unwrap_or(usize::MAX)
}

fn frames_to_bytes(frames: usize) -> u64 {
    frames as u64 * FRAME_WINDOW_BYTES
}
