//! Loom models that check the pool in every interleaving of two threads: no block has two owners, no block is returned twice, and all reads
//! end before the next owner writes.
//!
//! ```sh
//! RUSTFLAGS="--cfg loom" CARGO_TARGET_DIR=target/loom cargo test --release --lib --package straightway-buffer
//! ```
use loom::thread;

use crate::{BufferError, BufferPool, Exhaustion, PoolConfig};

/// Creates a pool with one size class and room for `count` buffers.
fn pool(count: usize) -> BufferPool {
    let config = PoolConfig {
        classes: vec![64],
        align: 4096,
        max_bytes: count * 4096,
        exhaustion: Exhaustion::Fail,
        ..PoolConfig::default()
    };
    BufferPool::new(config).expect("a pool")
}

#[test]
fn a_buffer_has_one_owner_at_a_time() {
    loom::model(|| {
        let pool = pool(1);
        let use_one = |pool: &BufferPool| match pool.acquire(64) {
            Ok(mut buffer) => buffer.as_mut_capacity()[0] = 1,
            Err(error) => assert!(matches!(error, BufferError::Exhausted { .. })),
        };
        let other = {
            let pool = pool.clone();
            thread::spawn(move || use_one(&pool))
        };
        use_one(&pool);
        other.join().expect("content");
        let stats = pool.stats();
        assert_eq!((stats.outstanding, stats.high_water_bytes), (0, 4096));
        assert!(pool.acquire(64).is_ok(), "it came back");
    });
}

#[test]
fn the_last_reader_returns_the_buffer_once_and_after_all_reads() {
    loom::model(|| {
        let pool = pool(1);
        let mut buffer = pool.acquire(64).expect("a buffer");
        buffer.set_len(1).expect("fits");
        buffer[0] = 7;
        let packet = buffer.share();
        let other = {
            let packet = packet.clone();
            thread::spawn(move || assert_eq!(packet[0], 7))
        };
        assert_eq!(packet[0], 7);
        drop(packet);
        // The next owner writes. Loom fails the model if a reader could still read.
        if let Ok(mut buffer) = pool.acquire(64) {
            buffer.as_mut_capacity()[0] = 8;
        }
        other.join().expect("content");
        let stats = pool.stats();
        assert_eq!((stats.outstanding, stats.returns), (0, stats.hits + stats.misses));
    });
}

#[test]
fn a_packet_becomes_writable_only_without_other_readers() {
    loom::model(|| {
        let pool = pool(1);
        let mut buffer = pool.acquire(64).expect("a buffer");
        buffer.set_len(1).expect("fits");
        let packet = buffer.share();
        let other = {
            let packet = packet.clone();
            thread::spawn(move || match packet.try_into_mut() {
                Ok(mut buffer) => buffer[0] = 1,
                Err(packet) => assert!(packet[0] <= 1),
            })
        };
        match packet.try_into_mut() {
            Ok(mut buffer) => buffer[0] = 1,
            Err(packet) => assert!(packet[0] <= 1),
        }
        other.join().expect("content");
        assert_eq!(pool.stats().outstanding, 0);
    });
}

#[test]
fn a_buffer_that_returns_while_its_pool_closes_is_freed() {
    loom::model(|| {
        let pool = pool(1);
        let buffer = pool.acquire(64).expect("a buffer");
        let other = thread::spawn(move || drop(buffer));
        drop(pool);
        other.join().expect("content");
        // No assertion is needed. A leaked block would keep its `Arc` of the pool's store, and loom fails a model that leaks an `Arc`.
    });
}
