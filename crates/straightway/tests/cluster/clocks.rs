//! Clocks that jump or differ between machines. Leases depend on each machine's own boot clock only, never on the wall clock or on
//! another machine's clock.
#![cfg(target_os = "linux")]
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use straightway_testing::skips_long_test;

use crate::nodes::{Nodes, PATIENCE, Setup, insist};

const DAY: i64 = 86_400;
/// More than a lease and its margin.
const A_LEASE: Duration = Duration::from_millis(2500);

/// The library that makes a process's wall clock jump. `None`, with a visible reason, where no C compiler is.
fn wall_clock(folder: &Path) -> Option<String> {
    let source = folder.join("wall_clock.c");
    let library = folder.join("wall_clock.so");
    std::fs::write(&source, include_str!("wall_clock.c")).expect("written");
    let mut made = Command::new("cc");
    made.args(["-shared", "-fPIC", "-O1", "-o"]).args([&library, &source]);
    match made.status() {
        Ok(status) if status.success() => Some(library.to_str().expect("text").to_owned()),
        other => {
            println!("SKIP wall clock: one that jumps needs a C compiler: {other:?}");
            None
        }
    }
}

fn served_everywhere(nodes: &Nodes, path: &str, body: &[u8]) {
    for at in nodes.running() {
        nodes.wait_for("it is served", |nodes| {
            let answer = nodes.client(at).get(path).expect("an answer");
            answer.status == 200 && answer.body == body
        });
    }
}

fn gone_everywhere(nodes: &Nodes, path: &str) {
    for at in nodes.running() {
        nodes.assert_gone(at, path, &[]);
    }
}

fn leases_held(nodes: &Nodes) {
    for at in nodes.running() {
        nodes.wait_for("it holds a lease", |nodes| {
            nodes.status(at).is_some_and(|status| status["lease"]["held"] == true)
        });
    }
}

/// Asserts that a node's wall clock is `jump` seconds ahead of this one, by the dates of its answer for an object that it has just stored.
fn is_ahead(nodes: &Nodes, at: usize, jump: i64) {
    let seconds = |time: SystemTime| {
        let since = time.duration_since(SystemTime::UNIX_EPOCH).expect("after 1970");
        i64::try_from(since.as_secs()).expect("not that late")
    };
    let began = seconds(SystemTime::now());
    // A key of its own: a version that follows one with a later date is given a later date as well.
    let path = format!("/clock/{jump}");
    insist("a put", || nodes.client(at).put(&path, b"tick"));
    let answer = nodes.get(at, &path, &[]);
    let ended = seconds(SystemTime::now());
    // A clock of the kernel's that is read cheaply is a moment behind.
    let expected = began + jump - 1..=ended + jump;
    for name in ["last-modified", "date"] {
        let date = answer.header(name).expect("a date");
        let date = seconds(httpdate::parse_http_date(date).expect("a date"));
        assert!(expected.contains(&date), "{name} of node {at}: {date}, not {expected:?}");
    }
}

#[test]
fn wall_clocks_that_jump() {
    if skips_long_test() {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let Some(library) = wall_clock(folder.path()) else { return };
    let clocks: Vec<_> = (0..3).map(|at| folder.path().join(format!("clock{at}"))).collect();
    let files: Vec<_> = clocks
        .iter()
        .map(|path| {
            std::fs::write(path, [0; 8]).expect("written");
            std::fs::File::options().write(true).open(path).expect("opened")
        })
        .collect();
    let setups = clocks.iter().map(|clock| Setup {
        env: vec![
            ("LD_PRELOAD".to_owned(), library.clone()),
            ("WALL_CLOCK".to_owned(), clock.to_str().expect("text").to_owned()),
        ],
        ..Setup::default()
    });
    let nodes = Nodes::start_as(3, &[], setups.collect());
    insist("a put", || nodes.client(0).put("/kept", b"kept"));
    served_everywhere(&nodes, "/kept", b"kept");
    for (round, jump) in [400 * DAY, -800 * DAY, 20].into_iter().enumerate() {
        let leader = nodes.wait_for_leader();
        let term = nodes.status(leader).expect("it answers")["term"].clone();
        // The leader's clock jumps first. Then a follower's clock jumps in the opposite direction.
        for (at, jump) in [(leader, jump), ((leader + 1) % 3, -jump)] {
            files[at].write_all_at(&jump.to_ne_bytes(), 0).expect("written");
            is_ahead(&nodes, at, jump);
            let path = format!("/jump/{round}/{at}");
            insist("a put", || nodes.client(at).put(&path, b"put"));
            served_everywhere(&nodes, &path, b"put");
            insist("a purge", || {
                nodes.client((at + 1) % 3).request("PURGE", &path, &[], None).map(|a| a.status)
            });
            gone_everywhere(&nodes, &path);
        }
        // Leases go on being renewed, and what they cover is served by all.
        let until = Instant::now() + A_LEASE;
        while Instant::now() < until {
            served_everywhere(&nodes, "/kept", b"kept");
        }
        leases_held(&nodes);
        let later = nodes.status(nodes.wait_for_leader()).expect("it answers")["term"].clone();
        println!("a jump of {jump} s: term {term} before, {later} after");
    }
}

/// Runs a node with its boot clock and monotonic clock ahead by these numbers of seconds.
fn shifted(boot: u64, monotonic: u64) -> Setup {
    let offsets = [format!("--boottime={boot}"), format!("--monotonic={monotonic}")];
    let wrapper = ["unshare", "--time", "--fork", "--kill-child"].map(str::to_owned);
    Setup { wrapper: wrapper.into_iter().chain(offsets).collect(), ..Setup::default() }
}

#[test]
fn boot_clocks_that_have_nothing_in_common() {
    let able = Command::new("unshare").args(["--time", "--fork", "--boottime=5", "true"]).status();
    if !able.as_ref().is_ok_and(std::process::ExitStatus::success) {
        println!(
            "SKIP cluster clocks: time namespaces need root and a kernel that has them: {able:?}"
        );
        return;
    }
    // Nothing, three years, ten years.
    let setups = vec![Setup::default(), shifted(100_000_000, 3_000_000), shifted(300_000_000, 7)];
    let mut nodes = Nodes::start_as(3, &[], setups);
    insist("a put", || nodes.client(0).put("/kept", b"kept"));
    for round in 0..2 {
        let path = format!("/purged/{round}");
        insist("a put", || nodes.client(1).put(&path, b"put"));
        served_everywhere(&nodes, &path, b"put");
        served_everywhere(&nodes, "/kept", b"kept");
        leases_held(&nodes);
        insist("a purge", || {
            nodes.client(2).request("PURGE", &path, &[], None).map(|answer| answer.status)
        });
        gone_everywhere(&nodes, &path);
        if round == 0 {
            // The clock is earlier after the restart, so a lease from the previous run would last for years.
            nodes.kill(2);
            nodes.setups[2] = shifted(20, 20);
            // The previous process exits shortly after its parent.
            let deadline = Instant::now() + PATIENCE;
            while let Err(error) = nodes.try_restart(2) {
                assert!(Instant::now() < deadline, "{error}");
            }
        }
    }
}
