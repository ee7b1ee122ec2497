//! A model behind a mirror: eight clients at once, a second pull, the cost of verification, and a cold pull from a slow origin.
//!
//! bench/README.md has the method and the goals.
mod client;
mod cold_pull;
mod head;
mod hub;
mod model;
mod node;
mod rivals;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use bench_servers::options::Options;
use bench_servers::processes::median;
use bench_servers::sys;
use client::{BodyHandling, PullTimes};
use hub::{Hub, UNVERIFIED, VERIFIED};
use model::Model;
use node::{Node, PLAIN, mirrored};

const CLIENTS: usize = 8;
/// The ratio up to which two hits cost the same. Differences below a tenth are noise.
const SAME: f64 = 1.1;

struct Rig {
    options: Options,
    model: Arc<Model>,
    hub: Hub,
}

/// A line of the table.
struct Row {
    what: &'static str,
    measured: String,
    goal: String,
    is_met: bool,
}

fn main() -> ExitCode {
    match Options::parse("mirror", &["large-model", "cold-pull"]).and_then(|options| run(&options))
    {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> io::Result<()> {
    sys::catch_interrupts();
    if options.includes("large-model") {
        for bytes in options.sizes_or(&[4 << 30]) {
            large_model(options.clone(), *bytes)?;
        }
    }
    if options.includes("cold-pull") {
        cold_pull::run(options)?;
    }
    Ok(())
}

fn large_model(options: Options, bytes: u64) -> io::Result<()> {
    let model = Arc::new(Model::new(bytes)?);
    let rig = Rig { hub: Hub::start(&model, None)?, model, options };
    let node = Node::start(&rig.options, &rig.hub, rig.model.len)?;
    let mut rows = Vec::from(rig.herd(&node)?);
    rows.extend(rig.second_pull(&node)?);
    drop(node);
    rows.push(rig.verification()?);
    println!("\nA model of {} MiB, rounds: {}\n", rig.model.len >> 20, rig.options.rounds);
    println!("| case | measured | goal | |\n|---|---|---|---|");
    for Row { what, measured, goal, is_met } in rows {
        println!(
            "| {what} | {measured} | {goal} | {} |",
            if is_met { "met" } else { "**missed**" }
        );
    }
    Ok(())
}

impl Rig {
    fn herd(&self, node: &Node) -> io::Result<[Row; 3]> {
        let path = mirrored(VERIFIED);
        let mut peak_mib = 0_f64;
        let pulls = thread::scope(|scope| {
            let pull = || client::pull(node.address, &path, &self.model, BodyHandling::Discard);
            let clients = [(); CLIENTS].map(|()| scope.spawn(pull));
            while clients.iter().any(|client| !client.is_finished()) {
                peak_mib = peak_mib.max(node.anonymous_mib()?);
                thread::sleep(Duration::from_millis(10));
            }
            let pulls = clients.into_iter().map(|client| client.join().expect("no panic"));
            pulls.collect::<io::Result<Vec<_>>>()
        })?;
        let slowest = |time: fn(&PullTimes) -> f64| pulls.iter().map(time).fold(0.0, f64::max);
        let transfers = self.hub.take_transfers();
        let first_byte = slowest(|times| times.first_byte);
        println!(
            "{CLIENTS} clients have the model after {:.1} s",
            slowest(|times| times.last_byte)
        );
        Ok([
            Row {
                what: "eight clients: transfers at the origin",
                measured: transfers.to_string(),
                goal: "1".into(),
                is_met: transfers == 1,
            },
            Row {
                what: "eight clients: slowest first byte",
                measured: format!("{first_byte:.3} s"),
                goal: "under 1 s".into(),
                is_met: first_byte < 1.0,
            },
            Row {
                what: "eight clients: peak of anonymous memory",
                measured: format!("{peak_mib:.0} MiB"),
                goal: "under 200 MiB".into(),
                is_met: peak_mib < 200.0,
            },
        ])
    }

    /// Measures hits. The node must already have stored the model through its mirror.
    fn second_pull(&self, node: &Node) -> io::Result<[Row; 2]> {
        let paths = [&mirrored(VERIFIED), PLAIN];
        // By as many clients, because those that fall behind read the file into small pages, which later hits pay for on any route.
        thread::scope(|scope| {
            let pull = || client::pull(node.address, PLAIN, &self.model, BodyHandling::Discard);
            let clients = [(); CLIENTS].map(|()| scope.spawn(pull));
            clients.into_iter().try_for_each(|client| client.join().expect("no panic").map(drop))
        })?;
        self.hub.take_transfers();
        // The first hit reads the file from the disk, and checks its pages.
        for path in paths {
            self.pull(node, path, BodyHandling::Compare, 0)?;
        }
        // Hits are short, so they get more rounds.
        let rounds = (0..3 * self.options.rounds).map(|round| {
            in_turn(round, |which| {
                let before = node.processor_seconds()?;
                let wall = self.pull(node, paths[which], BodyHandling::Discard, 0)?;
                Ok([node.processor_seconds()? - before, wall])
            })
        });
        let rounds = rounds.collect::<io::Result<Vec<_>>>()?;
        let row = |what, column: usize| {
            let [mirror, plain] =
                [0, 1].map(|which| median(rounds.iter().map(|round| round[which][column])));
            let measured = format!("{:.2} ({mirror:.3} s / {plain:.3} s)", mirror / plain);
            Row { what, measured, goal: format!("at most {SAME}"), is_met: mirror <= SAME * plain }
        };
        Ok([
            row("second pull / plain hit: CPU time of the node", 0),
            row("second pull / plain hit: wall time", 1),
        ])
    }

    fn verification(&self) -> io::Result<Row> {
        let mut rounds = Vec::new();
        for round in 0..self.options.rounds {
            let [with, without] = in_turn(round, |which| {
                let node = Node::start(&self.options, &self.hub, self.model.len)?;
                self.pull(&node, &mirrored([VERIFIED, UNVERIFIED][which]), BodyHandling::Discard, 1)
            })?;
            let began = Instant::now();
            std::hint::black_box(self.model.sha256());
            let hash = began.elapsed().as_secs_f64();
            println!(
                "a miss: {with:.2} s verified, {without:.2} s without a digest; SHA-256: {hash:.2} s"
            );
            rounds.push([with, without, hash]);
        }
        let [with, without, hash] =
            [0, 1, 2].map(|column| median(rounds.iter().map(|round| round[column])));
        Ok(Row {
            what: "miss with verification - miss without",
            measured: format!("{:.2} s ({with:.2} s - {without:.2} s)", with - without),
            goal: format!("at most {hash:.2} s, the time of SHA-256"),
            is_met: with - without <= hash,
        })
    }

    /// The seconds of one pull. It fails unless it causes this many transfers, because another case would be measured.
    fn pull(&self, node: &Node, path: &str, body: BodyHandling, transfers: u64) -> io::Result<f64> {
        let pulled = client::pull(node.address, path, &self.model, body)?;
        match self.hub.take_transfers() {
            counted if counted == transfers => Ok(pulled.last_byte),
            counted => Err(io::Error::other(format!(
                "{path} caused {counted} transfers at the origin in place of {transfers}"
            ))),
        }
    }
}

/// Measures the cases 0 and 1. Each round begins with the other one.
fn in_turn<T>(round: usize, measure: impl Fn(usize) -> io::Result<T>) -> io::Result<[T; 2]> {
    let first = round % 2;
    let mut results = [measure(first)?, measure(1 - first)?];
    results.rotate_left(first);
    Ok(results)
}
