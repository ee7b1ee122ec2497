//! `cargo xtask test`: runs all steps in order, times each of them, and ends with one line of totals.
mod autobahn;
mod output;
mod package;
mod proxy;
mod quick;

use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::time::Instant;

use output::Seen;

use crate::ratchet;

/// Tests that CI may skip: the beginning of their `SKIP` line, and the reason.
const MAY_SKIP: &[(&str, &str)] = &[
    ("SKIP cargo-deny ", "takes minutes to build; run by those who release"),
    (
        "SKIP autobahn ",
        "the suite is written for Python 2.7; the same cases are tests of the codec",
    ),
    ("SKIP micromamba ", "Debian, PyPI and npm have no package of it"),
    ("SKIP miri ", "needs a nightly toolchain, which users need not have"),
    (
        "SKIP caching cases: ",
        "they are not part of the project; its own tests cover the same rules",
    ),
    ("SKIP cluster clocks: ", "time namespaces need root and a kernel that has them"),
    ("SKIP cluster upgrade: ", "needs the program of an earlier version (CONTRIBUTING.md)"),
    (
        "SKIP ratchet baseline: ",
        "each compiler has its own; `cargo xtask ratchet --accept` writes it",
    ),
    ("SKIP ratchet system: ", "without them, the node takes other ways than those of the baseline"),
    ("SKIP memory limit: ", "needs the rights to make a cgroup and a mount namespace"),
    ("SKIP soak memory limit: ", "needs the right to make a cgroup"),
    (
        "SKIP this system reads no whole folios",
        "needs Linux 5.18, pages of 4 KiB and transparent huge pages",
    ),
    ("SKIP this system does not send by vmsplice", "some sandboxes forbid the call"),
    ("SKIP the system counts no reads", "some systems do not tell what a thread read"),
    ("SKIP this processor has no VPCLMULQDQ", "the library computes all checksums there"),
    ("SKIP this system does not say which pages", "some systems do not tell it"),
];

/// A step: its name, and the function that runs it.
type Step = (&'static str, fn(&mut Tally, bool));

const STEPS: &[Step] = &[
    ("packages", packages),
    ("fmt", |tally, _| tally.cargo("fmt", &["fmt", "--all", "--check"], &[])),
    ("clippy", |tally, _| {
        let args =
            ["clippy", "--workspace", "--all-features", "--all-targets", "--", "-D", "warnings"];
        tally.cargo("clippy", &args, &[]);
    }),
    ("tests", tests),
    ("ratchet", |tally, _| ratchet(tally)),
    ("soak", |tally, _| soak(tally)),
    ("cases", |tally, _| proxy::cases(tally)),
    ("clients", |tally, _| proxy::clients(tally)),
    ("package", |tally, _| package::package(tally)),
    ("count", count),
    ("doctests", |tally, _| {
        tally.cargo("doctests", &[&["test", "--doc"][..], WHICH].concat(), &[]);
    }),
    ("doc", |tally, _| {
        let args =
            ["doc", "--workspace", "--all-features", "--no-deps", "--document-private-items"];
        tally.cargo("doc", &args, &[("RUSTDOCFLAGS", "-D warnings")]);
    }),
    ("loom", |tally, _| tally.tests("loom", LOOM, LOOM_ENVIRONMENT)),
    ("autobahn", autobahn),
    ("miri", miri),
    ("fuzz", |tally, _| fuzz(tally, "fuzz/Cargo.toml", FUZZ)),
    ("fuzz-node", |tally, _| fuzz_node(tally)),
    ("tidy", |tally, _| tally.note("tidy", crate::tidy::run(false))),
    ("deny", deny),
];

const LOOM: &[&str] =
    &["test", "--release", "--lib", "--package", "models", "--package", "straightway-buffer"];
const LOOM_ENVIRONMENT: &[(&str, &str)] =
    &[("RUSTFLAGS", "--cfg loom"), ("CARGO_TARGET_DIR", "target/loom")];

/// The tests of `--quick`.
const QUICK: Step = ("tests", |tally, _| quick::tests(tally));

/// The names of the steps, in order.
pub(crate) fn names() -> Vec<&'static str> {
    STEPS.iter().map(|(name, _)| *name).collect()
}

/// Runs the steps, or only one; `true` when all went well.
pub(crate) fn run(slow: bool, only: Option<&str>) -> bool {
    // Package managers and packages take minutes, and test more than the node. Fuzzing the node builds it a second time.
    let is_wanted = |name: &str| match only {
        Some(only) => only == name,
        None => !matches!(name, "package" | "fuzz-node") && (slow || name != "clients"),
    };
    run_steps(STEPS.iter().copied().filter(|(name, _)| is_wanted(name)), slow)
}

/// Runs what finds most faults soon after an edit; `true` when all went well.
pub(crate) fn run_quick() -> bool {
    let checks = STEPS.iter().copied().filter(|(name, _)| ["fmt", "clippy", "tidy"].contains(name));
    run_steps(checks.chain([QUICK]), false)
}

fn run_steps(steps: impl Iterator<Item = Step>, slow: bool) -> bool {
    let mut tally = Tally::default();
    for (name, step) in steps {
        println!("==> {name}");
        let started = Instant::now();
        step(&mut tally, slow);
        println!("==> {name} took {:.0} s", started.elapsed().as_secs_f64());
    }
    let ci = std::env::var_os("CI").is_some_and(|value| value == "true");
    let (lines, good) = tally.close(ci);
    for line in lines {
        println!("{line}");
    }
    good
}

#[derive(Debug, Default)]
struct Tally {
    passed: u64,
    failed: u64,
    ignored: u64,
    skips: BTreeSet<String>,
    /// The steps that failed, by name.
    broken: BTreeSet<&'static str>,
    /// Reasons for failures that a second run may not show again. They are repeated at the end of the output.
    details: Vec<String>,
}

impl Tally {
    /// Runs a check. It counts as one test, or as those that it reports.
    fn cargo(&mut self, name: &'static str, args: &[&str], environment: &[(&str, &str)]) {
        self.command(name, args, environment, true);
    }

    /// Runs tests. No test at all is a failure: a wrong cfg or name would hide them.
    fn tests(&mut self, name: &'static str, args: &[&str], environment: &[(&str, &str)]) {
        self.command(name, args, environment, false);
    }

    fn command(&mut self, name: &'static str, args: &[&str], set: &[(&str, &str)], bare: bool) {
        println!("cargo {}", args.join(" "));
        let mut command = crate::cargo();
        command.args(args).envs(set.iter().copied());
        let mut child = match command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn() {
            Ok(child) => child,
            Err(error) => {
                println!("{name} did not start: {error}");
                return self.note(name, false);
            }
        };
        let stderr = child.stderr.take();
        let errors = std::thread::spawn(move || {
            stderr.map(|pipe| output::follow(pipe, std::io::stderr())).unwrap_or_default()
        });
        let stdout = child.stdout.take();
        let mut seen =
            stdout.map(|pipe| output::follow(pipe, std::io::stdout())).unwrap_or_default();
        seen.add(errors.join().unwrap_or_default());
        self.take(name, seen, child.wait().is_ok_and(|status| status.success()), bare);
    }

    /// Counts the results of a command. `bare`: the command may succeed without a test.
    fn take(&mut self, name: &'static str, seen: Seen, good: bool, bare: bool) {
        self.passed += seen.passed;
        self.failed += seen.failed;
        self.ignored += seen.ignored;
        self.skips.extend(seen.skips);
        if !good {
            self.details.extend(seen.failures);
        }
        let ran = seen.passed + seen.failed > 0;
        if good && !ran {
            self.note(name, bare);
        } else if !good && seen.failed == 0 {
            // For example, it did not compile.
            self.note(name, false);
        } else if !good {
            self.broken.insert(name);
        }
    }

    fn note(&mut self, name: &'static str, good: bool) {
        if good {
            self.passed += 1;
        } else {
            self.failed += 1;
            self.broken.insert(name);
        }
    }

    /// The closing lines, and whether everything passed.
    fn close(mut self, ci: bool) -> (Vec<String>, bool) {
        let mut lines = Vec::new();
        for skip in &self.skips {
            let reason = MAY_SKIP.iter().find(|(start, _)| skip.starts_with(start));
            let why = reason.map_or("must not be skipped where CI runs", |(_, why)| why);
            lines.push(format!("{skip} ({why})"));
            self.failed += u64::from(ci && reason.is_none());
        }
        lines.append(&mut self.details);
        lines.extend(
            self.broken
                .iter()
                .map(|name| format!("FAILED {name}; again with: cargo xtask test --only {name}")),
        );
        let skipped = self.ignored + self.skips.len() as u64;
        lines.push(format!("{} passed, {} failed, {skipped} skipped", self.passed, self.failed));
        (lines, self.failed == 0)
    }
}

/// The output of a program, if it is installed and succeeds.
fn answers(program: &str, arguments: &str) -> Option<String> {
    let output =
        Command::new(program).args(arguments.split(' ')).stderr(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Programs that the tests call, each with its Debian package and its purpose.
const PROGRAMS: &[(&str, &str, &str)] = &[
    ("strace", "strace", "counts system calls"),
    ("valgrind", "valgrind", "counts instructions"),
    ("openssl", "openssl", "is a TLS client"),
    ("curl", "curl", "runs the examples of the manual"),
    ("tshark", "tshark", "reads what we capture"),
    ("ip", "iproute2", "makes network namespaces"),
    ("ping", "iputils-ping", "crosses the relay"),
    ("ethtool", "ethtool", "sets offloads of test cables"),
    ("apt-ftparchive", "apt-utils", "makes an apt repository"),
    ("c++", "g++", "builds the fuzzer's library"),
    ("chromium", "chromium", "shows the dashboard"),
    ("chromedriver", "chromium-driver", "acts on it"),
];

fn packages(tally: &mut Tally, _slow: bool) {
    install(tally, "packages", PROGRAMS);
}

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
    if answers("id", "-u").as_deref() != Some("0") {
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

/// The packages and features that tests are built with. The program that they start and kill is built with them, by the same
/// features: not everything twice. The models are built for loom, in a step of their own.
const WHICH: &[&str] = &["--workspace", "--all-features", "--exclude", "models"];

fn tests(tally: &mut Tally, slow: bool) {
    // The disk would otherwise write the programs during the first tests, and their nodes would pass it by. The run reports errors.
    if build_tests() {
        drop(Command::new("sync").status());
    }
    let environment: &[(&str, &str)] = if slow { &[("STRAIGHTWAY_SLOW", "1")] } else { &[] };
    let which = [WHICH, &["--no-fail-fast"]].concat();
    // Both runners are asked to show what passing tests print: the SKIP lines are among it.
    if answers("cargo-nextest", "--version").is_some() {
        let args = [&["nextest", "run"][..], &which, &["--success-output", "final"]].concat();
        tally.tests("tests", &args, environment);
    } else {
        // Some tests start examples. This runner does not build them, unlike the other one.
        tally.cargo("examples", &[&["build", "--examples"][..], WHICH].concat(), &[]);
        let targets = ["--lib", "--bins", "--tests", "--", "--show-output"];
        let args = [&["test"][..], &which, &targets].concat();
        tally.tests("tests", &args, environment);
    }
}

/// Builds the node and the examples as the step `tests` does, so that nothing is built twice.
fn build_tests() -> bool {
    proxy::succeeds(crate::cargo().args(["test", "--no-run", "--quiet"]).args(WHICH))
}

/// Runs the ratchet, on the program that the tests have built unless `options` name another one.
pub(crate) fn count_requests(options: ratchet::Options) -> ratchet::Outcome {
    let program = options.binary.or_else(|| build_tests().then(|| proxy::NODE.into()));
    program.map_or(ratchet::Outcome::Failed, |program| ratchet::run(&program, options.accept))
}

fn ratchet(tally: &mut Tally) {
    if let Some(missing) = ["valgrind", "openssl"].into_iter().find(|name| !is_installed(name)) {
        tally.skips.insert(format!("SKIP ratchet: {missing} is not installed"));
        return;
    }
    match count_requests(ratchet::Options::default()) {
        ratchet::Outcome::Passed => tally.note("ratchet", true),
        ratchet::Outcome::Failed => tally.note("ratchet", false),
        ratchet::Outcome::Skipped(line) => drop(tally.skips.insert(line)),
    }
}

/// One minute of `cargo xtask soak`, with the program that the tests have built.
fn soak(tally: &mut Tally) {
    if !build_tests() {
        return tally.note("soak", false);
    }
    let outcome = crate::soak::run(&crate::soak::Options::one_minute(proxy::NODE));
    tally.skips.extend(outcome.skip);
    tally.note("soak", outcome.failures.is_empty());
    tally.details.extend(outcome.failures);
}

/// The buffers' allocation counts again, without debug assertions, because the pool tracks its buffers with them. No other crate
/// has code that depends on them, and the optimiser adds no allocations.
fn count(tally: &mut Tally, _slow: bool) {
    let args = [
        "test",
        "--package=straightway-buffer",
        "--test=alloc_count",
        "--config=profile.dev.package.straightway-buffer.debug-assertions=false",
    ];
    tally.tests("count", &args, &[]);
}

/// Fuzz targets, and for how many seconds each runs here. To search for longer, build them with `--release` and run them by hand.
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
];
const FUZZ_SECONDS: u32 = 4;
/// Most inputs for a target, so that a faster machine does not reach inputs that no earlier run has tried.
const FUZZ_RUNS: u32 = 200_000;

/// Fuzz targets for the node. The ordinary tests run the same checks on seeded inputs.
const FUZZ_NODE: &[&str] = &["key", "digest", "settings", "rights", "request", "response"];

/// Fuzzes the node, with the versions of dependencies that the product has.
fn fuzz_node(tally: &mut Tally) {
    if let Err(error) = std::fs::copy("Cargo.lock", "fuzz/node/Cargo.lock") {
        println!("Cargo.lock could not be copied to fuzz/node: {error}");
        tally.note("fuzz-node", false);
        return;
    }
    fuzz(tally, "fuzz/node/Cargo.toml", FUZZ_NODE);
}

/// The coverage of the stable compiler.
const COVERAGE: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Ccodegen-units=1 --cfg fuzzing";
const FUZZ_ENVIRONMENT: &[(&str, &str)] =
    &[("RUSTFLAGS", COVERAGE), ("CARGO_TARGET_DIR", "target/fuzz")];

/// The target of the fuzzers. With `--target`, their flags do not apply to build scripts.
fn host() -> String {
    answers("rustc", "--print host-tuple").unwrap_or_default()
}

/// Builds the targets, and runs each of them on its corpus.
fn fuzz(tally: &mut Tally, manifest: &str, targets: &[&'static str]) {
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
        for (target, (good, said)) in together.iter().zip(runs) {
            // After a failure all output, otherwise only the number of executions.
            let shown = |line: &&str| !good || line.starts_with("stat::number_of_executed");
            said.lines().filter(shown).for_each(|line| println!("{target}: {line}"));
            let reason = said.lines().skip_while(|line| !line.contains("panicked at")).take(4);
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
        autobahn::Outcome::Skipped(line) => drop(tally.skips.insert(line)),
        autobahn::Outcome::Broken(why) => {
            println!("autobahn: {why}");
            tally.note("autobahn", false);
        }
        autobahn::Outcome::Judged(counts, failed) => {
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
fn miri(tally: &mut Tally, _slow: bool) {
    if answers("cargo", "+nightly miri --version").is_none() {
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
    let archives = ["--package", "straightway-codec", "--test", "hostile", "ten_thousand"];
    tally.tests("miri", &[&["+nightly", "miri", "test"][..], &archives].concat(), &trees);
}

fn deny(tally: &mut Tally, _slow: bool) {
    if answers("cargo-deny", "--version").is_some() {
        tally.cargo("deny", &["deny", "check"], &[]);
    } else {
        let skip = "SKIP cargo-deny is not installed; licences and advisories were not checked";
        tally.skips.insert(skip.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn closing(tally: Tally, ci: bool) -> (String, bool) {
        let (lines, good) = tally.close(ci);
        (lines.last().cloned().unwrap_or_default(), good)
    }

    #[test]
    fn a_check_counts_as_one_and_tests_as_many() {
        let mut tally = Tally::default();
        tally.take("fmt", Seen::default(), true, true);
        let seen = Seen { passed: 7, failed: 2, ignored: 1, ..Seen::default() };
        tally.take("tests", seen, false, false);
        assert_eq!(closing(tally, true), ("8 passed, 2 failed, 1 skipped".to_owned(), false));
    }

    #[test]
    fn what_fails_without_a_failed_test_is_a_failure() {
        let mut tally = Tally::default();
        tally.take("tests", Seen { passed: 7, ..Seen::default() }, false, false);
        assert_eq!(closing(tally, true), ("7 passed, 1 failed, 0 skipped".to_owned(), false));
    }

    #[test]
    fn tests_that_were_lost_are_a_failure() {
        let mut tally = Tally::default();
        tally.take("loom", Seen::default(), true, false);
        assert_eq!(closing(tally, true), ("0 passed, 1 failed, 0 skipped".to_owned(), false));
    }

    #[test]
    fn where_ci_runs_only_what_is_listed_may_be_skipped() {
        let with = |skip: &str| Tally { skips: [skip.to_owned()].into(), ..Tally::default() };
        assert!(closing(with("SKIP cargo-deny is not installed"), true).1);
        assert!(closing(with("SKIP no loop device here"), false).1);
        let (last, good) = closing(with("SKIP no loop device here"), true);
        assert_eq!((last.as_str(), good), ("0 passed, 1 failed, 1 skipped", false));
        assert!(!closing(with("SKIP what only speaks of cargo-deny "), true).1);
    }
}
