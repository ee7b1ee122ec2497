//! Allocations and peak memory with and without a pool: `cargo bench -p straightway-buffer -- memory_profile`.
//!
//! It is a program of its own, because an allocator that counts would slow down the other benchmarks.
#![allow(clippy::expect_used, reason = "a benchmark that cannot go on says so")]
use std::collections::VecDeque;
use std::io::Write;

use divan::{AllocProfiler, black_box};
use straightway_buffer::{LargeBufferPool, PoolConfig};

#[global_allocator]
static ALLOCATOR: AllocProfiler = AllocProfiler::system();

const PACKETS: usize = 10_000;
const IN_FLIGHT: usize = 16;
const SIZES: [usize; 4] = [10 << 10, 16 << 10, 40 << 10, 64 << 10];
static PAYLOAD: [u8; 64 << 10] = [7; 64 << 10];

fn main() {
    divan::main();
}

/// Fills a buffer for each packet, and keeps the latest ones.
fn receive<B: Write>(mut buffer_for: impl FnMut(usize) -> B) {
    let mut in_flight = VecDeque::with_capacity(IN_FLIGHT);
    for len in SIZES.into_iter().cycle().take(PACKETS) {
        if in_flight.len() == IN_FLIGHT {
            in_flight.pop_front();
        }
        let mut buffer = buffer_for(len);
        buffer.write_all(&PAYLOAD[..len]).expect("fits");
        in_flight.push_back(black_box(buffer));
    }
}

/// Creating the pool is counted too.
#[divan::bench(sample_count = 10)]
fn pooled() {
    let pool = LargeBufferPool::new(PoolConfig::default());
    receive(|len| pool.acquire(len).expect("a buffer"));
}

#[divan::bench(sample_count = 10)]
fn allocated() {
    receive(Vec::<u8>::with_capacity);
}
