//! `cargo xtask test`: runs steps in order, each with a deadline, and ends with one line of totals.
mod autobahn;
mod chart;
mod clients;
mod deadline;
mod libraries;
mod lint_rest;
mod output;
mod package;
mod portable;
mod proxy;
mod quick;
mod tally;
mod upgrade;

use std::collections::BTreeSet;
use std::io;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tally::Tally;

use crate::ratchet;

/// How much a run checks. Each level includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// Without a flag: one build, and its tests.
    Tests,
    /// With `--ci`: also formatting, lints and the public cases for HTTP caches.
    Ci,
    /// With `--all`: also the long checks, such as the soak, loom and fuzzing.
    All,
    /// With `--slow`: also real clients, and the largest sizes of the tests.
    Slow,
}

#[derive(Clone, Copy)]
struct Step {
    name: &'static str,
    /// The lowest level that has this step. `None`: it runs only if it is named.
    level: Option<Level>,
    /// The step's deadline, which leaves time to build from nothing on two slow cores.
    minutes: u64,
    run: fn(&mut Tally, Level),
}

const fn step(
    name: &'static str,
    level: Option<Level>,
    minutes: u64,
    run: fn(&mut Tally, Level),
) -> Step {
    Step { name, level, minutes, run }
}

const STEPS: &[Step] = &[
    step("fmt", Some(Level::Ci), 5, |tally, _| {
        tally.cargo("fmt", &["fmt", "--all", "--check"], &[]);
    }),
    step("tidy", Some(Level::Ci), 5, |tally, _| tally.note("tidy", crate::tidy::run(false))),
    step("clippy", Some(Level::Ci), 45, |tally, _| clippy(tally)),
    step("packages", Some(Level::Tests), 20, |tally, _| install(tally, "packages", PROGRAMS)),
    step("tests", Some(Level::Tests), 70, tests),
    step("doctests", Some(Level::Tests), 30, |tally, _| {
        tally.cargo("doctests", &[&["test", "--doc"][..], WHICH].concat(), &[]);
    }),
    step("cases", Some(Level::Ci), 30, |tally, _| proxy::cases(tally)),
    step("lint-rest", Some(Level::Ci), 45, |tally, _| lint_rest::lint_rest(tally)),
    step("site", Some(Level::All), 30, |tally, _| site(tally)),
    step("ratchet", Some(Level::All), 30, |tally, _| ratchet(tally)),
    step("soak", Some(Level::All), 30, |tally, _| soak(tally)),
    step("count", Some(Level::All), 10, |tally, _| count(tally)),
    step("doc", Some(Level::All), 30, |tally, _| {
        let args =
            ["doc", "--workspace", "--all-features", "--no-deps", "--document-private-items"];
        tally.cargo("doc", &args, &[("RUSTDOCFLAGS", "-D warnings")]);
    }),
    step("loom", Some(Level::All), 20, |tally, _| {
        let args = [&["test", "--release", "--lib"], LOOM_PACKAGES].concat();
        tally.tests("loom", &args, LOOM_ENVIRONMENT);
    }),
    step("autobahn", Some(Level::All), 45, |tally, level| autobahn(tally, level == Level::Slow)),
    step("miri", Some(Level::All), 60, |tally, _| miri(tally)),
    step("asan", Some(Level::All), 40, |tally, _| asan(tally)),
    step("fuzz", Some(Level::All), 30, |tally, _| fuzz(tally, "fuzz/Cargo.toml", FUZZ)),
    step("portable", Some(Level::All), 45, |tally, _| portable::portable(tally)),
    step("libraries", Some(Level::All), 20, |tally, _| libraries::libraries(tally)),
    step("deny", Some(Level::All), 10, |tally, _| deny(tally)),
    step("clients", Some(Level::Slow), 90, |tally, _| clients::clients(tally)),
    // The step `tests` has these from the level `All` on.
    step("upgrade", None, 60, |tally, _| upgrade::upgrade(tally)),
    step("chart", None, 70, |tally, _| chart::chart(tally)),
    // Each of these builds the node a second time.
    step("package", None, 90, |tally, _| package::package(tally)),
    step("fuzz-node", None, 60, |tally, _| fuzz_node(tally)),
];

const LOOM_PACKAGES: &[&str] = &["--package=models", "--package=straightway-buffer"];
const LOOM_ENVIRONMENT: &[(&str, &str)] =
    &[("RUSTFLAGS", "--cfg loom"), ("CARGO_TARGET_DIR", "target/loom")];

/// The tests of `--quick`.
const QUICK: Step = step("tests", None, 45, |tally, _| quick::tests(tally));

/// The names of the steps, in order.
pub(crate) fn names() -> Vec<&'static str> {
    STEPS.iter().map(|step| step.name).collect()
}

/// Runs the steps of a level, or only the named ones; `true` when all went well.
pub(crate) fn run(level: Level, only: &[String]) -> bool {
    let is_wanted = |step: &Step| match only {
        [] => step.level.is_some_and(|lowest| lowest <= level),
        names => names.iter().any(|name| name == step.name),
    };
    run_steps(STEPS.iter().copied().filter(is_wanted), level)
}

/// Runs the checks that find most faults soon after an edit; `true` when all went well.
pub(crate) fn run_quick() -> bool {
    let checks =
        STEPS.iter().copied().filter(|step| ["fmt", "clippy", "tidy"].contains(&step.name));
    run_steps(checks.chain([QUICK]), Level::Tests)
}

fn run_steps(steps: impl Iterator<Item = Step>, level: Level) -> bool {
    let mut tally = Tally::default();
    for Step { name, minutes, run, .. } in steps {
        println!("==> {name}");
        let started = Instant::now();
        let minutes = if level >= Level::All { 2 * minutes } else { minutes };
        let results = deadline::within(Duration::from_mins(minutes), move || {
            let mut results = Tally::default();
            run(&mut results, level);
            results
        });
        println!("==> {name} took {:.0} s", started.elapsed().as_secs_f64());
        let Some(results) = results else {
            deadline::kill_descendants(std::process::id());
            tally.details.push(format!(
                "{name} gave no result within {minutes} minutes, so the run was stopped"
            ));
            tally.note(name, false);
            // Only the end of this process stops the step's thread.
            break;
        };
        tally.add(results);
    }
    let ci = std::env::var_os("CI").is_some_and(|value| value == "true");
    let (lines, good) = tally.close(ci);
    for line in lines {
        println!("{line}");
    }
    good
}

/// Runs a program and returns its trimmed output. Fails if it cannot be started or does not succeed.
fn output_of(program: &str, arguments: &str) -> io::Result<String> {
    let output = Command::new(program).args(arguments.split(' ')).stderr(Stdio::null()).output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("`{program} {arguments}`: {}", output.status)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn is_root() -> bool {
    output_of("id", "-u").is_ok_and(|user_id| user_id == "0")
}

/// Programs that the tests call, each with its Debian package and its purpose.
const PROGRAMS: &[(&str, &str, &str)] = &[
    ("ps", "procps", "finds the processes of a step that hangs"),
    ("strace", "strace", "counts system calls"),
    ("openssl", "openssl", "is a TLS client"),
    ("curl", "curl", "runs the examples of the manual"),
    ("python3", "python3", "runs the manual's script for OSV"),
    ("tshark", "tshark", "reads what we capture"),
    ("ip", "iproute2", "makes network namespaces"),
    ("ping", "iputils-ping", "crosses the relay"),
    ("ethtool", "ethtool", "sets offloads of test cables"),
    ("apt-ftparchive", "apt-utils", "makes an apt repository"),
    ("chromium", "chromium", "shows the dashboard"),
    ("chromedriver", "chromium-driver", "acts on it"),
];

fn is_installed(program: &str) -> bool {
    let found = Command::new("sh").args(["-c", &format!("command -v {program}")]).output();
    found.is_ok_and(|output| output.status.success())
}

/// Installs the Debian packages of those programs that are missing.
fn install(tally: &mut Tally, step: &'static str, programs: &[(&str, &str, &str)]) {
    let missing: Vec<_> = programs.iter().filter(|(program, ..)| !is_installed(program)).collect();
    if missing.is_empty() {
        return tally.note(step, true);
    }
    let packages: Vec<&str> = missing.iter().map(|(_, package, _)| *package).collect();
    if !is_root() {
        let list = packages.join(" ");
        tally.skips.insert(format!("SKIP {list}: not installed, and only root may install them"));
        return;
    }
    for (program, package, purpose) in missing {
        println!("installing {package} (apt-get install -y {package}): {program} {purpose}");
    }
    let apt = |args: &[&str]| {
        let mut command = Command::new("apt-get");
        // A mirror that does not answer is asked again, and another apt-get is waited for.
        command.args(["-o", "Acquire::Retries=5", "-o", "DPkg::Lock::Timeout=300"]);
        command.args(args).env("DEBIAN_FRONTEND", "noninteractive");
        command.status().is_ok_and(|status| status.success())
    };
    let install = |packages: &[&str]| {
        apt(&[&["install", "-y", "-q", "--no-install-recommends"][..], packages].concat())
    };
    // After an installation that was interrupted, for example by Ctrl-C, apt-get installs nothing until this has finished it.
    let _ = Command::new("dpkg")
        .args(["--configure", "-a"])
        .env("DEBIAN_FRONTEND", "noninteractive")
        .status();
    if !apt(&["update", "-q"]) {
        println!(
            "the lists of packages could not all be brought up to date; those that are there are tried"
        );
    }
    if install(&packages) {
        return tally.note(step, true);
    }
    // One package that this release of Debian lacks is enough for apt-get to install none.
    let failed: Vec<&str> = packages.into_iter().filter(|package| !install(&[*package])).collect();
    if failed.is_empty() {
        tally.note(step, true);
    } else {
        let list = failed.join(" ");
        tally.skips.insert(format!("SKIP {list}: could not be installed; see what apt-get said"));
    }
}

/// Lints all code. In `.ci/run`, clippy is the compiler, so the build of the tests is the check. The step `tests` adds the examples.
fn clippy(tally: &mut Tally) {
    let compiler_lints =
        std::env::var("RUSTC_WORKSPACE_WRAPPER").is_ok_and(|path| path.ends_with(".ci/clippy"));
    let args: &[&str] = if compiler_lints {
        &["test", "--no-run", "--workspace", "--all-features", "--tests", "--benches"]
    } else {
        &["clippy", "--workspace", "--all-features", "--all-targets", "--", "-D", "warnings"]
    };
    tally.cargo("clippy", args, &[]);
}

/// The packages and features that tests are built with. The program that they start and kill is built with them, by the same
/// features: not everything twice. The models are built for loom, in a step of their own.
const WHICH: &[&str] = &["--workspace", "--all-features", "--exclude", "models"];

fn tests(tally: &mut Tally, level: Level) {
    if !build_tests() {
        return tally.note("tests", false);
    }
    let previous = (level >= Level::All).then(|| upgrade::previous_release(tally)).flatten();
    flush_programs();
    let mut environment = Vec::from_iter(previous.as_deref().map(|path| (upgrade::VARIABLE, path)));
    environment.extend((level >= Level::All).then_some(("STRAIGHTWAY_ALL", "1")));
    environment.extend((level == Level::Slow).then_some(("STRAIGHTWAY_SLOW", "1")));
    let which = [WHICH, &["--no-fail-fast"]].concat();
    // Both runners are asked to show what passing tests print: the SKIP lines are among it.
    if output_of("cargo-nextest", "--version").is_ok() {
        // Two more than there are cores, because tests also wait for timers and the disk.
        let threads = (std::thread::available_parallelism().map_or(1, usize::from) + 2).to_string();
        let options = ["--success-output", "final", "--test-threads", &threads];
        let args = [&["nextest", "run"][..], &which, &options].concat();
        tally.tests("tests", &args, &environment);
    } else {
        // Some tests start examples. This runner does not build them, unlike the other one.
        tally.cargo("examples", &[&["build", "--examples"][..], WHICH].concat(), &[]);
        let targets = ["--lib", "--bins", "--tests", "--", "--show-output"];
        let args = [&["test"][..], &which, &targets].concat();
        tally.tests("tests", &args, &environment);
    }
}

/// Ten minutes of the simulated site, with seeds that no earlier run has tried unless `SITE_SEED` names the first.
fn site(tally: &mut Tally) {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let seed = std::env::var("SITE_SEED").unwrap_or_else(|_| since_epoch.as_millis().to_string());
    let environment = [("SITE_SEED", &*seed), ("SITE_MINUTES", "10")];
    let args = [&["nextest", "run"][..], WHICH, &["--profile=search", "--test=site"]].concat();
    tally.tests("site", &args, &environment);
}

/// Builds the node and the examples as the step `tests` does, so that nothing is built twice.
fn build_tests() -> bool {
    proxy::succeeds(crate::cargo().args(["test", "--no-run"]).args(WHICH))
}

/// Writes the build's output to the disk. That would otherwise happen during the first tests, whose nodes would bypass a disk so slow.
fn flush_programs() {
    drop(Command::new("sync").args(["--file-system", "target"]).status());
}

/// Runs the ratchet, on the program that the tests have built unless `options` name another one.
pub(crate) fn count_requests(options: ratchet::RatchetOptions) -> ratchet::RatchetOutcome {
    let program = options.binary.or_else(|| build_tests().then(|| proxy::NODE.into()));
    program
        .map_or(ratchet::RatchetOutcome::Failed, |program| ratchet::run(&program, options.accept))
}

fn ratchet(tally: &mut Tally) {
    install(tally, "ratchet", &[("valgrind", "valgrind", "counts instructions")]);
    if let Some(missing) = ["valgrind", "openssl"].into_iter().find(|name| !is_installed(name)) {
        tally.skips.insert(format!("SKIP ratchet: {missing} is not installed"));
        return;
    }
    match count_requests(ratchet::RatchetOptions::default()) {
        ratchet::RatchetOutcome::Passed => tally.note("ratchet", true),
        ratchet::RatchetOutcome::Failed => tally.note("ratchet", false),
        ratchet::RatchetOutcome::Skipped(line) => drop(tally.skips.insert(line)),
    }
}

/// One minute of `cargo xtask soak`, with the program that the tests have built.
fn soak(tally: &mut Tally) {
    if !build_tests() {
        return tally.note("soak", false);
    }
    let outcome = crate::soak::run(&crate::soak::SoakOptions::one_minute(proxy::NODE));
    tally.skips.extend(outcome.skip);
    tally.note("soak", outcome.failures.is_empty());
    tally.details.extend(outcome.failures);
}

/// The buffers' allocation counts again, without debug assertions, because the pool tracks its buffers with them. No other crate
/// has code that depends on them, and the optimiser adds no allocations.
fn count(tally: &mut Tally) {
    let args = [
        "test",
        "--package=straightway-buffer",
        "--test=alloc_count",
        "--config=profile.dev.package.straightway-buffer.debug-assertions=false",
    ];
    tally.tests("count", &args, &[]);
}

/// The fuzz targets, which run for [`FUZZ_SECONDS`] each. To search for longer, build them with `--release` and run them by hand.
const FUZZ: &[&str] = &[
    "frame",
    "reassemble",
    "overlay",
    "pcap",
    "pcapng",
    "websocket",
    "archive",
    "raft",
    "wire",
    "cache_file",
    "stored",
    "document",
    "presets",
    "bundle",
    "package",
    "locks",
    "repodata",
    "debian",
    "s3",
];
const FUZZ_SECONDS: u32 = 4;
/// The maximum number of inputs for a target, so that a faster machine does not reach inputs that no earlier run has tried.
const FUZZ_RUNS: u32 = 200_000;

/// Fuzz targets for the node. The ordinary tests run the same checks on seeded inputs.
const FUZZ_NODE: &[&str] = &["key", "digest", "settings", "rights", "request", "response"];

const FUZZER_COMPILER: (&str, &str, &str) = ("c++", "g++", "builds the fuzzer's library");

fn fuzz_node(tally: &mut Tally) {
    if lock_node_fuzzers(tally, "fuzz-node") {
        fuzz(tally, "fuzz/node/Cargo.toml", FUZZ_NODE);
    }
}

/// Gives the node's fuzzers the versions of dependencies that the product has. If that fails, so does `step`.
fn lock_node_fuzzers(tally: &mut Tally, step: &'static str) -> bool {
    let copied = std::fs::copy("Cargo.lock", "fuzz/node/Cargo.lock");
    if let Err(error) = &copied {
        println!("Cargo.lock could not be copied to fuzz/node: {error}");
        tally.note(step, false);
    }
    copied.is_ok()
}

/// The flags that make the stable compiler instrument code for coverage.
const COVERAGE: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Ccodegen-units=1 --cfg fuzzing";
const FUZZ_ENVIRONMENT: &[(&str, &str)] =
    &[("RUSTFLAGS", COVERAGE), ("CARGO_TARGET_DIR", "target/fuzz")];

/// The target of the fuzzers and the sanitizer. With `--target`, their flags do not apply to build scripts.
fn host() -> String {
    output_of("rustc", "--print host-tuple").unwrap_or_default()
}

/// Builds the targets, and runs each of them on its corpus.
fn fuzz(tally: &mut Tally, manifest: &str, targets: &[&'static str]) {
    install(tally, "fuzz", &[FUZZER_COMPILER]);
    let host = host();
    let build = ["build", "--manifest-path", manifest, "--target", &host];
    tally.cargo("fuzz build", &build, FUZZ_ENVIRONMENT);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    for together in targets.chunks(cores) {
        let runs: Vec<_> = std::thread::scope(|scope| {
            let threads: Vec<_> =
                together.iter().map(|target| scope.spawn(|| run_fuzzer(&host, target))).collect();
            threads.into_iter().map(|thread| thread.join().unwrap_or_default()).collect()
        });
        for (target, (good, stderr)) in together.iter().zip(runs) {
            // After a failure all output, otherwise only the number of executions.
            let shown = |line: &&str| !good || line.starts_with("stat::number_of_executed");
            stderr.lines().filter(shown).for_each(|line| println!("{target}: {line}"));
            let reason = stderr.lines().skip_while(|line| !line.contains("panicked at")).take(4);
            tally.details.extend(reason.filter(|_| !good).map(|line| format!("{target}: {line}")));
            tally.note(target, good);
        }
    }
}

/// Whether the target has found nothing, and its output. `FUZZ_SEED` chooses other inputs than the usual ones.
fn run_fuzzer(host: &str, target: &str) -> (bool, String) {
    let seed = std::env::var("FUZZ_SEED").unwrap_or_else(|_| "1".to_owned());
    // Named one by one, because the order in a folder differs between machines, and the fuzzer would add to it.
    let corpus = std::fs::read_dir(format!("fuzz/corpus/{target}")).into_iter().flatten().flatten();
    let corpus: BTreeSet<_> = corpus.map(|file| file.path().display().to_string()).collect();
    let run = std::fs::create_dir_all("target/fuzz/found").and_then(|()| {
        Command::new(format!("target/fuzz/{host}/debug/{target}"))
            .args(
                (!corpus.is_empty())
                    .then(|| format!("-seed_inputs={}", Vec::from_iter(corpus).join(","))),
            )
            .args([format!("-seed={seed}"), format!("-runs={FUZZ_RUNS}")])
            .arg(format!("-max_total_time={FUZZ_SECONDS}"))
            .arg(format!("-artifact_prefix=target/fuzz/found/{target}-"))
            .args(["-max_len=2048", "-print_final_stats=1", "-verbosity=0"])
            .output()
    });
    match run {
        Ok(output) => {
            (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
        }
        Err(error) => (false, error.to_string()),
    }
}

/// The Autobahn suite, if a Python for it is installed.
fn autobahn(tally: &mut Tally, slow: bool) {
    match autobahn::run(slow) {
        autobahn::AutobahnOutcome::Skipped(line) => drop(tally.skips.insert(line)),
        autobahn::AutobahnOutcome::Broken(why) => {
            println!("autobahn: {why}");
            tally.note("autobahn", false);
        }
        autobahn::AutobahnOutcome::Judged(counts, failed) => {
            println!("autobahn: {counts:?}");
            for case in &failed {
                println!("autobahn: {case}");
            }
            tally.passed += counts.values().sum::<usize>() as u64 - failed.len() as u64;
            tally.failed += failed.len() as u64;
            if !failed.is_empty() {
                tally.broken.insert("autobahn");
            }
        }
    }
}

/// Runs the unsafe code of the pool under Miri, if it is installed.
fn miri(tally: &mut Tally) {
    if output_of("cargo", "+nightly miri --version").is_err() {
        let skip = "SKIP miri is not installed (rustup +nightly component add miri rust-src)";
        tally.skips.insert(skip.to_owned());
        return;
    }
    let environment = [
        ("MIRIFLAGS", "-Zmiri-disable-isolation -Zmiri-strict-provenance"),
        ("CARGO_TARGET_DIR", "target/miri"),
        ("PROPTEST_CASES", "4"),
    ];
    let tests = ["--package", "straightway-buffer", "--test", "presets", "--test", "alloc_count"];
    tally.tests("miri", &[&["+nightly", "miri", "test"][..], &tests].concat(), &environment);
    // Validated access to corrupted archives. rkyv's relative pointers leave the field that contains them, which only the newer
    // aliasing model (tree borrows) allows.
    let trees = [
        ("MIRIFLAGS", "-Zmiri-disable-isolation -Zmiri-tree-borrows"),
        environment[1],
        environment[2],
    ];
    let archives = ["--package", "straightway-codec", "--test", "codec", "hostile::ten_thousand"];
    tally.tests("miri", &[&["+nightly", "miri", "test"][..], &archives].concat(), &trees);
}

/// Runs the tests of the three crates with unsafe code under AddressSanitizer, which also covers the system calls that Miri lacks.
fn asan(tally: &mut Tally) {
    let environment = [
        // Tests ask for more memory than exists, and expect an error.
        ("ASAN_OPTIONS", "allocator_may_return_null=1"),
        ("RUSTC_BOOTSTRAP", "1"),
        ("RUSTFLAGS", "-Zsanitizer=address"),
        ("CARGO_TARGET_DIR", "target/asan"),
    ];
    let packages = ["--package=straightway-buffer", "--package=straightway-packet"];
    let host = host();
    let targets = ["--all-features", "--lib", "--tests", "--target", &host];
    tally.tests("asan", &[&["test"][..], &packages, &targets].concat(), &environment);

    let cache = [
        "test",
        "--package=straightway-cache",
        // Shortens the build.
        "--config=profile.dev.package.straightway-cache.opt-level=0",
        "--target",
        &host,
    ];
    // Of the unit tests, only those of `sys` and its main users, because the simulators are slow and have no real disk.
    let units = "--lib -- cache:: device:: frames:: io:: memory:: read:: sys:: table::";
    for tests in ["--test=cache", units] {
        let args: Vec<_> = cache.into_iter().chain(tests.split(' ')).collect();
        tally.tests("asan", &args, &environment);
    }
}

fn deny(tally: &mut Tally) {
    if output_of("cargo-deny", "--version").is_ok() {
        tally.cargo("deny", &["deny", "check"], &[]);
    } else {
        let skip = "SKIP cargo-deny is not installed; licences and advisories were not checked";
        tally.skips.insert(skip.to_owned());
    }
}
