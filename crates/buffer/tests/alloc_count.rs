//! Allocations of the pool: none once it is warm, a small one for a frozen buffer, and never a copy.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use straightway_buffer::packet::{get_buffer, return_buffer, take_buffer};
use straightway_buffer::{
    Arena, BufferPool, BufferTier, LargeBufferPool, PoolConfig, Reason, SharedPacket,
};
use straightway_testing::{CountingAllocator, allocations, allocations_and_bytes};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator::new();

#[test]
fn a_warm_pool_allocates_nothing() {
    let pool = LargeBufferPool::new(PoolConfig::default());
    let round = || {
        for tier in BufferTier::ALL {
            let mut buffer = pool.acquire_tier(tier).expect("a buffer");
            buffer.fill_from(b"straight", Reason::Ingest);
        }
    };
    round();
    let count = allocations(|| (0..1000).for_each(|_| round()));
    assert_eq!(count, 0);
    assert_eq!(pool.stats().misses, 3);
}

#[test]
fn freezing_costs_one_small_owner_and_no_copy() {
    let pool = LargeBufferPool::new(PoolConfig::default());
    drop(pool.acquire(64 * 1024).expect("a buffer"));
    let mut buffer = pool.acquire(64 * 1024).expect("a buffer");
    buffer.set_len(64 * 1024).expect("fits");
    let address = buffer.as_ptr();
    let mut frozen = None;
    let (count, bytes) = allocations_and_bytes(|| frozen = Some(buffer.freeze()));
    let frozen = frozen.expect("frozen");
    assert_eq!(frozen.as_ptr(), address, "the same memory");
    assert_eq!(count, 1);
    assert!(bytes <= 128, "{bytes}");
    let count = allocations(|| drop((frozen.clone(), frozen.slice(100..200))));
    assert_eq!(count, 0, "sharing and slicing are free");
}

#[test]
fn packets_are_shared_sliced_and_taken_back_without_any_allocation() {
    let pool = BufferPool::new(PoolConfig::packets()).expect("a pool");
    let round = || {
        let mut buffer = pool.acquire(1400).expect("a buffer");
        buffer.fill_from(b"header|payload", Reason::Ingest);
        let packet = buffer.share();
        let header = packet.slice(..6);
        let copy = packet.clone();
        drop((packet, header));
        let unique = copy.try_into_mut().expect("the last");
        drop(unique.share());
    };
    round();
    let count = allocations(|| (0..1000).for_each(|_| round()));
    assert_eq!(count, 0);
    let packet = pool.acquire(1400).expect("a buffer").share();
    let mut packet = Some(SharedPacket::from(vec![1; 100]).slice(1..2)).or(Some(packet));
    let count = allocations(|| drop(packet.take().map(SharedPacket::into_bytes)));
    assert_eq!(count, 1, "the owner that `Bytes` boxes");
}

#[test]
fn warm_packet_buffers_allocate_nothing() {
    let round = || {
        let mut held = [const { None }; 8];
        for (n, slot) in held.iter_mut().enumerate() {
            let mut buffer = take_buffer([100, 300, 1000, 1500][n % 4]);
            buffer.extend_from_slice(b"straight");
            *slot = Some(buffer);
        }
    };
    round();
    let count = allocations(|| (0..1000).for_each(|_| round()));
    assert_eq!(count, 0);
}

#[test]
fn warm_packet_buffers_by_value_allocate_nothing() {
    let round = || {
        let mut buffers = [100, 300, 1500].map(get_buffer);
        for buffer in &mut buffers {
            buffer.extend_from_slice(b"straight");
        }
        buffers.into_iter().for_each(return_buffer);
        // Now with `take_buffer`. Both forms of the API use the same idle buffers.
        drop([100, 300, 1500].map(take_buffer));
    };
    round();
    let count = allocations(|| (0..100).for_each(|_| round()));
    assert_eq!(count, 0);
}

#[test]
fn a_batch_in_an_arena_is_one_buffer_and_no_allocation() {
    let pool = BufferPool::new(PoolConfig::packets()).expect("a pool");
    let round = |arena: Arena| {
        let mut arena = arena;
        while let Ok(room) = arena.reserve(1400) {
            room[0] = 1;
        }
        let batch = arena.finish();
        assert_eq!(batch.iter().map(|packet| packet.len()).sum::<usize>(), 46 * 1400);
        batch.recycle().expect("free")
    };
    let mut arena = Some(round(Arena::new(pool.acquire(65_536).expect("a buffer"))));
    let count = allocations(|| {
        for _ in 0..100 {
            arena = arena.take().map(round);
        }
    });
    assert_eq!(count, 0);
}
