//! Servers as processes: started, and stopped with all below them.
use std::fs;
use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Starts a node, and waits until it is ready.
pub fn ready(node: &mut Command) -> Child {
    let mut child = node.stdout(Stdio::piped()).spawn().expect("cargo build --release first");
    let mut lines =
        BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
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
pub fn tree(root: u32) -> Vec<u32> {
    let mut all = vec![root];
    let mut next = 0;
    while next < all.len() {
        for thread in
            fs::read_dir(format!("/proc/{}/task", all[next])).into_iter().flatten().flatten()
        {
            let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            all.extend(children.split_whitespace().filter_map(|pid| pid.parse::<u32>().ok()));
        }
        next += 1;
    }
    all
}

/// The anonymous resident memory of a process, which leaves out the page cache.
pub fn anonymous_kib(pid: u32) -> io::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse().ok())
        .ok_or_else(|| io::Error::other("the process has ended"))
}

/// The middle value; the upper one of two.
pub fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}
