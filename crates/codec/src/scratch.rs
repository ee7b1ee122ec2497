//! Memory that each thread keeps for encoding, so that encoding stops allocating after the first messages.
use std::cell::RefCell;

use rkyv::ser::allocator::Arena;

/// Enough chunks for the largest archive, because each one adds a quarter.
const CHUNKS: usize = 64;
/// Chunks that are kept between messages. Together they have 1.7 MiB.
const KEPT_CHUNKS: usize = 25;
const MIN_CHUNK_BYTES: usize = 4096;
/// Largest block of an arena that is kept. Its smaller blocks take less than that together.
const KEPT_ARENA_BYTES: usize = 1 << 20;

/// The working memory of one call. Less than 4 MiB of it stay with the thread.
pub(crate) struct Scratch {
    /// For rkyv's own bookkeeping.
    pub(crate) arena: Arena,
    /// The first buffer of a message that ends up in a vector.
    pub(crate) first: [u8; 2048],
    /// For the bytes that do not fit into the first buffer.
    pub(crate) chunks: [Chunk; CHUNKS],
}

/// Memory for a piece of a message.
#[derive(Default)]
pub(crate) struct Chunk {
    /// Empty until the chunk is needed.
    pub(crate) bytes: Vec<u8>,
    /// Length of the piece before this one. A writer can set that when it moves on, while it still borrows the earlier chunks.
    pub(crate) previous_len: usize,
}

thread_local! {
    static SCRATCH: RefCell<Scratch> = RefCell::new(Scratch::new());
}

/// The size of the chunk that follows chunks of `earlier_bytes` in total.
pub(crate) fn chunk_bytes(earlier_bytes: usize) -> usize {
    (earlier_bytes / 4).max(MIN_CHUNK_BYTES)
}

/// Lends the thread's scratch memory.
#[inline]
pub(crate) fn with_scratch<R>(act: impl FnOnce(&mut Scratch) -> R) -> R {
    // The thread's memory is gone while the thread ends, and in use if serialising a value encodes another one.
    if !SCRATCH.try_with(|scratch| scratch.try_borrow_mut().is_ok()).unwrap_or(false) {
        return with_new_scratch(act);
    }
    SCRATCH.with_borrow_mut(|scratch| {
        let result = act(scratch);
        scratch.trim();
        result
    })
}

#[cold]
#[inline(never)]
fn with_new_scratch<R>(act: impl FnOnce(&mut Scratch) -> R) -> R {
    act(&mut Scratch::new())
}

impl Scratch {
    fn new() -> Self {
        let chunks = [const { Chunk { bytes: Vec::new(), previous_len: 0 } }; CHUNKS];
        Self { arena: small_arena(), first: [0; _], chunks }
    }

    #[inline]
    fn trim(&mut self) {
        if !self.chunks[KEPT_CHUNKS].bytes.is_empty() {
            self.chunks[KEPT_CHUNKS..].fill_with(Chunk::default);
        }
        if self.arena.capacity() > KEPT_ARENA_BYTES {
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
            assert!(
                scratch.chunks.iter().map(|chunk| chunk.bytes.capacity()).sum::<usize>() < 2 << 20
            );
            assert!(scratch.arena.capacity() <= 1 << 20);
        });
    }

    #[test]
    fn a_nested_call_gets_other_memory() {
        with_scratch(|outer| with_scratch(|inner| assert!(!std::ptr::eq(outer, inner))));
    }
}
