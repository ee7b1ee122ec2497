//! Latency of hot objects in memory while other clients cause reads from a slow disk.
//!
//! There are 100 hot objects of 1 KiB, and objects of 256 KiB that take four times the memory of a control group, on a disk that gives the
//! group 30 MiB/s. One server at a time runs in that group on core 0; the clients are in this process on core 1. Eight of them ask for a
//! hot object every 2 ms each. They do so first alone, then beside sixteen clients that ask for the other objects without a pause, with
//! popularities after Zipf's law (0.9). Rounds are interleaved. It needs root. Options: `--memory-mib N`, `--disk-mib N` per second,
//! `--seconds N` per cell, `--rounds N`, `--only NAME` (may be repeated). `STRAIGHTWAY` names another binary.
mod servers;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use bench_servers::group::ControlGroup;
use bench_servers::install;
use bench_servers::load::{self, LoadResult, ObjectSet};
use servers::{NAMES, OURS, Server, names};

const HOT: u64 = 100;
const HOT_BYTES: usize = 1024;
const COLD_BYTES: usize = 256 * 1024;

struct Options {
    memory_mib: u64,
    disk_mib: u64,
    seconds: u64,
    rounds: usize,
    only: Vec<String>,
}

impl Options {
    fn parse() -> Self {
        let mut options =
            Self { memory_mib: 256, disk_mib: 30, seconds: 10, rounds: 3, only: Vec::new() };
        let mut args = std::env::args().skip(1);
        while let Some(flag) = args.next() {
            let value = args.next().expect("a value");
            match flag.as_str() {
                "--memory-mib" => options.memory_mib = value.parse().expect("a number"),
                "--disk-mib" => options.disk_mib = value.parse().expect("a number"),
                "--seconds" => options.seconds = value.parse().expect("a number"),
                "--rounds" => options.rounds = value.parse().expect("a number"),
                "--only" => options.only.push(value),
                other => panic!("unknown option {other}"),
            }
        }
        options
    }

    fn servers(&self) -> impl Iterator<Item = &'static str> + '_ {
        NAMES.into_iter().filter(|name| {
            self.only.is_empty() || self.only.iter().any(|only| name.starts_with(only.as_str()))
        })
    }
}

fn main() {
    let options = Options::parse();
    // The objects take four times the memory, and each server has a cache for them.
    let root = bench_servers::folder((options.memory_mib << 20) * (4 + 6 * NAMES.len() as u64));
    fs::create_dir_all(root.path().join("www")).expect("a folder");
    let new_group = || {
        ControlGroup::new(options.memory_mib << 20)?
            .limit_reads(root.path(), options.disk_mib << 20)
    };
    if let Err(reason) = new_group() {
        println!("SKIP no group with little memory and a slow disk can be made here: {reason}");
        return;
    }
    if options.servers().any(|name| name != OURS) {
        install::packages(&[("nginx", "nginx-light"), ("varnishd", "varnish")]);
    }
    // The servers have the other core.
    drop(
        Command::new("taskset")
            .args(["-a", "-p", "-c", "1", &std::process::id().to_string()])
            .stdout(Stdio::null())
            .status(),
    );
    let objects = ObjectSet {
        hot: HOT,
        cold: (options.memory_mib << 20) * 4 / COLD_BYTES as u64,
        cold_bytes: COLD_BYTES,
    };
    for (seed, name) in names(objects).enumerate() {
        let len = if name.starts_with("hot") { HOT_BYTES } else { COLD_BYTES };
        fs::write(root.path().join("www").join(name), body(seed as u64, len)).expect("written");
    }
    let servers: Vec<&str> = options.servers().collect();
    let mut results: BTreeMap<&str, Vec<(LoadResult, LoadResult)>> = BTreeMap::new();
    for round in 0..options.rounds {
        for name in &servers {
            drop_pages(&root.path().join("www"));
            let group = new_group().expect("as before");
            let server = Server::start(name, root.path(), &group, objects);
            // Fills the memory with the most popular objects.
            load::run(server.port, objects, true, options.seconds.div_ceil(2));
            let alone = load::run(server.port, objects, false, options.seconds);
            let beside = load::run(server.port, objects, true, options.seconds);
            eprintln!(
                "round {round} {name}: p99 {:.0} us alone, {:.0} us beside {:.0} MiB/s of cold objects; the host took {:.1} and {:.1} %",
                alone.p99_us,
                beside.p99_us,
                beside.cold_mib_s,
                alone.stolen_percent,
                beside.stolen_percent
            );
            results.entry(name).or_default().push((alone, beside));
            drop(server);
        }
    }
    report(&results);
}

/// Drops files from the page cache. Pages read by another group would cost a server in ours neither memory nor a read.
fn drop_pages(folder: &Path) {
    for file in fs::read_dir(folder).expect("a folder") {
        let file = fs::File::open(file.expect("a file").path()).expect("opened");
        file.sync_data().expect("written");
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).expect("dropped");
    }
}

fn body(seed: u64, len: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut bytes = Vec::with_capacity(len + 8);
    while bytes.len() < len {
        state ^= state >> 12;
        state ^= state << 25;
        state ^= state >> 27;
        bytes.extend_from_slice(&state.wrapping_mul(0x2545_f491_4f6c_dd1d).to_le_bytes());
    }
    bytes.truncate(len);
    bytes
}

fn report(results: &BTreeMap<&str, Vec<(LoadResult, LoadResult)>>) {
    println!(
        "| server | hot alone: p50, p99 us | beside cold reads: p50, p99 us | p99 times | cold MiB/s |"
    );
    println!("|---|---|---|---|---|");
    for (name, rounds) in results {
        let median = |read: fn(&(LoadResult, LoadResult)) -> f64| {
            let mut values: Vec<f64> = rounds.iter().map(read).collect();
            values.sort_by(f64::total_cmp);
            values[values.len() / 2]
        };
        println!(
            "| {name} | {:.0}, {:.0} | {:.0}, {:.0} | {:.1} | {:.0} |",
            median(|(alone, _)| alone.p50_us),
            median(|(alone, _)| alone.p99_us),
            median(|(_, beside)| beside.p50_us),
            median(|(_, beside)| beside.p99_us),
            median(|(alone, beside)| beside.p99_us / alone.p99_us),
            median(|(_, beside)| beside.cold_mib_s),
        );
    }
}
