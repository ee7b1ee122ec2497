//! Buffers from a pool beside new ones, and mapped memory beside the heap: `cargo bench -p straightway-buffer`.
//!
//! For comparisons with other pools and allocators, see `cargo xtask bench pool`.
#![allow(clippy::expect_used, reason = "a benchmark that cannot go on says so")]
use divan::{Bencher, black_box};

fn main() {
    divan::main();
}

/// Taking a buffer and giving it back. Each contestant shows the address of its memory to the optimiser, as in `cargo xtask bench pool`.
#[divan::bench_group(sample_size = 10_000, min_time = 0.3)]
mod buffer_pool {
    use bytes::BytesMut;
    use straightway_buffer::packet::{get_buffer, return_buffer, take_buffer};
    use straightway_buffer::{BufferPool, PoolConfig};

    use super::{Bencher, black_box};

    const SIZES: [usize; 3] = [256, 1500, 64 << 10];

    #[divan::bench(args = SIZES)]
    fn pooled(bencher: Bencher<'_, '_>, len: usize) {
        let pool = BufferPool::new(PoolConfig::packets()).expect("a pool");
        bencher.bench_local(|| {
            black_box(pool.acquire(black_box(len)).expect("a buffer").as_mut_ptr());
        });
    }

    /// The pool that each thread has for itself. Buffers above 1500 bytes are not kept.
    #[divan::bench(args = SIZES)]
    fn thread_local(bencher: Bencher<'_, '_>, len: usize) {
        bencher.bench_local(|| {
            black_box(take_buffer(black_box(len)).as_mut_ptr());
        });
    }

    /// The same pool, with the `BytesMut` handed over by value.
    #[divan::bench(args = SIZES)]
    fn get_and_return(bencher: Bencher<'_, '_>, len: usize) {
        bencher.bench_local(|| {
            let mut buffer = get_buffer(black_box(len));
            black_box(buffer.as_mut_ptr());
            return_buffer(buffer);
        });
    }

    #[divan::bench(args = SIZES)]
    fn allocated(bencher: Bencher<'_, '_>, len: usize) {
        bencher.bench_local(|| {
            black_box(Vec::<u8>::with_capacity(black_box(len)).as_mut_ptr());
        });
    }

    #[divan::bench(args = SIZES)]
    fn allocated_bytes_mut(bencher: Bencher<'_, '_>, len: usize) {
        bencher.bench_local(|| {
            black_box(BytesMut::with_capacity(black_box(len)).as_mut_ptr());
        });
    }
}

/// 440 bytes in short pieces by `io::Write`, as a serialiser writes them. `cargo xtask bench writes` uses serde_json and mimalloc.
#[divan::bench_group(sample_size = 1000, min_time = 0.3, threads = [1, 2])]
mod short_writes {
    use std::io::Write;

    use straightway_buffer::{BufferPool, PoolConfig};

    use super::{Bencher, black_box};

    fn fill(mut buffer: impl Write) {
        for _ in 0..110 {
            buffer.write_all(black_box(b"word")).expect("fits");
        }
        black_box(buffer);
    }

    #[divan::bench]
    fn pooled(bencher: Bencher<'_, '_>) {
        let pool = BufferPool::new(PoolConfig::packets()).expect("a pool");
        bencher.bench(|| fill(pool.acquire(1024).expect("a buffer")));
    }

    #[divan::bench]
    fn allocated() {
        fill(Vec::with_capacity(1024));
    }
}

/// Making a buffer for a transfer of more than 10 KB, filling it and freeing it.
#[divan::bench_group(min_time = 0.2)]
mod mapped_vs_heap {
    use std::ops::DerefMut;

    use divan::counter::BytesCount;
    use straightway_buffer::{HugePages, MappedBuffer};

    use super::{Bencher, black_box};

    const SIZES: [usize; 4] = [16 << 10, 64 << 10, 1 << 20, 16 << 20];

    #[divan::bench(args = SIZES)]
    fn mapped(bencher: Bencher<'_, '_>, len: usize) {
        transfer(bencher, len, || MappedBuffer::new(len, HugePages::No).expect("memory"));
    }

    #[divan::bench(args = SIZES)]
    fn mapped_huge_pages(bencher: Bencher<'_, '_>, len: usize) {
        transfer(bencher, len, || MappedBuffer::new(len, HugePages::Transparent).expect("memory"));
    }

    #[divan::bench(args = SIZES)]
    fn heap(bencher: Bencher<'_, '_>, len: usize) {
        transfer(bencher, len, || vec![0; len]);
    }

    fn transfer<B: DerefMut<Target = [u8]>>(
        bencher: Bencher<'_, '_>,
        len: usize,
        make: impl Fn() -> B,
    ) {
        let source = vec![7; len];
        bencher.counter(BytesCount::new(len)).bench_local(|| {
            let mut buffer = make();
            buffer.copy_from_slice(black_box(&source));
            drop(black_box(buffer));
        });
    }
}
