//! Latency of hits while the scrubber reads kept files.
//!
//! The node runs on core 0, with a kept model of 1 GiB and 100 hot objects. Eight clients on core 1 ask for one of these every 2 ms each.
//! Each round starts the node without its file of checks, and measures before the scrubber begins and then beside it. It needs root. The
//! only argument is the number of rounds (9).
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bench_servers::load::{self, Connection, ObjectSet};
use bench_servers::processes::{self, median};
use bench_servers::straightway;

const PORT: u16 = 18_501;
const ADMIN: &str = "127.0.0.1:18502";
const CACHE_BYTES: u64 = 2 << 30;
const MODEL_BYTES: usize = 1 << 30;
const OBJECTS: ObjectSet = ObjectSet { hot: 100, cold: 0, cold_bytes: 0 };
/// The length of each measurement. The first one ends before the scrubber begins.
const SECONDS: u64 = 10;

/// A running node; stopped when dropped.
struct Node(Child);

impl Node {
    fn start(folder: &Path) -> Self {
        let line = format!(
            "serve --listen 127.0.0.1:{PORT} --admin {ADMIN} --size {CACHE_BYTES} --data-dir data --offline --mirror huggingface=http://127.0.0.1:9"
        );
        let mut node = Command::new("taskset");
        node.args(["-c", "0", &straightway()]).args(line.split(' '));
        Self(processes::ready(node.current_dir(folder).stderr(Stdio::null())))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        processes::stop(&mut self.0);
    }
}

fn main() {
    let rounds = std::env::args().nth(1).map_or(9, |text| text.parse().expect("a number"));
    let folder = bench_servers::folder(CACHE_BYTES + MODEL_BYTES as u64);
    let folder = folder.path();
    fill(folder);
    let process = std::process::id().to_string();
    let pinning = Command::new("taskset").args(["-a", "-p", "-c", "1", &process]).output();
    assert!(pinning.expect("taskset, from util-linux").status.success());
    let all: Vec<_> = (0..rounds).map(|_| round(folder)).collect();
    let [alone, beside, factor, rate] =
        [0, 1, 2, 3].map(|column| median(all.iter().map(|figures| figures[column])));
    println!(
        "| p99 alone, us | beside the scrubber | times | it reads, MiB/s |\n|---|---|---|---|"
    );
    println!("| {alone:.0} | {beside:.0} | {factor:.2} | {rate:.0} |");
}

fn fill(folder: &Path) {
    let _node = Node::start(folder);
    fs::create_dir(folder.join("model")).expect("a folder");
    fs::write(folder.join("model/weights"), vec![1; MODEL_BYTES]).expect("room for a file");
    run(folder, "import model --as huggingface:org/model --keep forever");
    fs::remove_dir_all(folder.join("model")).expect("a folder");
    let mut connection = Connection::open(PORT);
    for number in 0..OBJECTS.hot {
        connection.put(&format!("/hot-{number}"), &[1; 1024]).expect("stored");
    }
}

/// Measures hits without the scrubber and then beside it. Returns the columns of the table.
fn round(folder: &Path) -> [f64; 4] {
    drop(fs::remove_file(folder.join("data/checks")));
    let _node = Node::start(folder);
    load::run(PORT, OBJECTS, false, 2);
    let alone = load::run(PORT, OBJECTS, false, SECONDS);
    assert!(scrubbed_mib(folder) == 0.0, "the scrubber has begun too early");
    let deadline = Instant::now() + Duration::from_secs(30);
    let mut before = 0.0;
    while before == 0.0 {
        assert!(Instant::now() < deadline, "the scrubber does not begin");
        load::run(PORT, OBJECTS, false, 1);
        before = scrubbed_mib(folder);
    }
    let beside = load::run(PORT, OBJECTS, false, SECONDS);
    let rate = (scrubbed_mib(folder) - before) / SECONDS as f64;
    eprintln!(
        "p99 {:.0} us alone, {:.0} us beside {rate:.0} MiB/s; the host took {:.1} and {:.1} %",
        alone.p99_us, beside.p99_us, alone.stolen_percent, beside.stolen_percent
    );
    [alone.p99_us, beside.p99_us, beside.p99_us / alone.p99_us, rate]
}

fn scrubbed_mib(folder: &Path) -> f64 {
    let stats = run(folder, "stat --json");
    let rest = stats.split_once("\"scrubbed_bytes\":").expect("a statistic").1;
    let digits = rest.split([',', '}']).next().unwrap_or_default();
    digits.parse::<f64>().expect("a number") / f64::from(1 << 20)
}

/// Returns the output of a command.
fn run(folder: &Path, words: &str) -> String {
    let mut command = Command::new(straightway());
    command.args(["--url", &format!("127.0.0.1:{PORT}"), "--admin-url", ADMIN]);
    let output = command.args(words.split(' ')).current_dir(folder).output().expect("it starts");
    assert!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}
