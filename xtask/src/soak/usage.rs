//! Samples memory, descriptors and threads of the long-lived node, and checks that they stay flat.
use std::fs::{self, DirEntry};
use std::io;
use std::ops::Range;
use std::time::Duration;

use straightway_testing::process_status;

use super::node::SoakNode;
use super::report::Report;

const SAMPLES: u32 = 240;
/// Every sample with a multiple of this number is printed.
const PRINTED: usize = 20;
/// Pools, tables and the history of events fill during the first minutes of a process.
const WARM_AFTER: Duration = Duration::from_mins(10);
/// The anonymous memory that the README promises for a node with a cache of up to 1 GiB, without the tables of its mirrors.
const MAX_MIB: u64 = 150;

/// Anonymous memory in MiB, open descriptors, threads.
type UsageSample = [u64; 3];
const NAMES: [&str; 3] = ["MiB of anonymous memory", "descriptors", "threads"];

/// Samples the node, and reports growth. `long_life` is the part of the run in which the node is not restarted.
pub(super) fn watch(node: &SoakNode, long_life: &Range<f64>, report: &Report) {
    let mut samples = Vec::new();
    while report.pause(report.duration / SAMPLES) {
        let is_long_lived = long_life.contains(&report.progress());
        let Some(Ok(sample)) = node.pid().filter(|_| is_long_lived).map(sample) else { continue };
        if samples.len() % PRINTED == 0 {
            let values: Vec<_> =
                sample.iter().zip(NAMES).map(|(value, name)| format!("{value:3} {name}")).collect();
            report.say(format_args!("{:7} {}", node.name, values.join(", ")));
        }
        samples.push(sample);
    }
    let peak = samples.iter().map(|[memory, ..]| *memory).max().unwrap_or_default();
    let line = format!("{:7} {peak} {} at its peak", node.name, NAMES[0]);
    if peak < super::crowd::mirror_memory_mib(report.duration).unwrap_or(MAX_MIB) {
        report.say(line);
    } else {
        report.violation("too much memory", line);
    }
    // A quarter of a short run is one burst of load, for which a node opens connections and starts threads that hash.
    let slack = if report.duration < WARM_AFTER { [64, 64, 8] } else { [8, 24, 2] };
    for (column, name) in NAMES.iter().enumerate() {
        let values: Vec<u64> = samples.iter().map(|sample| sample[column]).collect();
        let Some((early, late)) = medians(&values) else {
            return report.violation("too few samples", &node.name);
        };
        let line = format!(
            "{:7} {early} {name} in the second quarter of its life, {late} in the last",
            node.name
        );
        if is_flat(early, late, slack[column]) {
            report.say(line);
        } else {
            report.violation("growth", line);
        }
    }
}

fn sample(pid: u32) -> io::Result<UsageSample> {
    let number = |name| process_status(pid, name)?.trim_end_matches(" kB").parse::<u64>().ok();
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64;
    // The kernel starts and ends the workers of io_uring as the disk's speed varies.
    let is_own = |task: &DirEntry| {
        fs::read_to_string(task.path().join("comm")).is_ok_and(|name| !name.starts_with("iou-wrk"))
    };
    let threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten().filter(is_own).count();
    let memory_kib = number("RssAnon").ok_or_else(|| io::Error::other("the process has ended"))?;
    Ok([memory_kib >> 10, descriptors, threads as u64])
}

/// The medians of the second quarter and of the last one. The first quarter is the warm-up.
fn medians(values: &[u64]) -> Option<(u64, u64)> {
    let median = |values: &[u64]| {
        let mut sorted = values.to_vec();
        sorted.sort_unstable();
        sorted.get(sorted.len() / 2).copied()
    };
    let quarter = values.len() / 4;
    median(&values[quarter..2 * quarter]).zip(median(&values[values.len() - quarter..]))
}

fn is_flat(early: u64, late: u64, slack: u64) -> bool {
    late <= early + early / 10 + slack
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leak_is_growth_but_a_warm_up_or_a_peak_is_not() {
        let flat = |value: fn(u64) -> u64| {
            let (early, late) = medians(&(0..100).map(value).collect::<Vec<_>>()).unwrap();
            is_flat(early, late, 8)
        };
        assert!(flat(|n| (3 * n).min(60)));
        assert!(flat(|n| if n > 95 { 200 } else { 60 }));
        assert!(!flat(|n| 60 + n / 2));
        assert_eq!(medians(&[1, 2, 3]), None);
    }
}
