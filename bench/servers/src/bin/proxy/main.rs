//! A caching proxy in front of an origin, beside nginx, Varnish and Traffic Server: hits, misses that are stored, many clients for one cold
//! object, and parts of a large one.
//!
//! One proxy at a time runs on core 0. Clients and the origin, which answers any path at once, run on core 1. Each proxy begins a round
//! with an empty cache, and rounds are interleaved. Processor time is that of all processes of the proxy. Clients compare every byte. For
//! hits, a client compares one response before wrk asks for more. Options: `--seconds N` for each size of hits, `--rounds N`,
//! `--only NAME` (may be repeated), `--parts hits,tls,misses,herd,ranges`, `--kib 1,64,1024`. `STRAIGHTWAY` names another binary.
mod client;
mod origin;
mod servers;

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bench_servers::install;
use bench_servers::processes::median;
use client::{Connection, fetch_all};
use origin::{Origin, bytes_at};
use servers::{NAMES, OURS, OWN, Server};

/// Sizes of hits and misses, and how many misses of each are made.
const SIZES: [(u64, u64); 3] = [(1 << 10, 30_000), (64 << 10, 8000), (1 << 20, 600)];
const CLIENTS: u64 = 32;
const HERD_BYTES: u64 = 100 << 20;
/// Clients that ask for the same object, and MiB a second that the origin sends.
const HERD: (u64, u64) = (50, 100);
const LARGE_BYTES: u64 = 1 << 30;
const RANGE_BYTES: u64 = 16 << 20;
const RANGES: u64 = 16;

struct Options {
    seconds: u64,
    rounds: usize,
    only: Vec<String>,
    parts: String,
    sizes: Vec<(u64, u64)>,
}

impl Options {
    fn parse() -> Self {
        let parts = "hits,tls,misses,herd,ranges".into();
        let mut options = Self { seconds: 2, rounds: 3, only: Vec::new(), parts, sizes: SIZES.into() };
        let mut args = std::env::args().skip(1);
        while let Some(flag) = args.next() {
            let value = args.next().expect("a value");
            match flag.as_str() {
                "--seconds" => options.seconds = value.parse().expect("a number"),
                "--rounds" => options.rounds = value.parse().expect("a number"),
                "--only" => options.only.push(value),
                "--parts" => options.parts = value,
                "--kib" => options.sizes.retain(|(bytes, _)| value.split(',').any(|kib| kib.parse() == Ok(bytes >> 10))),
                other => panic!("unknown option {other}"),
            }
        }
        options
    }
}

/// One measured value: its table and column, and the figures of each server.
struct Column {
    table: &'static str,
    title: String,
    figures: BTreeMap<&'static str, Vec<f64>>,
}

impl Column {
    fn median(&self, server: &str) -> f64 {
        median(self.figures.get(server).into_iter().flatten().copied())
    }
}

fn main() {
    let options = Options::parse();
    install::packages(&[("nginx", "nginx-light"), ("varnishd", "varnish"), ("traffic_server", "trafficserver"), ("wrk", "wrk")]);
    // The proxies have the other core.
    drop(Command::new("taskset").args(["-a", "-p", "-c", "1", &std::process::id().to_string()]).stdout(Stdio::null()).status());
    let origin = Origin::start();
    let mut results: Vec<Column> = Vec::new();
    for round in 0..options.rounds {
        for name in NAMES {
            if !options.only.is_empty() && !options.only.iter().any(|only| name == only) {
                continue;
            }
            for part in options.parts.split(',') {
                // Varnish leaves encryption to other programs.
                if name == OWN && !["hits", "tls"].contains(&part) || name == "varnish" && part == "tls" {
                    continue;
                }
                let folder = bench_servers::folder();
                let server = Server::start(name, folder.path(), origin.port, part == "tls");
                let measured = match part {
                    "hits" | "tls" => hits(&server, name == OWN, &options),
                    "misses" => misses(&server, &origin, &options),
                    "herd" => herd(&server, &origin),
                    "ranges" => ranges(&server, &origin),
                    other => panic!("there is no part {other}"),
                };
                match measured {
                    Ok(measured) => {
                        for (table, title, value) in measured {
                            eprintln!("round {round} {name}: {table} {title}: {value:.1}");
                            add(&mut results, name, table, title, value);
                        }
                    }
                    Err(error) => eprintln!("round {round} {name}: {part} failed, not counted: {error}"),
                }
            }
        }
    }
    report(&results);
}

fn add(results: &mut Vec<Column>, server: &'static str, table: &'static str, title: String, value: f64) {
    let known = results.iter().position(|column| column.table == table && column.title == title);
    let index = known.unwrap_or_else(|| {
        results.push(Column { table, title, figures: BTreeMap::new() });
        results.len() - 1
    });
    results[index].figures.entry(server).or_default().push(value);
}

/// Table, column and value.
type Measured = io::Result<Vec<(&'static str, String, f64)>>;

fn title(bytes: u64) -> String {
    format!("{} KiB", bytes >> 10)
}

fn hits(server: &Server, own: bool, options: &Options) -> Measured {
    let mut columns = Vec::new();
    let tables = if server.tls { ["TLS hits: requests/s", "TLS hits: us of processor time"] } else { ["hits: requests/s", "hits: us of processor time"] };
    for &(bytes, _) in &options.sizes {
        let target = format!("/hit/{bytes}/x");
        let url = format!("{}://127.0.0.1:{}{target}", if server.tls { "https" } else { "http" }, server.port);
        if own {
            curl(&["-X", "PUT", "--data-binary", "@-", "-H", "content-type: application/octet-stream", &url], bytes)?;
        }
        for _ in 0..3 {
            if curl(&[&url], 0)? != body(bytes) {
                return Err(io::Error::other("wrong bytes"));
            }
        }
        let wrk = |seconds: u64| {
            let args = ["-c", "1", "wrk", "-t1", "-c32", &format!("-d{seconds}s"), &url];
            let output = Command::new("taskset").args(args).output()?;
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            let requests = text.lines().find(|line| line.contains("requests in")).and_then(|line| line.split_whitespace().next()?.parse().ok());
            let rate = text.lines().find(|line| line.contains("Requests/sec")).and_then(|line| line.split_whitespace().last()?.parse().ok());
            requests.zip(rate).filter(|_| !text.contains("Non-2xx")).ok_or_else(|| io::Error::other(text))
        };
        wrk(1)?;
        let before = server.cpu_us();
        let (requests, rate): (f64, f64) = wrk(options.seconds)?;
        columns.push((tables[0], title(bytes), rate));
        columns.push((tables[1], title(bytes), (server.cpu_us() - before) / requests));
    }
    Ok(columns)
}

/// Runs curl, which speaks TLS, with a body of this length on its standard input.
fn curl(args: &[&str], bytes: u64) -> io::Result<Vec<u8>> {
    let mut child = Command::new("curl").args(["-skf"]).args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    child.stdin.take().expect("piped").write_all(&body(bytes))?;
    let output = child.wait_with_output()?;
    if output.status.success() { Ok(output.stdout) } else { Err(io::Error::other(format!("curl {args:?}: {}", output.status))) }
}

fn body(bytes: u64) -> Vec<u8> {
    let mut body = Vec::new();
    while (body.len() as u64) < bytes {
        let piece = bytes_at(body.len() as u64);
        body.extend(&piece[..piece.len().min(bytes as usize - body.len())]);
    }
    body
}

fn misses(server: &Server, origin: &Origin, options: &Options) -> Measured {
    let mut columns = Vec::new();
    for &(bytes, requests) in &options.sizes {
        // Connections to the origin, threads and memory are there before it counts.
        fetch_all(server.port, CLIENTS, requests / 2, |number| format!("/first/{bytes}/{number}"))?;
        std::thread::sleep(Duration::from_millis(300));
        origin.take_counts();
        let (before, started) = (server.cpu_us(), Instant::now());
        fetch_all(server.port, CLIENTS, requests, |number| format!("/miss/{bytes}/{number}"))?;
        let rate = requests as f64 / started.elapsed().as_secs_f64();
        // Work that remains once the clients have their answers counts too.
        std::thread::sleep(Duration::from_secs(1));
        let spent = server.cpu_us() - before;
        let asked = origin.take_counts().0;
        // Stored means that the next request is a hit.
        fetch_all(server.port, 1, 100, |number| format!("/miss/{bytes}/{}", requests / 100 * number))?;
        let again = origin.take_counts().0;
        if asked != requests || again > 0 {
            eprintln!("not counted: {asked} requests to the origin for {requests} misses of {bytes} bytes; {again} of 100 were not stored");
            continue;
        }
        columns.push(("misses: requests/s", title(bytes), rate));
        columns.push(("misses: us of processor time", title(bytes), spent / requests as f64));
    }
    Ok(columns)
}

fn herd(server: &Server, origin: &Origin) -> Measured {
    let (clients, pace) = HERD;
    origin.set_pace(pace);
    origin.take_counts();
    let (before, started) = (server.cpu_us(), Instant::now());
    let waits = fetch_all(server.port, clients, clients, |_| format!("/herd/{HERD_BYTES}/x"));
    let took = started.elapsed().as_secs_f64();
    origin.set_pace(0);
    let first = median(waits?.iter().map(Duration::as_secs_f64));
    let columns = [
        ("requests to the origin", origin.take_counts().0 as f64),
        ("s until the first byte, median", first),
        ("s until all have it", took),
        ("s of processor time", (server.cpu_us() - before) / 1e6),
    ];
    Ok(columns.map(|(column, value)| ("herd", column.to_owned(), value)).into())
}

fn ranges(server: &Server, origin: &Origin) -> Measured {
    let mut columns = Vec::new();
    let mut connection = Connection::open(server.port);
    for (time, cpu, fetched) in [
        ("first time: ms a range", "ms of processor time", "MiB from the origin"),
        ("again: ms a range", "ms of processor time again", "MiB from the origin again"),
    ] {
        origin.take_counts();
        let (before, started) = (server.cpu_us(), Instant::now());
        for number in 0..RANGES {
            // From all over the object, not in order, and across the borders of pieces.
            let start = (number * 7 % RANGES) * (LARGE_BYTES / RANGES) + (5 << 20);
            connection.get_range(&format!("/range/{LARGE_BYTES}/x"), start..start + RANGE_BYTES)?;
        }
        columns.push(("ranges", time.to_owned(), started.elapsed().as_secs_f64() * 1e3 / RANGES as f64));
        columns.push(("ranges", cpu.to_owned(), (server.cpu_us() - before) / 1e3 / RANGES as f64));
        columns.push(("ranges", fetched.to_owned(), origin.take_counts().1 as f64 / f64::from(1 << 20)));
    }
    Ok(columns)
}

/// The tables, with our figures beside the best ones of the others.
fn report(results: &[Column]) {
    let mut tables: Vec<&str> = Vec::new();
    for column in results {
        if !tables.contains(&column.table) {
            tables.push(column.table);
        }
    }
    for table in tables {
        let columns: Vec<&Column> = results.iter().filter(|column| column.table == table).collect();
        let row = |first: &str, cell: &dyn Fn(&Column) -> String| {
            println!("| {first} | {} |", columns.iter().map(|column| cell(column)).collect::<Vec<_>>().join(" | "));
        };
        println!("\n**{table}**\n");
        row("server", &|column| column.title.clone());
        println!("|---|{}", "---|".repeat(columns.len()));
        for name in NAMES.into_iter().filter(|name| columns.iter().any(|column| column.figures.contains_key(name))) {
            row(name, &|column| short(column.median(name)));
        }
        let rivals = NAMES.into_iter().filter(|name| ![OURS, OWN].contains(name));
        let best = |column: &Column| {
            let values = rivals.clone().map(|name| column.median(name)).filter(|value| !value.is_nan());
            if table.ends_with("requests/s") { values.reduce(f64::max) } else { values.reduce(f64::min) }
        };
        row("ours / best of the others", &|column| best(column).map_or("-".into(), |best| format!("{:.2}", column.median(OURS) / best)));
    }
}

/// Three digits that count.
fn short(value: f64) -> String {
    if value.is_nan() {
        return "-".into();
    }
    let digits = if value >= 100.0 || value == 0.0 { 0 } else if value >= 10.0 { 1 } else { 2 };
    format!("{value:.digits$}")
}
