//! Memory that each thread keeps for encoding, so that encoding stops allocating after the first messages.
use std::cell::Cell;

use rkyv::ser::allocator::Arena;

use crate::overflow::SpillBuffer;
use crate::sink::BUFFER_BYTES;

/// Maximum size of the spill buffer (for long messages) that a thread keeps between messages.
const MAX_RETAINED_SPILL_BYTES: usize = 2 << 20;
/// The size limit for reusing a thread's rkyv arena. If the arena's largest block exceeds the limit, the arena is freed after the current
/// message. A reused arena takes less than twice the limit, because its other blocks total less than the limit.
const MAX_RETAINED_ARENA_BYTES: usize = 1 << 20;

/// Scratch memory for encoding one message. A thread keeps at most about 4 MiB of it for reuse.
pub(crate) struct EncodeScratch {
    /// Memory for rkyv's own bookkeeping.
    pub(crate) arena: Arena,
    /// The staging buffer that serialisers write to when there is no pooled output buffer, or that buffer is full.
    pub(crate) buffer: [u8; BUFFER_BYTES],
    pub(crate) spill_buffer: SpillBuffer,
}

thread_local! {
    static SCRATCH: Cell<Option<Box<EncodeScratch>>> = const { Cell::new(None) };
}

/// Calls `act` with the thread's scratch memory, or with newly allocated scratch memory if the thread's is unavailable.
#[inline]
pub(crate) fn with_scratch<R>(act: impl FnOnce(&mut EncodeScratch) -> R) -> R {
    // The thread-local is unavailable while the thread exits, and is empty if serialising one value encodes another.
    let idle = SCRATCH.try_with(Cell::take).ok().flatten();
    let mut scratch = idle.unwrap_or_else(EncodeScratch::boxed);
    // Returning the result through a closure of the thread-local would cause store-forwarding stalls.
    let result = act(&mut scratch);
    scratch.trim();
    SCRATCH.try_with(|slot| slot.set(Some(scratch))).unwrap_or_default();
    result
}

impl EncodeScratch {
    #[cold]
    #[inline(never)]
    fn boxed() -> Box<Self> {
        Box::new(Self {
            arena: small_arena(),
            buffer: [0; _],
            spill_buffer: SpillBuffer::default(),
        })
    }

    #[inline]
    fn trim(&mut self) {
        if self.spill_buffer.bytes.capacity() > MAX_RETAINED_SPILL_BYTES {
            self.spill_buffer.bytes = Vec::new();
        }
        if self.arena.capacity() > MAX_RETAINED_ARENA_BYTES {
            self.arena = small_arena();
        }
    }
}

fn small_arena() -> Arena {
    Arena::with_capacity(1024)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::to_vec;

    #[test]
    fn a_thread_keeps_little_of_a_large_message() {
        let value = vec![String::from("longer than eight bytes"); 300_000];
        let archive = to_vec(Vec::with_capacity, |sink, arena| {
            rkyv::api::low::to_bytes_in_with_alloc::<_, _, rkyv::rancor::Failure>(
                &value,
                sink,
                arena.acquire(),
            )
            .map(drop)
        });
        assert!(archive.is_ok_and(|archive| archive.len() > 9_000_000));
        with_scratch(|scratch| {
            assert!(scratch.spill_buffer.bytes.capacity() <= 2 << 20);
            assert!(scratch.arena.capacity() <= 1 << 20);
        });
    }

    #[test]
    fn a_nested_call_gets_other_memory() {
        with_scratch(|outer| with_scratch(|inner| assert!(!std::ptr::eq(outer, inner))));
    }
}
