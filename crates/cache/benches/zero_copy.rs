//! `lookup_zero_copy` beside `lookup`, and `sendfile_to_socket` beside a lookup and a write: `cargo bench -p straightway-cache`.
//!
//! Each time is that of one pass over all objects. For comparisons with other caches, see `cargo xtask bench lookup`.
#![allow(clippy::expect_used, reason = "a benchmark that cannot go on says so")]
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use divan::counter::BytesCount;
use divan::{Bencher, black_box};
use straightway_cache::RawDiskCache;
use tempfile::TempDir;
use tokio::runtime::Runtime;

const MIB: usize = 1 << 20;
const WORKLOADS: [Workload; 2] =
    [Workload { objects: 50, len: MIB }, Workload { objects: 20, len: 2 * MIB }];

fn main() {
    divan::main();
}

/// The first passes over a new cache: store all objects, time `lookup`, then time `lookup_zero_copy`. Stores bypass the page cache,
/// so the first pass reads the disk and verifies for both.
#[divan::bench_group(sample_count = 5, sample_size = 1)]
mod cache_first_passes {
    use super::{Bencher, Filled, Lookup, WORKLOADS, Workload};

    #[divan::bench(args = WORKLOADS)]
    fn lookup(bencher: Bencher<'_, '_>, workload: Workload) {
        bencher
            .counter(workload.bytes())
            .with_inputs(|| Filled::cold(workload))
            .bench_local_refs(|filled| filled.pass(Lookup::Copy, <[u8]>::len));
    }

    #[divan::bench(args = WORKLOADS)]
    fn then_lookup_zero_copy(bencher: Bencher<'_, '_>, workload: Workload) {
        bencher
            .counter(workload.bytes())
            .with_inputs(|| Filled::warm(workload, Lookup::Copy))
            .bench_local_refs(|filled| filled.pass(Lookup::ZeroCopy, <[u8]>::len));
    }
}

/// Objects that are in memory, and that the caller does not read.
#[divan::bench_group(sample_count = 20, sample_size = 1)]
mod cache_handed_out {
    use super::{Bencher, Lookup, WORKLOADS, Workload, bench_warm};

    #[divan::bench(args = WORKLOADS)]
    fn lookup(bencher: Bencher<'_, '_>, workload: Workload) {
        bench_warm(bencher, workload, Lookup::Copy, <[u8]>::len);
    }

    #[divan::bench(args = WORKLOADS)]
    fn lookup_zero_copy(bencher: Bencher<'_, '_>, workload: Workload) {
        bench_warm(bencher, workload, Lookup::ZeroCopy, <[u8]>::len);
    }
}

/// Objects that are in memory, and that the caller reads.
#[divan::bench_group(sample_count = 20, sample_size = 1)]
mod cache_every_byte_read {
    use super::{Bencher, Lookup, WORKLOADS, Workload, bench_warm, sum};

    #[divan::bench(args = WORKLOADS)]
    fn lookup(bencher: Bencher<'_, '_>, workload: Workload) {
        bench_warm(bencher, workload, Lookup::Copy, sum);
    }

    #[divan::bench(args = WORKLOADS)]
    fn lookup_zero_copy(bencher: Bencher<'_, '_>, workload: Workload) {
        bench_warm(bencher, workload, Lookup::ZeroCopy, sum);
    }
}

/// Objects that are in memory, sent over loopback to a thread that reads and discards them.
#[divan::bench_group(sample_count = 20, sample_size = 1)]
mod cache_to_socket {
    use std::io::Read;

    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpStream;

    use super::{Bencher, Filled, Lookup, MIB, RawDiskCache, WORKLOADS, Workload};

    #[divan::bench(args = WORKLOADS)]
    fn lookup_and_write(bencher: Bencher<'_, '_>, workload: Workload) {
        bench_send(bencher, workload, &async |cache, key, socket| {
            let body = cache.lookup(key).await.expect("read").expect("a hit");
            socket.write_all(&body).await.expect("sent");
        });
    }

    #[divan::bench(args = WORKLOADS)]
    fn sendfile_to_socket(bencher: Bencher<'_, '_>, workload: Workload) {
        bench_send(bencher, workload, &async |cache, key, socket| {
            cache.sendfile_to_socket(key, &*socket).await.expect("sent").expect("a hit");
        });
    }

    fn bench_send(
        bencher: Bencher<'_, '_>,
        workload: Workload,
        send: &impl AsyncFn(&RawDiskCache, &str, &mut TcpStream),
    ) {
        let Filled { runtime, cache, keys, .. } = &Filled::warm(workload, Lookup::Copy);
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let connecting = TcpStream::connect(listener.local_addr().expect("an address"));
        let mut socket = runtime.block_on(connecting).expect("connected");
        let mut peer = listener.accept().expect("accepted").0;
        std::thread::spawn(move || {
            let mut buffer = vec![0; MIB / 4];
            while peer.read(&mut buffer).is_ok_and(|read| read > 0) {}
        });
        bencher.counter(workload.bytes()).bench_local(|| {
            runtime.block_on(async {
                for key in keys {
                    send(cache, key, &mut socket).await;
                }
            });
        });
    }
}

#[derive(Clone, Copy)]
struct Workload {
    objects: usize,
    len: usize,
}

impl Workload {
    fn bytes(self) -> BytesCount {
        BytesCount::new(self.objects * self.len)
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} x {} MiB", self.objects, self.len / MIB)
    }
}

#[derive(Clone, Copy)]
enum Lookup {
    Copy,
    ZeroCopy,
}

/// A cache with the objects of a workload.
struct Filled {
    cache: RawDiskCache,
    keys: Vec<String>,
    runtime: Runtime,
    _folder: TempDir,
}

impl Filled {
    /// A filled cache in which no object has been read yet.
    fn cold(workload: Workload) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime");
        // On many systems, the folder for temporary files is memory and not a disk.
        let folder = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
        let keys: Vec<_> = (0..workload.objects).map(|number| format!("key-{number}")).collect();
        let body: Bytes = (0..workload.len).map(|at| at.to_le_bytes()[1]).collect();
        let cache = runtime.block_on(async {
            let path = folder.path().join("cache");
            let opening = RawDiskCache::new(path, 256 << 20, 4096, Duration::ZERO);
            let cache = opening.await.expect("opened");
            for key in &keys {
                cache.store(key, body.clone()).await.expect("stored");
            }
            cache
        });
        Self { cache, keys, runtime, _folder: folder }
    }

    /// A filled cache in which each object has been read once.
    fn warm(workload: Workload, lookup: Lookup) -> Self {
        let filled = Self::cold(workload);
        filled.pass(lookup, sum);
        filled
    }

    fn pass<T>(&self, lookup: Lookup, consume: fn(&[u8]) -> T) {
        self.runtime.block_on(async {
            for key in &self.keys {
                let found = match lookup {
                    Lookup::Copy => self.cache.lookup(key).await,
                    Lookup::ZeroCopy => self.cache.lookup_zero_copy(key).await,
                };
                black_box(consume(&found.expect("read").expect("a hit")));
            }
        });
    }
}

fn bench_warm<T>(
    bencher: Bencher<'_, '_>,
    workload: Workload,
    lookup: Lookup,
    consume: fn(&[u8]) -> T,
) {
    let filled = Filled::warm(workload, lookup);
    bencher.counter(workload.bytes()).bench_local(|| filled.pass(lookup, consume));
}

/// Reads every byte of a body whose length is a multiple of eight.
fn sum(body: &[u8]) -> u64 {
    body.as_chunks().0.iter().fold(0, |sum, word| sum.wrapping_add(u64::from_le_bytes(*word)))
}
