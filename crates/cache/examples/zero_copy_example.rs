//! The zero-copy paths at work: small and large objects, both lookups beside each other, a mixed workload, a socket, statistics.
//!
//! ```sh
//! cargo run --release -p straightway-cache --example zero_copy_example
//! ```
//! A copy needs the crates `bytes`, `tempfile` and `tokio` (features `macros` and `rt`).
use std::error::Error;
use std::hint::black_box;
use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use bytes::Bytes;
use straightway_cache::compat::{RawDiskCache, ZeroCopyConfig};

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// Runs all parts with a cache file in the current folder.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    // In the current folder: on many systems the temporary one is memory, not a disk.
    let folder = tempfile::TempDir::new_in(".")?;
    let path = folder.path().join("example.cache");
    let cache = RawDiskCache::new(&path, 128 * MIB as u64, 4096, Duration::from_hours(1)).await?;
    println!("zero copy available: {}", cache.is_zero_copy_available());
    small_and_large(&cache).await?;
    side_by_side(&cache).await?;
    mixed(&cache).await?;
    to_a_socket(&cache).await?;
    threshold_at_run_time(&cache).await?;
    print_statistics(&cache).await;
    cache.close().await?;
    Ok(())
}

/// Below 64 KiB an object is read into a pooled buffer; from 64 KiB on it is a slice of the mapping.
async fn small_and_large(cache: &RawDiskCache) -> Result<(), Box<dyn Error>> {
    for (key, len) in [("small", 4 * KIB), ("large", 4 * MIB)] {
        cache.store(key, noise(len as u64, len)).await?;
        let found = cache.lookup_zero_copy(key).await?.ok_or("a miss")?;
        assert_eq!(found, noise(len as u64, len));
        println!(
            "{key}: {len} bytes, {}",
            if cache.locate(&found).is_some() { "mapped" } else { "copied" }
        );
    }
    Ok(())
}

/// 20 objects of 2 MiB by both lookups. Handing out a mapped object reads nothing, so they are also timed with every byte read.
async fn side_by_side(cache: &RawDiskCache) -> Result<(), Box<dyn Error>> {
    let keys: Vec<_> = (0..20).map(|n| format!("object-{n}")).collect();
    let body = noise(1, 2 * MIB);
    for key in &keys {
        cache.store(key, body.clone()).await?;
        // Read from the disk and verified once, so that no measurement includes that.
        assert!(cache.lookup_zero_copy(key).await?.is_some_and(|found| found == body));
    }
    for (what, is_read) in [("handed out", false), ("every byte read", true)] {
        let consume = |found: Bytes| assert!(!is_read || black_box(found) == body);
        let started = Instant::now();
        for key in &keys {
            consume(cache.lookup(key).await?.ok_or("a miss")?);
        }
        let regular = started.elapsed();
        let started = Instant::now();
        for key in &keys {
            consume(cache.lookup_zero_copy(key).await?.ok_or("a miss")?);
        }
        let mapped = started.elapsed();
        let speedup = regular.as_secs_f64() / mapped.as_secs_f64();
        println!(
            "20 x 2 MiB, {what}: regular {regular:.1?}, zero-copy {mapped:.1?} ({speedup:.1} x)"
        );
    }
    Ok(())
}

/// Runs a workload of mixed sizes, with overwrites and removals in between.
async fn mixed(cache: &RawDiskCache) -> Result<(), Box<dyn Error>> {
    for n in 0..200u64 {
        let len = usize::try_from(n * 7919 % 300_000)?;
        let key = format!("mixed-{}", n % 50);
        cache.store(&key, noise(n, len)).await?;
        let found = cache.lookup_zero_copy(&key).await?.ok_or("a miss")?;
        assert_eq!(found, noise(n, len));
        if n % 10 == 0 {
            assert!(cache.remove(&key).await?);
            // Bytes that were returned earlier do not change.
            assert_eq!(found, noise(n, len));
        }
    }
    println!("mixed: 200 objects of up to 300 kB stored and read back");
    Ok(())
}

/// On Linux the kernel sends the object from the file. Other systems copy it.
async fn to_a_socket(cache: &RawDiskCache) -> Result<(), Box<dyn Error>> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let socket = TcpStream::connect(listener.local_addr()?)?;
    let (mut peer, _) = listener.accept()?;
    let receiving = tokio::task::spawn_blocking(move || {
        let mut received = Vec::new();
        peer.read_to_end(&mut received).map(|_| received)
    });
    let bytes_sent = cache.sendfile_to_socket("large", socket).await?.ok_or("a miss")?;
    assert!(cache.lookup("large").await?.ok_or("a miss")? == receiving.await??);
    println!("large: {bytes_sent} bytes sent to a socket");
    Ok(())
}

/// Settings change while the cache is in use.
async fn threshold_at_run_time(cache: &RawDiskCache) -> Result<(), Box<dyn Error>> {
    cache.zero_copy().set_config(ZeroCopyConfig { mmap_threshold: KIB, enable_sendfile: true });
    let found = cache.lookup_zero_copy("small").await?.ok_or("a miss")?;
    println!(
        "small, with a threshold of 1 KiB: {}",
        if cache.locate(&found).is_some() { "mapped" } else { "copied" }
    );
    Ok(())
}

async fn print_statistics(cache: &RawDiskCache) {
    let stats = cache.zero_copy_stats().await;
    println!(
        "mmap reads: {} ({} MiB), skipped: {}",
        stats.mmap_reads,
        stats.mmap_bytes / MIB as u64,
        stats.mmap_skipped
    );
    println!("sendfile transfers: {} ({} bytes)", stats.sendfile_transfers, stats.sendfile_bytes);
    let total = stats.mmap_reads + stats.mmap_skipped;
    println!("efficiency: {:.1} %", stats.mmap_reads as f64 / total as f64 * 100.0);
    let stats = cache.stats();
    println!("objects: {}, hits: {}, misses: {}", stats.objects, stats.hits, stats.misses);
}

/// Bytes that differ with the seed and the offset.
fn noise(seed: u64, len: usize) -> Bytes {
    let mut state = seed;
    let mut bytes = Vec::with_capacity(len + 4);
    while bytes.len() < len {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        bytes.extend_from_slice(&state.to_be_bytes()[..4]);
    }
    Bytes::from(bytes).slice(..len)
}

/// The example checks each claim before it prints it.
#[test]
fn the_zero_copy_example_succeeds() {
    main().expect("it succeeds");
}
