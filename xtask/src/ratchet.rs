//! `cargo xtask ratchet`: counts the instructions and system calls of several kinds of requests, and compares them with a baseline.
//!
//! Each [node] runs under callgrind, with clocks that stand still, and gets the [requests] one at a time. Each is counted by itself, from
//! an idle node to an idle node. The typical counts of these samples are compared with the [baseline].
mod baseline;
mod node;
mod requests;

use std::path::{Path, PathBuf};
use std::{fs, io, thread};

use baseline::{Baseline, RequestCost};
use node::{ProfiledNode, Sample};
use requests::{Clients, NODES, RequestCase};
use straightway_testing::quiet_port;

/// Requests before the first sample, which fill pools and tables.
const WARM_UP: usize = 8;
const SAMPLES: usize = 9;

/// The command line of `cargo xtask ratchet`.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct RatchetOptions {
    /// Write the counts as the new baseline of this compiler
    #[arg(long)]
    pub(crate) accept: bool,
    /// The program to run, instead of building the tests. Baselines are those of the tests' build
    #[arg(long, value_name = "PATH", value_parser = |path: &str| fs::canonicalize(path))]
    pub(crate) binary: Option<PathBuf>,
}

/// How a run ended.
#[derive(Debug)]
pub(crate) enum RatchetOutcome {
    Passed,
    Failed,
    /// The counts could not be compared on this machine. Holds the `SKIP` line.
    Skipped(String),
}

/// Measures `program`, and compares the counts with the baseline or accepts them.
pub(crate) fn run(program: &Path, accept: bool) -> RatchetOutcome {
    let folder = PathBuf::from(format!("target/ratchet/{}", std::process::id()));
    let outcome = judge(program, &folder, accept).unwrap_or_else(|error| {
        println!("the ratchet could not count: {error}");
        RatchetOutcome::Failed
    });
    drop(fs::remove_dir_all(&folder));
    if let RatchetOutcome::Skipped(line) = &outcome {
        println!("{line}");
    }
    outcome
}

fn judge(program: &Path, folder: &Path, accept: bool) -> io::Result<RatchetOutcome> {
    let path = baseline::path()?;
    if !accept && !path.exists() {
        let path = path.display();
        return Ok(RatchetOutcome::Skipped(format!("SKIP ratchet baseline: there is no {path}")));
    }
    let ports = std::iter::repeat_with(quiet_port);
    // Side by side, because valgrind runs only one thread of a node at a time.
    let counted: Vec<_> = thread::scope(|scope| {
        let start = |(port, (flags, cases)): (u16, &'static (&[&str], &[RequestCase]))| {
            let folder = folder.join(port.to_string());
            scope.spawn(move || measure_node(program, &folder, port, flags, cases))
        };
        let threads: Vec<_> = ports.zip(NODES).map(start).collect();
        threads.into_iter().map(thread::ScopedJoinHandle::join).collect()
    });
    let mut measured = Baseline::default();
    for counts in counted {
        let Some(counts) = counts.map_err(|_| io::Error::other("a thread panicked"))?? else {
            let line = "SKIP ratchet system: needs Linux 6.7, direct writes below target/, and memory for frames";
            return Ok(RatchetOutcome::Skipped(line.into()));
        };
        measured.extend(counts);
    }
    if accept {
        baseline::write(&path, &measured)?;
        println!("wrote {}; commit it with the reason", path.display());
        return Ok(RatchetOutcome::Passed);
    }
    let verdict = baseline::compare(&baseline::read(&path)?, &measured);
    for line in verdict.worse.iter().chain(&verdict.better) {
        println!("{line}");
    }
    if !verdict.worse.is_empty() || !verdict.better.is_empty() {
        println!("to make these counts the baseline: cargo xtask ratchet --accept");
    }
    Ok(if verdict.worse.is_empty() { RatchetOutcome::Passed } else { RatchetOutcome::Failed })
}

/// The counts of the cases on a new node. `None` if the node uses other kernel features than the baselines did.
fn measure_node(
    program: &Path,
    folder: &Path,
    port: u16,
    flags: &[&str],
    cases: &[RequestCase],
) -> io::Result<Option<Baseline>> {
    let origin = requests::origin();
    let mut node = ProfiledNode::start(program, folder, port, origin.address, flags)?;
    if !node.has_usual_ways() {
        return Ok(None);
    }
    let mut clients = Clients::connect(node.plain, node.tls)?;
    let mut measured = Baseline::default();
    for case in cases {
        measured.insert(case.name.into(), measure(&mut node, &mut clients, case)?);
    }
    Ok(Some(measured))
}

/// The counts of a case, which it prints with the names of the system calls.
///
/// Threads that spin and tables that grow only add instructions. So the second lowest sample counts, which also survives one lucky order
/// of threads. Of the system calls, the median counts.
fn measure(
    node: &mut ProfiledNode,
    clients: &mut Clients,
    case: &RequestCase,
) -> io::Result<RequestCost> {
    for _ in 0..WARM_UP {
        clients.ask(case)?;
    }
    node.sample()?;
    let mut samples: Vec<Sample> = Vec::new();
    for _ in 0..SAMPLES {
        clients.ask_again(case)?;
        samples.push(node.sample()?);
    }
    samples.sort_by_key(|sample| sample.instructions);
    let instructions = samples[1].instructions;
    samples.sort_by_key(|sample| sample.calls.len());
    let calls = &samples[SAMPLES / 2].calls;
    let name = case.name;
    let system_calls = calls.len() as u64;
    println!(
        "{name}: {instructions} instructions, {system_calls} system calls ({})",
        calls.join(" ")
    );
    Ok(RequestCost { instructions, system_calls })
}
