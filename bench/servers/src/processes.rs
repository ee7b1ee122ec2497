//! Servers as processes: started on core 0, measured and stopped with all below them.
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A program on core 0, with nothing to read and nowhere to write.
pub fn pinned(program: &str) -> Command {
    let mut command = Command::new("taskset");
    command.args(["-c", "0", program]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

/// Starts a node, and waits until it is ready.
pub fn ready(node: &mut Command) -> Child {
    let mut child = node.stdout(Stdio::piped()).spawn().expect("cargo build --release first");
    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
    assert!(lines.any(|line| line == "READY"), "the node did not start: {node:?}");
    std::thread::spawn(move || lines.for_each(drop));
    child
}

/// Stops a server and all that it started.
pub fn stop(child: &mut Child) {
    // Asked first: a master that is alive starts a killed worker again.
    let all = tree(child.id());
    signal("-TERM", child.id());
    let asked = Instant::now();
    while asked.elapsed() < Duration::from_secs(3) && !matches!(child.try_wait(), Ok(Some(_))) {
        std::thread::sleep(Duration::from_millis(20));
    }
    for pid in all {
        signal("-9", pid);
    }
    drop(child.wait());
}

fn signal(which: &str, pid: u32) {
    drop(Command::new("kill").args([which, &pid.to_string()]).stderr(Stdio::null()).status());
}

/// A process and all below it.
fn tree(root: u32) -> Vec<u32> {
    let mut all = vec![root];
    let mut next = 0;
    while next < all.len() {
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", all[next])).unwrap_or_default();
        all.extend(children.split_whitespace().filter_map(|pid| pid.parse::<u32>().ok()));
        next += 1;
    }
    all
}

/// Microseconds that a process and all below it have spent, in their own code and in the kernel's.
pub fn cpu_us(root: u32) -> f64 {
    let ticks = |pid: u32| -> Option<u64> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let fields: Vec<&str> = stat.rsplit(") ").next()?.split(' ').collect();
        Some(fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?)
    };
    // A tick is 10 ms on every Linux in use.
    tree(root).into_iter().filter_map(ticks).sum::<u64>() as f64 * 10_000.0
}

pub fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}
