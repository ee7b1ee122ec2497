//! The guarantees of the pools, the cursor, arenas and stack buffers, and common faults of such pools.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
mod compat;
mod traits;

use std::io::{Read, Write};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use bytes::BytesMut;
use proptest::prelude::*;
use straightway_buffer::packet::{self, PER_CLASS, get_buffer, return_buffer, take_buffer};
use straightway_buffer::{
    AppendBuffer, Arena, BufferError, BufferPool, Exhaustion, LargeBufferPool, MemoryPool,
    PoolConfig, Reason, SharedPacket, StackBuffer, ZeroCopyBuffer,
};

/// Runs on a new thread, whose pool of packet buffers is empty.
fn afresh(test: impl FnOnce() + Send + 'static) {
    thread::spawn(test).join().expect("the test thread does not panic");
}

#[test]
fn packet_buffers_are_as_large_as_asked_for() {
    afresh(|| {
        for (size, room) in [(0, 256), (256, 256), (257, 512), (512, 512), (1500, 1500)] {
            assert_eq!(get_buffer(size).capacity(), room, "{size}");
        }
        assert!(
            get_buffer(9000).capacity() >= 9000,
            "beyond the classes it is served all the same"
        );
        assert_eq!(packet::stats().oversize, 1);
    });
}

#[test]
fn split_advanced_or_grown_packet_buffers_return_to_the_pool() {
    afresh(|| {
        let mut split = get_buffer(1500);
        split.extend_from_slice(&[1; 1000]);
        drop(split.split_to(500));
        return_buffer(split);
        let mut grown = get_buffer(256);
        grown.extend_from_slice(&[2; 600]);
        return_buffer(grown);
        let stats = packet::stats();
        assert_eq!((stats.returns, stats.drops, stats.outstanding), (2, 0, 0));
        let again = get_buffer(1500);
        assert!(again.is_empty() && again.capacity() >= 1500);
        assert_eq!(packet::stats().hits, 1);
        // A buffer of which another handle has half, a very large one, and one that never was a packet buffer.
        let mut held = get_buffer(512);
        held.extend_from_slice(&[3; 512]);
        let other_half = held.split_off(256);
        return_buffer(held);
        return_buffer(BytesMut::with_capacity(1 << 20));
        return_buffer(BytesMut::new());
        assert_eq!(other_half.len(), 256);
        assert_eq!(packet::stats().drops, 2, "the first still has its half: {:?}", packet::stats());
    });
}

#[test]
fn a_thread_keeps_a_bounded_number_of_packet_buffers() {
    afresh(|| {
        let many: Vec<_> = (0..100).map(|_| take_buffer(512)).collect();
        drop(many);
        let stats = packet::stats();
        assert_eq!(stats.returns, PER_CLASS as u64);
        assert_eq!(stats.drops, 100 - PER_CLASS as u64);
        assert_eq!(stats.bytes_held, PER_CLASS as u64 * 512);
        drop(take_buffer(512).into_inner());
        assert_eq!(packet::stats().outstanding, 1, "kept out of the pool");
        for _ in 0..1000 {
            drop(take_buffer(400));
        }
        assert!(packet::stats().hit_rate() > 0.9);
    });
}

#[test]
fn boxed_and_plain_packet_buffers_share_one_pool_and_its_limits() {
    afresh(|| {
        let pairs: Vec<_> = (0..PER_CLASS).map(|_| (take_buffer(256), get_buffer(256))).collect();
        for (_boxed, mut plain) in pairs {
            plain.extend_from_slice(b"old");
            return_buffer(plain);
        }
        assert_eq!(packet::stats().bytes_held, PER_CLASS as u64 * 256);
        assert!([256; PER_CLASS].map(take_buffer).iter().all(|buffer| buffer.is_empty()));
        drop([256; PER_CLASS].map(get_buffer));
        assert_eq!(packet::stats().hits, 2 * PER_CLASS as u64);
        let end_of_a_large_one = BytesMut::with_capacity(8192).split_off(8192 - 256);
        return_buffer(end_of_a_large_one);
        assert_eq!(packet::stats().bytes_held, 0);
    });
}

#[test]
fn a_part_of_a_large_buffer_is_freed_however_many_buffers_are_idle() {
    afresh(|| {
        for idle in 0..=PER_CLASS {
            let buffers: Vec<_> = (0..idle).map(|_| get_buffer(256)).collect();
            buffers.into_iter().for_each(return_buffer);
            let part = BytesMut::with_capacity(8192).split_off(8192 - 256);
            return_buffer(part);
            let stats = packet::stats();
            assert_eq!((stats.bytes_held, stats.drops), (idle as u64 * 256, idle as u64 + 1));
        }
    });
}

#[test]
fn a_thread_that_ends_frees_its_packet_buffers_and_keeps_none_from_there_on() {
    struct Late;
    impl Drop for Late {
        fn drop(&mut self) {
            // The thread's pool is gone, so buffers that return now are freed. Miri checks that.
            let before = packet::stats();
            let late = take_buffer(100);
            drop(late);
            let after = packet::stats();
            assert_eq!((before.bytes_held, after.bytes_held), (0, 0));
            assert_eq!((after.misses - before.misses, after.drops - before.drops), (1, 1));
        }
    }
    thread_local! {
        static LATE: Late = const { Late };
    }
    afresh(|| {
        // Registered first, so that it is destroyed last.
        LATE.with(|_| ());
        drop(take_buffer(100));
        assert_eq!(packet::stats().bytes_held, 256);
    });
}

#[test]
fn a_buffer_dropped_while_its_thread_ends_is_no_panic() {
    thread_local! {
        static LAST: std::cell::RefCell<Vec<packet::PacketBuffer>> = const { std::cell::RefCell::new(Vec::new()) };
        static POOLED: std::cell::RefCell<Vec<straightway_buffer::PooledBuffer>> = const { std::cell::RefCell::new(Vec::new()) };
    }
    let pool = BufferPool::new(PoolConfig::packets()).expect("a pool");
    let of_thread = pool.clone();
    afresh(move || {
        // Registered first, so that they are destroyed after the pools' own.
        LAST.with(|last| last.borrow_mut().reserve(1));
        POOLED.with(|last| last.borrow_mut().reserve(1));
        LAST.with(|last| last.borrow_mut().push(take_buffer(100)));
        POOLED.with(|last| last.borrow_mut().push(of_thread.acquire(100).expect("a buffer")));
    });
    let stats = pool.stats();
    assert_eq!((stats.outstanding, stats.returns + stats.drops), (0, 1), "{stats:?}");
}

#[test]
fn exact_buffers_keep_the_requested_capacity_when_reused() {
    let pool = MemoryPool::new(4096);
    for round in 0..3 {
        let mut buffer = pool.allocate(100).expect("a buffer");
        assert_eq!((buffer.len(), buffer.remaining()), (0, 100), "round {round}");
        assert_eq!(buffer.write(&[7; 150]), 100, "a short write is reported");
        assert_eq!(
            buffer.write_all(b"x"),
            Err(BufferError::BeyondCapacity { len: 101, capacity: 100 })
        );
        pool.deallocate(buffer);
    }
    let stats = pool.get_stats();
    assert_eq!((stats.pool_count, stats.total_pooled, stats.total_freed), (7, 1, 0));
    drop(pool.allocate(100_000).expect("beyond the largest"));
    assert!(pool.get_stats().total_freed >= 100_000);
}

#[test]
fn the_cursor_never_reads_unwritten_bytes() {
    let pool = MemoryPool::new(4096);
    let mut dirty = pool.allocate(64).expect("a buffer");
    dirty.write_all(&[0xee; 64]).expect("fits");
    drop(dirty);
    let mut buffer = pool.allocate(64).expect("the same");
    let mut word = [0; 8];
    assert_eq!(buffer.read(&mut word), 0);
    Write::write_all(&mut buffer, b"straight").expect("fits");
    assert_eq!(Read::read(&mut buffer, &mut word[..4]).expect("reads"), 4);
    assert_eq!((&word[..4], buffer.unread()), (&b"stra"[..], 4));
    assert_eq!(buffer.seek(9), Err(BufferError::BeyondWritten { position: 9, len: 8 }));
    buffer.seek(8).expect("the end");
    assert_eq!(buffer.read_slice(1), b"");
    assert_eq!(&buffer.share()[..], b"straight");
}

#[test]
fn an_arena_that_is_full_says_so_and_a_failed_build_leaves_no_trace() {
    let pool = BufferPool::new(PoolConfig::packets()).expect("a pool");
    let mut arena = Arena::new(pool.acquire(512).expect("a buffer"));
    arena.reserve(500).expect("fits").fill(1);
    let full = BufferError::BeyondCapacity { len: 600, capacity: 512 };
    assert_eq!(arena.reserve(100).err(), Some(full));
    assert_eq!(arena.push_with(|_| Err(BufferError::NoClasses)), Err(BufferError::NoClasses));
    assert_eq!(arena.push_with(|room| Ok::<_, BufferError>(room.len() + 1)).ok(), None);
    arena
        .push_with(|room| {
            room[..3].copy_from_slice(b"end");
            Ok::<_, BufferError>(3)
        })
        .expect("fits");
    let batch = arena.finish();
    let lens: Vec<_> = batch.iter().map(|packet| packet.len()).collect();
    assert_eq!(lens, [500, 3]);
    let last = batch.get(1).expect("there");
    assert!(batch.get(2).is_none());
    let batch = batch.recycle().expect_err("a packet is in use");
    assert_eq!(&last[..], b"end");
    drop(last);
    assert_eq!(batch.recycle().expect("free").remaining(), 512);
}

#[test]
fn a_vector_becomes_a_packet_without_a_copy() {
    let vec = Vec::from(&b"straightway"[..]);
    let address = vec.as_ptr();
    let packet = SharedPacket::from(vec);
    assert_eq!(packet.as_ptr(), address);
    let copy = packet.clone();
    assert!(!packet.is_unique());
    let packet = packet.try_into_mut().expect_err("shared");
    drop(copy);
    let mut buffer = packet.try_into_mut().expect("alone");
    buffer.set_len(8).expect("shorter");
    assert_eq!(&buffer.freeze()[..], b"straight");
    assert!(SharedPacket::from(Vec::new()).is_empty());
    assert!(SharedPacket::default().try_into_mut().is_err(), "there is no memory");
}

proptest! {
    #[test]
    fn slices_of_packets_are_slices_of_their_bytes(
        bytes in proptest::collection::vec(any::<u8>(), 0..200),
        a in 0..220usize, b in 0..220usize, c in 0..220usize, d in 0..220usize,
    ) {
        let packet = SharedPacket::from(bytes.clone());
        let outer = packet.get(a..b);
        prop_assert_eq!(outer.as_deref(), bytes.get(a..b));
        if let (Some(outer), Some(expected)) = (outer, bytes.get(a..b)) {
            let inner = outer.get(c..d);
            prop_assert_eq!(inner.as_deref(), expected.get(c..d));
            prop_assert_eq!(&outer.into_bytes()[..], expected);
        }
        let inclusive = packet.get(..=a);
        prop_assert_eq!(inclusive.as_deref(), bytes.get(..=a));
    }

    #[test]
    fn the_cursor_behaves_as_a_vector_with_two_positions(
        size in 0..100usize,
        ops in proptest::collection::vec((0..4u8, 0..60usize), 0..40),
    ) {
        let pool = MemoryPool::new(64);
        let mut cursor: ZeroCopyBuffer = pool.allocate(size).expect("a buffer");
        let mut written = Vec::new();
        let mut at = 0;
        for (n, (op, len)) in ops.into_iter().enumerate() {
            let bytes = vec![u8::try_from(n).expect("few"); len];
            match op {
                0 => {
                    let taken = cursor.write(&bytes);
                    prop_assert_eq!(taken, len.min(size - written.len()));
                    written.extend_from_slice(&bytes[..taken]);
                }
                1 => {
                    let end = (at + len).min(written.len());
                    prop_assert_eq!(cursor.read_slice(len), &written[at..end]);
                    at = end;
                }
                2 => if cursor.seek(len).is_ok() {
                    prop_assert!(len <= written.len());
                    at = len;
                } else {
                    prop_assert!(len > written.len());
                },
                _ => {
                    let all = cursor.write_all(&bytes).is_ok();
                    prop_assert_eq!(all, len <= size - written.len());
                    if all { written.extend_from_slice(&bytes); }
                }
            }
            prop_assert_eq!(cursor.written(), &written[..]);
            prop_assert_eq!((cursor.len(), cursor.remaining(), cursor.unread()), (written.len(), size - written.len(), written.len() - at));
        }
    }

    #[test]
    fn headroom_is_filled_from_behind(room in 0..64usize, heads in proptest::collection::vec(0..30usize, 0..5)) {
        let pool = BufferPool::new(PoolConfig::packets()).expect("a pool");
        let mut buffer = pool.acquire(200).expect("a buffer");
        buffer.set_headroom(room).expect("fits");
        buffer.fill_from(b"payload", Reason::Ingest);
        let mut expected = b"payload".to_vec();
        let mut left = room;
        for (n, len) in heads.into_iter().enumerate() {
            let mark = u8::try_from(n).expect("few");
            match buffer.prepend(len) {
                Ok(head) => {
                    prop_assert!(len <= left);
                    head.fill(mark);
                    expected.splice(0..0, std::iter::repeat_n(mark, len));
                    left -= len;
                }
                Err(error) => prop_assert_eq!(error, BufferError::BeyondCapacity { len, capacity: left }),
            }
            prop_assert_eq!(&buffer[..], &expected[..]);
        }
    }

    #[test]
    fn a_stack_buffer_takes_all_or_nothing(parts in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..50), 0..10)) {
        let mut stack = StackBuffer::<128>::new();
        let mut expected = Vec::new();
        for part in parts {
            if stack.extend_from(&part).is_ok() {
                expected.extend(part);
            } else {
                prop_assert!(expected.len() + part.len() > 128);
            }
            prop_assert_eq!(&stack[..], &expected[..]);
        }
    }
}

#[test]
fn huge_buffers_are_not_kept() {
    let pool = MemoryPool::new(usize::MAX);
    drop(pool.allocate(32 << 20).expect("served"));
    assert_eq!(pool.get_stats().total_pooled, 0, "more than may be held");
    let tiers = LargeBufferPool::with_tiers(PoolConfig::tiered(), [usize::MAX; 3]);
    assert!(matches!(tiers.acquire(usize::MAX - 4095), Err(BufferError::OutOfMemory { .. })));
    assert_eq!(tiers.stats().high_water_bytes, 0, "a failed allocation is not counted");
}

/// Returning one large buffer makes room for several small ones.
#[test]
#[cfg_attr(
    miri,
    ignore = "waiting threads are parked by a library that keeps pointers as integers"
)]
fn all_who_wait_look_when_a_buffer_comes_back() {
    let pool = BufferPool::new(PoolConfig {
        classes: vec![4096, 65_536],
        align: 4096,
        max_bytes: 65_536,
        exhaustion: Exhaustion::Wait(Duration::from_secs(30)),
        ..PoolConfig::tiered()
    })
    .expect("a pool");
    let large = pool.acquire(65_536).expect("fits");
    let all_have_one = std::sync::Barrier::new(3);
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let small = pool.acquire(4096).expect("there is room for all");
                all_have_one.wait();
                drop(small);
            });
        }
        drop(large);
    });
    assert!(matches!(pool.acquire(1 << 20), Err(BufferError::Exhausted { .. })), "at once");
}

#[test]
fn memory_that_is_larger_than_it_shows_is_not_kept() {
    let before = straightway_buffer::packet::stats();
    let mut large = BytesMut::with_capacity(1 << 20);
    large.extend_from_slice(&[7; 1000]);
    let front = large.split_to(100);
    drop(large);
    straightway_buffer::packet::return_buffer(front);
    let after = straightway_buffer::packet::stats();
    assert_eq!((after.drops - before.drops, after.bytes_held), (1, before.bytes_held));
    let mut all = straightway_buffer::packet::take_buffer(256);
    all.extend_from_slice(&[0; 256]);
    drop(all.split());
    drop(all);
    assert_eq!(straightway_buffer::packet::stats().outstanding, after.outstanding, "given back");
}

#[test]
fn appended_bytes_stay_as_they_were_shared_until_the_last_reader_returns_the_buffer() {
    let pool = LargeBufferPool::new(PoolConfig::default());
    let mut begun = pool.acquire(4096).expect("a buffer");
    begun.set_headroom(90).expect("fits");
    begun.fill_from(&[0; 6], Reason::Ingest);
    let mut buffer = AppendBuffer::from(begun);
    let (sender, receiver) = mpsc::sync_channel::<bytes::Bytes>(1);
    let reader = thread::spawn(move || {
        let check = |filled: &bytes::Bytes| {
            for (mark, piece) in (1..).zip(filled[6..].chunks(100)) {
                assert_eq!(piece, [mark; 100]);
            }
        };
        receiver.into_iter().inspect(check).collect::<Vec<_>>()
    });
    for mark in 1..=40 {
        // Also writes beyond the bytes that count.
        buffer.unfilled().fill(mark);
        buffer.advance(100).expect("fits");
        sender.send(buffer.filled()).expect("the reader lives");
    }
    assert!(matches!(buffer.advance(1), Err(BufferError::BeyondCapacity { len: 1, capacity: 0 })));
    assert_eq!(buffer.len(), 4006);
    drop((buffer, sender));
    let shared = reader.join().expect("content");
    assert!(shared.iter().map(bytes::Bytes::len).eq((1..=40).map(|pieces| 6 + pieces * 100)));
    assert_eq!(pool.stats().outstanding, 1);
    drop(shared);
    assert_eq!(pool.stats().outstanding, 0);
}

#[test]
fn a_pool_in_huge_pages_keeps_its_first_buffers_and_no_others() {
    const LEN: usize = 8192;
    let pool = BufferPool::in_huge_pages("long", LEN, 3).expect("a pool");
    let acquire = |byte| {
        let mut buffer = pool.acquire(LEN).expect("a buffer");
        buffer.fill_from(&[byte; LEN], Reason::Ingest);
        buffer
    };
    let addresses = |buffers: &[straightway_buffer::PooledBuffer]| {
        buffers.iter().map(|buffer| buffer.as_ptr().addr()).collect::<Vec<_>>()
    };
    let mut buffers: Vec<_> = (0..5).map(acquire).collect();
    let first = addresses(&buffers[..3]);
    assert_eq!(first[0] % (2 << 20), 0);
    assert_eq!(first, [first[0], first[0] + LEN, first[0] + 2 * LEN]);
    // The further ones return first, and must not take the places of the others.
    while buffers.pop().is_some() {}
    assert_eq!((pool.stats().returns, pool.stats().drops), (3, 2));
    let again: Vec<_> = (0..3).map(acquire).collect();
    assert_eq!(addresses(&again), first);
    drop(pool);
    for (byte, buffer) in (0..).zip(again) {
        assert!(buffer.iter().all(|found| *found == byte), "a buffer outlives its pool");
    }
}

#[test]
fn a_write_of_several_pages_appends_as_much_as_fits() {
    let pool = LargeBufferPool::new(PoolConfig::default());
    let source: Vec<u8> = (0..251).cycle().take(70_000).collect();
    for len in [0, 1, 4096, 4097, 16_384, 65_536, 70_000] {
        let mut buffer = pool.acquire(len).expect("a buffer");
        buffer.write_all(b"head").expect("fits");
        let fitting = len.min(buffer.capacity() - 4);
        assert_eq!(buffer.write(&source[..len]).expect("written"), fitting);
        assert_eq!(buffer[..], [b"head", &source[..fitting]].concat());
    }
}
