//! Many short writes into a pooled buffer, beside a `Vec`. It is a program of its own, because its allocator is mimalloc.
use std::hint::black_box;

use bench_libraries::{compare, print_header, print_row};
use straightway_buffer::{BufferPool, PoolConfig, copied};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const CAPACITY: usize = 1024;

#[derive(serde::Serialize)]
struct Line {
    id: u64,
    item: String,
    cents: u32,
    paid: bool,
}

fn in_threads(threads: usize, call: impl Fn() + Sync) -> impl FnMut(u32) {
    move |calls| {
        std::thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| (0..calls).for_each(|_| call()));
            }
        });
    }
}

fn main() {
    let line =
        |id: u64| Line { id: 10_000 + id, item: format!("item-{id:02}"), cents: 1999, paid: true };
    let order: Vec<Line> = (0..8).map(line).collect();
    let pool = BufferPool::new(PoolConfig::tiered()).expect("a pool");
    let pooled = || {
        let mut buffer = pool.acquire(CAPACITY).expect("a buffer");
        serde_json::to_writer(&mut buffer, black_box(&order)).expect("fits");
        black_box(&buffer[..]);
    };
    let allocated = || {
        let mut buffer = Vec::with_capacity(CAPACITY);
        serde_json::to_writer(&mut buffer, black_box(&order)).expect("written");
        black_box(&buffer[..]);
    };
    let len = serde_json::to_vec(&order).expect("written").len();
    pooled();
    assert_eq!(copied().cursor, len as u64);
    print_header();
    for (threads, name) in [(1, "one thread"), (2, "each of two threads")] {
        let comparison = compare(in_threads(threads, pooled), in_threads(threads, allocated));
        print_row(&format!("{len} bytes of JSON in {name}"), "`Vec` with mimalloc", comparison);
    }
}
