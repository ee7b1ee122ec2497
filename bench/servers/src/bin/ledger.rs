//! What the ledger costs as a site grows: to keep and export packages, to remove one model among many, to start, and to idle.
//!
//! CPU time is that of the node, from the start of a command until the node is idle again. The only argument is the smaller number of
//! packages (1,000). There are ten times as many models at the removal, and a hundred times as many at the start.
use std::fs;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use bench_servers::{processes, straightway};
use straightway_mirrors::bundle::{END_OF_ARCHIVE, EntryName, LayoutWriter, padding};
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordedFile};
use straightway_mirrors::{Algorithm, Digest};
use straightway_testing::origin::{Asked, Origin, Reply};

const ADDRESS: &str = "127.0.0.1:18401";
const ADMIN: &str = "127.0.0.1:18402";
const CACHE_BYTES: u64 = 4 << 30;
/// The node counts as idle once it has used no CPU time for this long.
const REST: Duration = Duration::from_millis(500);
/// The node pauses between two checks of kept files, so it may look idle for this long before it checks new keeps.
const CHECK_PAUSE: Duration = Duration::from_secs(20);
/// The scrubber has begun this long after a start.
const FIRST_SCRUB: Duration = Duration::from_secs(20);
const IDLE_TIME: Duration = Duration::from_mins(1);

/// A running node; stopped when dropped.
struct Node(Child);

impl Node {
    fn start(folder: &Path, mirror: &[&str]) -> Self {
        let size = CACHE_BYTES.to_string();
        let args = ["serve", "--listen", ADDRESS, "--admin", ADMIN, "--size", &size];
        Self(processes::ready(
            Command::new(straightway()).args(args).args(mirror).current_dir(folder),
        ))
    }

    /// Runs a command, and returns the node's CPU time for it in seconds.
    fn run(&self, folder: &Path, words: &str) -> f64 {
        let before = self.cpu_seconds_at_rest();
        let mut command = Command::new(straightway());
        command
            .args(["--url", ADDRESS, "--admin-url", ADMIN])
            .args(words.split(' '))
            .current_dir(folder);
        let output = command.output().expect("it starts");
        assert!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
        self.cpu_seconds_at_rest() - before
    }

    fn cpu_seconds_at_rest(&self) -> f64 {
        let mut ticks = self.cpu_ticks();
        loop {
            std::thread::sleep(REST);
            let earlier = std::mem::replace(&mut ticks, self.cpu_ticks());
            // Its timers take a tick now and then.
            if ticks <= earlier + 1 {
                return f64::from(ticks) / 100.0;
            }
        }
    }

    fn cpu_ticks(&self) -> u32 {
        let stat =
            fs::read_to_string(format!("/proc/{}/stat", self.0.id())).expect("Linux reports it");
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        fields.skip(11).take(2).map(|ticks| ticks.parse::<u32>().expect("a number")).sum()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        processes::stop(&mut self.0);
    }
}

fn main() {
    let packages = std::env::args().nth(1).map_or(1000, |text| text.parse().expect("a number"));
    println!("| step | versions | node's CPU time, s |\n|---|---|---|");
    for count in [packages, 10 * packages] {
        keep_and_export(count);
    }
    remove_and_start(10 * packages);
}

fn keep_and_export(count: usize) {
    let folder = bench_servers::folder(CACHE_BYTES);
    let folder = folder.path();
    let registry = Origin::unrecorded(package);
    let node = Node::start(folder, &["--mirror", &format!("npm={}", registry.url())]);
    let entries: Vec<_> = (0..count)
        .map(|number| format!(r#""node_modules/p{number}":{{"version":"1.0.0"}}"#))
        .collect();
    let lock = format!(r#"{{"lockfileVersion":3,"packages":{{{}}}}}"#, entries.join(","));
    fs::write(folder.join("package-lock.json"), lock).expect("room for a file");
    let measure = |words: &str| {
        let seconds = node.run(folder, &format!("{words} --file package-lock.json"));
        println!("| `{words}` | {count} | {seconds:.2} |");
    };
    measure("warm --keep forever");
    let before = node.cpu_seconds_at_rest();
    std::thread::sleep(CHECK_PAUSE);
    println!(
        "| later checks of the keeps | {count} | {:.2} |",
        node.cpu_seconds_at_rest() - before
    );
    measure("export -o bundle.tar");
}

fn remove_and_start(in_a_bundle: usize) {
    let folder = bench_servers::folder(CACHE_BYTES);
    let folder = folder.path();
    let hub = Origin::unrecorded(package);
    let route = format!("huggingface={}", hub.url());
    let mirror = ["--offline", "--mirror", &route];
    let node = Node::start(folder, &mirror);
    for bundle in 0..10 {
        fs::write(
            folder.join("bundle.tar"),
            models(bundle * in_a_bundle..(bundle + 1) * in_a_bundle),
        )
        .expect("room for a file");
        let seconds = node.run(folder, "import bundle.tar --keep forever");
        if bundle == 0 || bundle == 9 {
            println!(
                "| `import --keep` beside {} others | {in_a_bundle} | {seconds:.2} |",
                bundle * in_a_bundle
            );
        }
        if bundle == 0 {
            let removal_seconds =
                (0..5).map(|number| node.run(folder, &format!("rm huggingface:org/m{number}")));
            println!("| `rm` of one | {in_a_bundle} | {:.2} |", processes::median(removal_seconds));
        }
    }
    drop(node);
    let began = Instant::now();
    let node = Node::start(folder, &mirror);
    let memory = processes::anonymous_kib(node.0.id()).expect("Linux reports it") / 1024;
    println!(
        "\nA start with {} kept versions takes {:.1?}, and {memory} MiB of memory.",
        10 * in_a_bundle,
        began.elapsed()
    );
    let at_start = f64::from(node.cpu_ticks()) / 100.0;
    std::thread::sleep(FIRST_SCRUB);
    let at_rest = node.cpu_seconds_at_rest();
    println!(
        "Health and the first scrub take {:.1} s of CPU time, and end after {:.0?}.",
        at_rest - at_start,
        began.elapsed()
    );
    std::thread::sleep(IDLE_TIME);
    let cores = (f64::from(node.cpu_ticks()) / 100.0 - at_rest) / IDLE_TIME.as_secs_f64();
    println!("The idle node then takes {cores:.3} cores.");
}

/// The registry's reply to a request. Each package has one version with a tiny tarball.
fn package(asked: &Asked) -> Reply {
    let name = asked.target.trim_start_matches('/');
    if name.contains("/-/") {
        return Reply::ok(name.to_owned());
    }
    let tarball =
        format!("http://{}/{name}/-/{name}-1.0.0.tgz", asked.field("host").unwrap_or_default());
    let version =
        format!(r#"{{"name":"{name}","version":"1.0.0","dist":{{"tarball":"{tarball}"}}}}"#);
    let document = format!(
        r#"{{"name":"{name}","dist-tags":{{"latest":"1.0.0"}},"versions":{{"1.0.0":{version}}}}}"#
    );
    Reply::ok(document).with("content-type: application/json")
}

/// A bundle of models with one tiny file each.
fn models(numbers: std::ops::Range<usize>) -> Vec<u8> {
    let mut layout = LayoutWriter::default();
    let mut bodies = std::collections::HashMap::new();
    for number in numbers {
        let body = format!("weights of model {number}");
        let hash = ring::digest::digest(&ring::digest::SHA256, body.as_bytes());
        let hex: String = hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        let digest = Digest::from_hex(Algorithm::Sha256, &hex).expect("a digest");
        let file = RecordedFile {
            blob: Some(hex.clone()),
            ..RecordedFile::new("weights".to_owned(), body.len() as u64, digest)
        };
        let model = ArtifactRecord::new(
            RecordKind::HuggingFace,
            format!("org/m{number}"),
            hex[..40].to_owned(),
        );
        layout
            .add_artifact(ArtifactRecord {
                tags: ["main".to_owned()].into(),
                files: vec![file],
                ..model
            })
            .expect("a model");
        bodies.insert(hex, body);
    }
    let contents = layout.finish().expect("a bundle");
    let mut bytes = contents.head();
    for blob in &contents.blobs {
        bytes.extend(EntryName::Blob(blob.hex.clone()).header(blob.len));
        bytes.extend([bodies[&blob.hex].as_bytes(), padding(blob.len)].concat());
    }
    bytes.extend(END_OF_ARCHIVE);
    bytes
}
