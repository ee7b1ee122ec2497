//! Measures CPU time and wall time, and prints their medians.
use std::io;
use std::process::{Command, Stdio};
use std::time::Instant;

use bench_servers::processes::median;
use bench_servers::sys::{self, HugeMemory};

/// In a virtual machine, the first use of a page costs a fault of the host. A server that has run for a while is past that.
const TOUCHED_BYTES: usize = 2 << 30;

struct Sample {
    row: &'static str,
    cpu_seconds: f64,
    wall_seconds: f64,
}

pub struct CostTable {
    model_bytes: f64,
    samples: Vec<Sample>,
}

impl CostTable {
    pub fn new(model_bytes: u64) -> Self {
        Self { model_bytes: model_bytes as f64, samples: Vec::new() }
    }

    /// Measures a command, which must succeed.
    pub fn run(
        &mut self,
        row: &'static str,
        node: Option<u32>,
        command: &mut Command,
    ) -> io::Result<()> {
        self.measure(row, node, || {
            let failure = |cause: &str| io::Error::other(format!("{row} has failed: {cause}"));
            let output = command
                .stdout(Stdio::null())
                .output()
                .map_err(|error| failure(&error.to_string()))?;
            if output.status.success() {
                Ok(())
            } else {
                Err(failure(&String::from_utf8_lossy(&output.stderr)))
            }
        })
    }

    /// Counts the CPU time of the process `node` and of the commands that `work` runs.
    pub fn measure(
        &mut self,
        row: &'static str,
        node: Option<u32>,
        work: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        sys::check_interrupt()?;
        rustix::fs::sync();
        drop(HugeMemory::new(TOUCHED_BYTES));
        let cpu_seconds =
            || sys::seconds_of_children() + node.and_then(sys::processor_seconds).unwrap_or(0.0);
        let before = cpu_seconds();
        let began = Instant::now();
        work()?;
        let wall_seconds = began.elapsed().as_secs_f64();
        self.samples.push(Sample { row, cpu_seconds: cpu_seconds() - before, wall_seconds });
        Ok(())
    }

    pub fn print(&self) {
        println!("| command | CPU s/GiB | busy cores | minutes for a TB |\n|---|---|---|---|");
        let mut printed_rows = Vec::new();
        for Sample { row, .. } in &self.samples {
            if printed_rows.contains(row) {
                continue;
            }
            printed_rows.push(*row);
            let rounds = || self.samples.iter().filter(|sample| sample.row == *row);
            let cpu = median(rounds().map(|sample| sample.cpu_seconds)) / self.model_bytes;
            let wall = median(rounds().map(|sample| sample.wall_seconds)) / self.model_bytes;
            println!(
                "| {row} | {:.2} | {:.1} | {:.0} |",
                cpu * f64::from(1 << 30),
                cpu / wall,
                wall * 1e12 / 60.0
            );
        }
    }
}
