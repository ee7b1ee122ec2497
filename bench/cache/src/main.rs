//! Lookups, transfers to a socket and stores of objects from 4 KiB to 16 MiB, beside foyer, cacache and plain files in the same run.
//!
//! The data is incompressible and read in random order. Contestants take turns in changing order, and must return the right bytes before
//! they are timed. Each figure is the median of its rounds. An argument such as `4096` keeps only the objects of that length.
mod contestants;

use std::collections::BTreeMap;
use std::hint::black_box;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use contestants::{CacheKind, OpenCache};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// The number of objects in each workload, and their length in bytes.
const WORKLOADS: [(usize, usize); 5] =
    [(1000, 4 * KIB), (400, 64 * KIB), (50, MIB), (20, 2 * MIB), (5, 16 * MIB)];
const WARM_ROUNDS: usize = 7;
const DISK_ROUNDS: usize = 3;
/// Tasks in the concurrent cases. The runtime has a thread for each core.
const TASKS: usize = 16;

type Objects = Arc<[(String, Bytes)]>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Case {
    HandedOut,
    Read,
    ReadByTasks,
    Sent,
    ColdRead,
    Store,
    StoreByTasks,
    /// Stores as a cache is usually given them, so foyer is awaited only at the end.
    Queue,
    QueueByTasks,
}

impl Case {
    const WARM: [Self; 4] = [Self::HandedOut, Self::Read, Self::ReadByTasks, Self::Sent];

    fn name(self) -> &'static str {
        match self {
            Self::HandedOut => "handed out",
            Self::Read => "every byte read",
            Self::ReadByTasks => "read, 16 tasks",
            Self::Sent => "to a socket",
            Self::ColdRead => "cold, read",
            Self::Store => "store",
            Self::StoreByTasks => "store, 16 tasks",
            Self::Queue => "store, one wait",
            Self::QueueByTasks => "store, one wait, 16 tasks",
        }
    }
}

/// Microseconds for each object in each round, by the contestant's number and the case.
type Samples = BTreeMap<(usize, Case), Vec<f64>>;

#[tokio::main]
async fn main() {
    let only_len: Option<usize> =
        std::env::args().nth(1).map(|len| len.parse().expect("a length in bytes"));
    for (count, len) in
        WORKLOADS.into_iter().filter(|(_, len)| only_len.is_none_or(|only| only == *len))
    {
        println!("\n{count} objects of {} KiB: microseconds for each, median (range)\n", len / KIB);
        let objects: Objects =
            (0..count).map(|number| (format!("key-{number}"), body(number, len))).collect();
        let mut samples = Samples::new();
        measure_reads(&objects, &mut samples).await;
        measure_stores(&objects, &mut samples).await;
        print_table(&samples);
        if (MIB..=2 * MIB).contains(&len) {
            print_first_passes(&objects).await;
        }
    }
}

async fn measure_reads(objects: &Objects, samples: &mut Samples) {
    let scratch = bench_servers::folder(4 << 30);
    let folder = |number: usize| scratch.path().join(number.to_string());
    let mut caches = BTreeMap::new();
    for (number, contestant) in turns(0) {
        let cache =
            filled(contestant, &folder(number), objects).await.cooled(&folder(number)).await;
        for (key, body) in objects.iter() {
            assert!(
                cache.look_up(key).await.expect("a hit") == *body,
                "{}: wrong bytes",
                contestant.name()
            );
        }
        caches.insert(number, cache);
    }
    for round in 0..WARM_ROUNDS {
        for (number, _) in turns(round) {
            for case in Case::WARM {
                samples
                    .entry((number, case))
                    .or_default()
                    .push(time(case, &caches[&number], objects, round).await);
            }
        }
    }
    for round in 0..DISK_ROUNDS {
        for (number, _) in
            turns(round).filter(|(_, contestant)| *contestant != CacheKind::FoyerMemory)
        {
            let cache = caches.remove(&number).expect("open").cooled(&folder(number)).await;
            samples
                .entry((number, Case::ColdRead))
                .or_default()
                .push(time(Case::ColdRead, &cache, objects, round).await);
            caches.insert(number, cache);
        }
    }
}

/// Each round stores into a new cache, because cacache would not keep the same bytes twice.
async fn measure_stores(objects: &Objects, samples: &mut Samples) {
    for round in 0..DISK_ROUNDS {
        for (number, contestant) in
            turns(round).filter(|(_, contestant)| *contestant != CacheKind::Regular)
        {
            for case in [Case::Store, Case::StoreByTasks, Case::Queue, Case::QueueByTasks] {
                let scratch = bench_servers::folder(1 << 30);
                let cache = contestant.open(scratch.path()).await;
                samples
                    .entry((number, case))
                    .or_default()
                    .push(time(case, &cache, objects, round).await);
            }
        }
    }
}

/// The first passes, as `cargo bench` has them: on a new cache, all objects by `lookup`, then by `lookup_zero_copy`.
async fn print_first_passes(objects: &Objects) {
    let mut regular = Vec::new();
    let mut zero_copy = Vec::new();
    for round in 0..DISK_ROUNDS {
        let scratch = bench_servers::folder(1 << 30);
        let cache = filled(CacheKind::Regular, scratch.path(), objects).await;
        let OpenCache::Regular(shared) = cache.clone() else {
            unreachable!("it was opened as such")
        };
        regular.push(time(Case::HandedOut, &cache, objects, round).await);
        zero_copy.push(time(Case::HandedOut, &OpenCache::ZeroCopy(shared), objects, round).await);
    }
    println!(
        "\nfirst passes: lookup {}, which reads the disk, then lookup_zero_copy {}",
        summary(&regular),
        summary(&zero_copy)
    );
}

async fn filled(contestant: CacheKind, folder: &Path, objects: &Objects) -> OpenCache {
    let cache = contestant.open(folder).await;
    for (key, body) in objects.iter() {
        cache.store(key, body.clone()).await;
    }
    cache
}

/// The contestants with their numbers, beginning with another one in each round.
fn turns(round: usize) -> impl Iterator<Item = (usize, CacheKind)> {
    CacheKind::ALL.into_iter().enumerate().cycle().skip(round).take(CacheKind::ALL.len())
}

/// One pass over all objects, in microseconds for each.
async fn time(case: Case, cache: &OpenCache, objects: &Objects, round: usize) -> f64 {
    let order = shuffled(objects.len(), round);
    let tasks = if matches!(case, Case::ReadByTasks | Case::StoreByTasks | Case::QueueByTasks) {
        TASKS
    } else {
        1
    };
    let mut socket = if case == Case::Sent { Some(connect().await) } else { None };
    let mut running = JoinSet::new();
    let started = Instant::now();
    for task in 0..tasks {
        let share: Vec<usize> = order.iter().copied().skip(task).step_by(tasks).collect();
        running.spawn(pass(case, cache.clone(), objects.clone(), share, socket.take()));
    }
    // The tasks tell when they ended, because waking this thread takes longer than the fastest passes.
    let spans = running.join_all().await;
    let first = spans.iter().map(|(begun, _)| *begun).min().unwrap_or(started);
    let last = spans.iter().map(|(_, ended)| *ended).max().unwrap_or(started);
    (last - first).as_secs_f64() * 1e6 / objects.len() as f64
}

/// Runs a case on the objects whose numbers are in `share`. Returns the start and the end of the pass.
async fn pass(
    case: Case,
    cache: OpenCache,
    objects: Objects,
    share: Vec<usize>,
    mut socket: Option<TcpStream>,
) -> (Instant, Instant) {
    let begun = Instant::now();
    for (key, body) in share.into_iter().map(|number| &objects[number]) {
        match case {
            Case::HandedOut => drop(black_box(cache.look_up(key).await.expect("a hit"))),
            Case::Read | Case::ReadByTasks | Case::ColdRead => {
                black_box(sum(&cache.look_up(key).await.expect("a hit")));
            }
            Case::Sent => cache.send(key, socket.as_mut().expect("connected")).await,
            Case::Store | Case::StoreByTasks => cache.store(key, body.clone()).await,
            Case::Queue | Case::QueueByTasks => cache.queue(key, body.clone()).await,
        }
    }
    if matches!(case, Case::Queue | Case::QueueByTasks) {
        cache.wait_for_queue().await;
    }
    (begun, Instant::now())
}

/// A connection over loopback to a thread that reads and discards.
async fn connect() -> TcpStream {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let socket =
        TcpStream::connect(listener.local_addr().expect("an address")).await.expect("connected");
    let mut peer = listener.accept().expect("accepted").0;
    std::thread::spawn(move || {
        let mut buffer = vec![0; 256 * KIB];
        while peer.read(&mut buffer).is_ok_and(|read| read > 0) {}
    });
    socket
}

fn print_table(samples: &Samples) {
    let cases: Vec<Case> =
        samples.keys().filter(|(number, _)| *number == 0).map(|(_, case)| *case).collect();
    println!(
        "| contestant | {} |",
        cases.iter().map(|case| case.name()).collect::<Vec<_>>().join(" | ")
    );
    println!("|---|{}", "---|".repeat(cases.len()));
    for (number, contestant) in turns(0) {
        let cell = |case: &Case| {
            samples.get(&(number, *case)).map_or_else(String::new, |rounds| summary(rounds))
        };
        println!(
            "| {} | {} |",
            contestant.name(),
            cases.iter().map(cell).collect::<Vec<_>>().join(" | ")
        );
    }
}

fn summary(rounds: &[f64]) -> String {
    let mut sorted = rounds.to_vec();
    sorted.sort_by(f64::total_cmp);
    let median = sorted[sorted.len() / 2];
    let digits = usize::from(median < 10.0);
    format!("{median:.digits$} ({:.digits$}..{:.digits$})", sorted[0], sorted[sorted.len() - 1])
}

/// Reads every byte, in the same way as `cargo bench` does.
fn sum(body: &[u8]) -> u64 {
    body.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)).fold(0, u64::wrapping_add)
}

fn shuffled(count: usize, seed: usize) -> Vec<usize> {
    let mut order: Vec<(u64, usize)> = random(seed).zip(0..count).collect();
    order.sort_unstable();
    order.into_iter().map(|(_, number)| number).collect()
}

fn body(seed: usize, len: usize) -> Bytes {
    random(seed).flat_map(u64::to_le_bytes).take(len).collect()
}

/// Random numbers from a seed, by xorshift64*.
fn random(seed: usize) -> impl Iterator<Item = u64> {
    let mut state = (seed as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    std::iter::repeat_with(move || {
        state ^= state >> 12;
        state ^= state << 25;
        state ^= state >> 27;
        state.wrapping_mul(0x2545_f491_4f6c_dd1d)
    })
}
