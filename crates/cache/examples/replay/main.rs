//! Replays requests through a real cache, and prints its hit ratios beside those of a simulated LRU of the file's size.
//!
//! ```sh
//! cargo run --release -p straightway-cache --example replay                     # all generated workloads
//! cargo run --release -p straightway-cache --example replay -- 512 zipf TRACE   # a file of 512 MiB
//! ```
//! A trace has a line `ID BYTES` for each request, and a line `# scale F` multiplies all sizes. The cache starts empty,
//! in a temporary folder (`TMPDIR`), and stores each object that it misses.
mod workloads;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::error::Error;

use bytes::Bytes;
use straightway_cache::{CacheError, IoMode, RawDiskCache, StoreOptions};
use tokio::task::JoinSet;

use workloads::Request;

const DEFAULT_MIB: u64 = 256;
const CHUNK_BYTES: usize = 64 * 1024;
/// Stores that may be under way. They share writes to the device, as the responses that a node stores do.
const TOGETHER: usize = 32;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut names: Vec<String> = std::env::args().skip(1).collect();
    let mib = names.first().and_then(|first| first.parse::<u64>().ok());
    names.drain(..usize::from(mib.is_some()));
    let size = mib.unwrap_or(DEFAULT_MIB).saturating_mul(1 << 20);
    if names.is_empty() {
        names.extend(workloads::NAMES.map(str::to_owned));
    }
    println!("| workload | Straightway | LRU | written | filled |\n|---|---|---|---|---|");
    for name in names {
        let requests = match workloads::generate(&name, size) {
            Some(requests) => requests,
            None => workloads::read(&name).map_err(|error| format!("{name}: {error}"))?,
        };
        let outcome = replay(&requests, size).await?;
        let missed: u64 = outcome.misses.iter().map(|request| request.bytes).sum();
        let written = outcome.written.map(|bytes| format!("{:.2}", share(bytes, missed)));
        println!(
            "| {name} | {} | {} | {} | {:.0} % |",
            ratios(&requests, &outcome.misses),
            ratios(&requests, &lru_misses(&requests, size)),
            written.as_deref().unwrap_or("unknown"),
            100.0 * share(outcome.held, size),
        );
    }
    Ok(())
}

struct Outcome {
    misses: Vec<Request>,
    /// Bytes written to the file, if the system counts them.
    written: Option<u64>,
    /// Bytes of the bodies that the cache holds at the end.
    held: u64,
}

async fn replay(requests: &[Request], size: u64) -> Result<Outcome, Box<dyn Error>> {
    let folder = tempfile::tempdir()?;
    // The system does not count the writes of io_uring as those of the process.
    let builder = RawDiskCache::builder(folder.path().join("cache")).io(IoMode::Standard);
    let cache = builder.size(size).open().await?;
    let mut zeros = cache.buffers().acquire(CHUNK_BYTES)?;
    zeros.set_len(CHUNK_BYTES)?;
    zeros.fill(0);
    let zeros = zeros.freeze();
    let before = bytes_written();
    let mut misses = Vec::new();
    let mut under_way = HashSet::new();
    let mut stores = JoinSet::new();
    for request in requests.iter().copied() {
        if under_way.contains(&request) || under_way.len() == TOGETHER {
            under_way.clear();
            settle(&cache, &mut stores).await?;
        }
        if cache.touch(&request.key()).await? {
            continue;
        }
        misses.push(request);
        if request.bytes <= cache.info().max_object {
            under_way.insert(request);
            store(&cache, request, &zeros, &mut stores).await?;
        }
    }
    settle(&cache, &mut stores).await?;
    let written = bytes_written().zip(before).map(|(after, before)| after - before);
    let mut held = 0;
    for request in misses.iter().collect::<HashSet<_>>() {
        held += request.bytes * u64::from(cache.contains(&request.key()).await?);
    }
    cache.close().await?;
    Ok(Outcome { misses, written, held })
}

type Stores = JoinSet<Result<(), CacheError>>;

/// Writes a body, and leaves its commit to a task.
async fn store(
    cache: &RawDiskCache,
    request: Request,
    zeros: &Bytes,
    stores: &mut Stores,
) -> Result<(), CacheError> {
    let options = StoreOptions::default();
    let mut writer = cache.writer(&request.key(), Some(request.bytes), options).await?;
    writer.share_writes();
    while writer.written() < request.bytes {
        let left = usize::try_from(request.bytes - writer.written()).unwrap_or(usize::MAX);
        writer.write_shared(zeros.slice(..left.min(CHUNK_BYTES))).await?;
    }
    stores.spawn(async move { writer.finish(None).await.map(drop) });
    Ok(())
}

async fn settle(cache: &RawDiskCache, stores: &mut Stores) -> Result<(), Box<dyn Error>> {
    tokio::task::yield_now().await;
    cache.hurry();
    while let Some(stored) = stores.join_next().await {
        stored??;
        cache.hurry();
    }
    Ok(())
}

fn bytes_written() -> Option<u64> {
    let counters = std::fs::read_to_string("/proc/self/io").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("wchar: "))?.parse().ok()
}

/// The misses of a cache that evicts single objects, the least recently used first, and has no overhead.
fn lru_misses(requests: &[Request], capacity: u64) -> Vec<Request> {
    let mut by_time = BTreeMap::new();
    let mut last_use = HashMap::new();
    let mut misses = Vec::new();
    let mut used = 0;
    for (now, request) in requests.iter().copied().enumerate() {
        if let Some(before) = last_use.insert(request, now) {
            by_time.remove(&before);
        } else {
            misses.push(request);
            used += request.bytes;
        }
        by_time.insert(now, request);
        while used > capacity
            && let Some((_, oldest)) = by_time.pop_first()
        {
            last_use.remove(&oldest);
            used -= oldest.bytes;
        }
    }
    misses
}

/// The hit ratio by requests, and by bytes.
fn ratios(requests: &[Request], misses: &[Request]) -> String {
    let bytes = |some: &[Request]| some.iter().map(|request| request.bytes).sum();
    let by_requests = 1.0 - share(misses.len() as u64, requests.len() as u64);
    format!("{by_requests:.3} / {:.3}", 1.0 - share(bytes(misses), bytes(requests)))
}

fn share(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}
