//! The time until the tensors of a model are in memory, and the gain of `hf download` by Xet, with the real clients.
//!
//! bench/README.md has the method and the goals.
mod client;
mod load;
mod programs;
mod servers;
mod xet;

use std::io;
use std::process::ExitCode;

use bench_servers::options::Options;

fn main() -> ExitCode {
    match Options::parse("weights", &["load", "xet"]).and_then(|options| run(&options)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> io::Result<()> {
    let python = programs::python()?;
    bench_servers::sys::catch_interrupts();
    if options.includes("load") {
        for bytes in options.sizes_or(&[1 << 30]) {
            load::run(options, &python, *bytes)?;
        }
    }
    if options.includes("xet") {
        for bytes in options.sizes_or(&[16 << 20, 64 << 20, 256 << 20, 1 << 30]) {
            xet::run(options, &python, *bytes)?;
        }
    }
    Ok(())
}

/// The indexes of the contestants of all rounds. Each round begins with the next contestant.
fn turns(rounds: usize, contestants: usize) -> impl Iterator<Item = usize> {
    (0..rounds)
        .flat_map(move |round| (round..round + contestants).map(move |turn| turn % contestants))
}
