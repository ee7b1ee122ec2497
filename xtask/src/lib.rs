//! Commands for developers: `cargo xtask test|tidy|stress|soak|ratchet|bench|dist`.
#![cfg(target_os = "linux")]
#![forbid(unsafe_code)]
mod bench;
mod digest;
mod dist;
mod ratchet;
mod soak;
mod stress;
mod test;
mod tidy;

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::builder::PossibleValuesParser;
use clap::{Parser, Subcommand};
use test::Level;

#[derive(Debug, Parser)]
#[command(about = "Commands for developers")]
struct Cli {
    #[command(subcommand)]
    command: Task,
}

#[derive(Debug, Subcommand)]
enum Task {
    /// Run the tests and the doctests. As root, names the system packages that are missing, and then installs them
    Test {
        /// Check an edit in about two minutes: formatting, tidy, clippy, and tests of the crates changed since
        /// the last commit
        ///
        /// Runs the unit tests of these crates and of those that depend on them. Of the tests in `tests/` it runs those of small crates,
        /// and in the crates `cluster` and `straightway` only those in changed files.
        ///
        /// Leaves out all other tests in `tests/`, examples in the documentation, counts without debug assertions, loom, Miri,
        /// fuzzing, and links in the documentation of the code.
        #[arg(long, conflicts_with_all = ["ci", "all", "slow", "only", "clients", "package", "chart"])]
        quick: bool,
        /// Also check formatting, tidy and clippy, and run the public cases for HTTP caches
        #[arg(long)]
        ci: bool,
        /// As --ci, with the long tests, the full rounds of the others, the upgrade from the previous release, new seeds of the simulated
        /// site, rustdoc, the ratchet, the soak, loom, Miri, AddressSanitizer, allocation counts, fuzzing, Autobahn, the checks for macOS
        /// and Windows (the step portable), the libraries' examples, lints of bench and fuzz, and cargo-deny
        #[arg(long)]
        all: bool,
        /// As --all, with the clients, 200 rounds of kill -9 instead of 20, and 5 GiB through the cache instead of 640 MiB
        #[arg(long)]
        slow: bool,
        /// Run only this step; may be repeated
        #[arg(long, value_name = "STEP", value_parser = PossibleValuesParser::new(test::names()))]
        only: Vec<String>,
        /// Test package managers and other programs that use the node: same as `--only clients`
        #[arg(long, conflicts_with = "only")]
        clients: bool,
        /// Pack the crates, then build and test the Debian package in release mode: same as `--only package`
        #[arg(long, conflicts_with_all = ["only", "clients"])]
        package: bool,
        /// Lint the Helm chart, and run its rendered pods as local processes: same as `--only chart`
        #[arg(long, conflicts_with_all = ["only", "clients", "package"])]
        chart: bool,
    },
    /// Check the rules of this repository (CONTRIBUTING.md)
    Tidy {
        /// Add new public items to the lists in xtask/api. Removed and changed ones still fail
        #[arg(long)]
        accept_api: bool,
    },
    /// Run the tests with random delays in all threads, to find tests that depend on timing
    Stress {
        /// Number of rounds
        #[arg(long, value_name = "TIMES", default_value_t = 1)]
        times: u32,
        /// Delay one in CALLS system calls
        #[arg(long, value_name = "CALLS", default_value_t = 40)]
        one_in: u32,
        /// Longest delay, in milliseconds
        #[arg(long, value_name = "MS", default_value_t = 15)]
        most_ms: u32,
        /// Tests to run, in the filter language of cargo-nextest (`-E`)
        #[arg(default_value = "all()")]
        filter: String,
    },
    /// Run one node and a cluster of three under load, kills, stops and reloads, and check every response
    Soak(soak::SoakOptions),
    /// Count the instructions and system calls of several kinds of requests, and compare them with the baseline
    Ratchet(ratchet::RatchetOptions),
    /// Build an archive, a wheel, a Debian package and a container image for Linux (packaging/README.md)
    Dist(dist::DistOptions),
    /// Run the benchmarks, each beside other programs or libraries
    Bench {
        /// The benchmark to run
        #[arg(value_enum, default_value = "all")]
        what: bench::Benchmark,
        /// Passed on to the benchmark. For `node` and `installs`: names of parts, `--binary PATH`, `--docs` and more (bench/README.md)
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

/// Runs the command that the arguments name.
pub fn run() -> ExitCode {
    let command = Cli::parse().command;
    // Steps name paths from the top of the repository; cargo tells this program where its package is.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    if let Some(top) = package.as_deref().and_then(|package| package.parent())
        && let Err(error) = std::env::set_current_dir(top)
    {
        eprintln!("{} cannot be entered: {error}", top.display());
        return ExitCode::FAILURE;
    }
    let good = match command {
        Task::Test { quick: true, .. } => test::run_quick(),
        Task::Test { ci, all, slow, mut only, clients, package, chart, .. } => {
            let named = clients.then_some("clients").or(package.then_some("package"));
            only.extend(named.or(chart.then_some("chart")).map(str::to_owned));
            let levels = [(slow, Level::Slow), (all, Level::All), (ci, Level::Ci)];
            let level = levels.into_iter().find_map(|(is_set, level)| is_set.then_some(level));
            test::run(level.unwrap_or(Level::Tests), &only)
        }
        Task::Tidy { accept_api } => tidy::run(accept_api),
        Task::Stress { times, one_in, most_ms, filter } => {
            stress::run(times, one_in, most_ms, &filter)
        }
        Task::Soak(options) => soak::run(&options).failures.is_empty(),
        Task::Ratchet(options) => {
            matches!(test::count_requests(options), ratchet::RatchetOutcome::Passed)
        }
        Task::Dist(options) => dist::run(&options),
        Task::Bench { what, arguments } => bench::run(what, &arguments),
    };
    if good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn cargo() -> Command {
    build_command("cargo")
}

/// A command that builds, without the variables that `cargo run` has set for xtask. The build script of ring runs again when they change,
/// and all crates above ring would be built anew whenever a developer changes between `cargo xtask` and plain cargo.
fn build_command(program: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}
