//! `cargo xtask bench`: builds and runs the comparisons in `bench/`.
use std::process::Command;

use clap::ValueEnum;

use crate::cargo;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Benchmark {
    /// The headline figure of each of the five libraries, beside that of its design
    Libraries,
    /// The simplest calls of the codec, wire and packet, beside JSON, prost and smoltcp
    Everyday,
    /// JSON into a pooled buffer, beside a Vec with mimalloc
    Writes,
    /// Lookups, beside foyer and cacache
    Lookup,
    /// The node's whole workloads, hits, misses, ranges and stores, beside nginx, Traffic Server and Varnish; as root
    #[value(aliases = ["http", "proxy"])]
    Node,
    /// Installs with npm, pnpm, uv, pip, hf and skopeo, beside nginx, Verdaccio, proxpi, olah and the Distribution registry; as root
    Installs,
    /// The CPU time, throughput and memory of pushing a large layer, beside the Distribution registry
    Pushes,
    /// Hot hits while cold objects are read from a slow disk, beside nginx and Varnish; as root
    Cold,
    /// The cost of a GiB in warm, verify, export, import and PUT, beside openssl, tar and cat
    Commands,
    /// 1.5 million small objects: memory, restart, lists and purges
    Keys,
    /// The ledger of a large site: keeping and exporting packages, removing a model, and a start
    Ledger,
    /// A model of 4 GiB behind a mirror: eight clients at once, a second pull, the cost of verification, and a cold pull from a slow origin
    Mirror,
    /// The time until a model's tensors are in memory, beside `SeaweedFS` and `hf download`, and the gain by Xet
    Weights,
    /// Latency of hits while the scrubber reads kept files
    Scrub,
    /// Acquiring and releasing buffers, beside malloc, mimalloc and other pools
    Pool,
    /// Serialising, building and parsing packets, and their checksums, beside etherparse, smoltcp and pnet
    Packet,
    /// UDP packets a second, beside quinn-udp; as root
    Udp,
    /// Encoding and reading events, beside JSON, postcard and prost
    Codec,
    /// Events to many subscribers, beside Bun, ws, tokio-tungstenite and axum
    Feed,
    /// Appending to a Raft log, beside redb and fjall
    Log,
    /// Raft messages, beside protobuf, prost, tokio-util's codec and tonic
    Wire,
    /// Committed writes and replicated objects of three nodes, beside etcd
    Cluster,
    /// All of them
    All,
}

impl Benchmark {
    /// The command that runs the benchmark of this name, and builds no other one.
    fn command(self, name: &str) -> Command {
        let manifest = match self {
            Self::Installs => return python("bench/installs/main.py"),
            Self::Pushes => return python("bench/installs/pushes.py"),
            Self::Node
            | Self::Cold
            | Self::Commands
            | Self::Keys
            | Self::Ledger
            | Self::Mirror
            | Self::Weights
            | Self::Scrub => "bench/servers/Cargo.toml",
            Self::Libraries | Self::Everyday | Self::Writes => "bench/libraries/Cargo.toml",
            Self::Lookup => "bench/cache/Cargo.toml",
            Self::Pool => "bench/buffer/Cargo.toml",
            Self::Packet | Self::Udp => "bench/packet/Cargo.toml",
            Self::Codec => "bench/codec/Cargo.toml",
            Self::Feed => "bench/feed/Cargo.toml",
            Self::Log => "bench/log/Cargo.toml",
            Self::Wire => "bench/wire/Cargo.toml",
            Self::Cluster => "bench/cluster/Cargo.toml",
            Self::All => "bench/Cargo.toml",
        };
        let mut command = cargo();
        command.args(["run", "--release", "--target-dir", "bench/target"]);
        command.args(["--manifest-path", manifest, "--bin", name, "--"]);
        command
    }

    /// Whether the benchmark starts the release build of the program.
    fn starts_nodes(self) -> bool {
        matches!(
            self,
            Self::Node
                | Self::Installs
                | Self::Pushes
                | Self::Cold
                | Self::Commands
                | Self::Keys
                | Self::Ledger
                | Self::Mirror
                | Self::Weights
                | Self::Scrub
                | Self::Cluster
        )
    }
}

/// Runs one benchmark, or all of them until one fails; `true` when all went well.
pub(crate) fn run(chosen: Benchmark, arguments: &[String]) -> bool {
    if chosen != Benchmark::All {
        return run_one(chosen, arguments);
    }
    let benchmarks = Benchmark::value_variants().iter().copied();
    benchmarks
        .filter(|benchmark| *benchmark != Benchmark::All)
        .all(|benchmark| run_one(benchmark, arguments))
}

fn run_one(benchmark: Benchmark, arguments: &[String]) -> bool {
    let has_program = arguments.iter().any(|argument| argument == "--binary");
    if benchmark.starts_nodes()
        && !has_program
        && !succeeds(cargo().args(["build", "--release", "--package", "straightway"]))
    {
        return false;
    }
    if benchmark == Benchmark::Feed {
        install_rivals();
    }
    let Some(name) = benchmark.to_possible_value() else { return false };
    succeeds(
        benchmark
            .command(name.get_name())
            .args(arguments)
            // Cargo's setting is meant for the compiler, but Varnish uses jemalloc too.
            .env("MALLOC_CONF", "")
            .env("BENCH_JS", RIVALS),
    )
}

fn python(script: &str) -> Command {
    let mut command = Command::new("python3");
    command.args(["-B", script]);
    command
}

fn succeeds(command: &mut Command) -> bool {
    let status = command.status().inspect_err(|error| {
        eprintln!("{} did not start ({error}); install it", command.get_program().display());
    });
    status.is_ok_and(|status| status.success())
}

/// Where the JavaScript libraries for comparison are installed.
const RIVALS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/bench-js");

/// Installs Bun and ws from npm. If that fails, the benchmark leaves them out.
fn install_rivals() {
    println!("installing bun and ws into {RIVALS} (npm install)");
    let made = std::fs::create_dir_all(RIVALS);
    let packages = ["install", "--no-audit", "--no-fund", "--prefix", RIVALS, "bun@1.4", "ws@8"];
    if made.is_err() || !Command::new("npm").args(packages).status().is_ok_and(|s| s.success()) {
        println!("npm did not install them; they are left out");
    }
}
