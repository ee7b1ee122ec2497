//! The accepted counts, in one file for each compiler version and target, and the comparison with them.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use serde_json::{Value, json};

const TOLERANCE_PERCENT: u64 = 3;

/// The cost of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RequestCost {
    pub(super) instructions: u64,
    pub(super) system_calls: u64,
}

/// Counts by the name of their case.
pub(super) type Baseline = BTreeMap<String, RequestCost>;

/// One line for each count that is beyond the tolerance.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    pub(super) worse: Vec<String>,
    pub(super) better: Vec<String>,
}

/// The file of the installed compiler, which may not exist.
pub(super) fn path() -> io::Result<PathBuf> {
    let output = Command::new("rustc").arg("-vV").output()?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let field = |name: &str| stdout.lines().find_map(|line| line.strip_prefix(name));
    let (release, host) = field("release: ")
        .zip(field("host: "))
        .ok_or_else(|| io::Error::other("rustc -vV names no release and host"))?;
    Ok(format!("xtask/ratchet/{release}-{host}.json").into())
}

pub(super) fn read(path: &Path) -> io::Result<Baseline> {
    let cases: BTreeMap<String, Value> = serde_json::from_slice(&fs::read(path)?)?;
    let parsed = cases.into_iter().map(|(name, counts)| {
        let instructions = counts["instructions"].as_u64()?;
        Some((name, RequestCost { instructions, system_calls: counts["system_calls"].as_u64()? }))
    });
    let parsed: Option<Baseline> = parsed.collect();
    parsed.ok_or_else(|| io::Error::other(format!("{} lacks a count", path.display())))
}

pub(super) fn write(path: &Path, baseline: &Baseline) -> io::Result<()> {
    let cases = baseline.iter().map(|(name, RequestCost { instructions, system_calls })| {
        (name.clone(), json!({ "instructions": instructions, "system_calls": system_calls }))
    });
    fs::write(path, format!("{:#}\n", Value::Object(cases.collect())))
}

pub(super) fn compare(accepted: &Baseline, measured: &Baseline) -> Verdict {
    let mut verdict = Verdict::default();
    for (name, now) in measured {
        let Some(then) = accepted.get(name) else {
            verdict.worse.push(format!("{name}: not in the baseline"));
            continue;
        };
        for (what, then, now) in [
            ("instructions", then.instructions, now.instructions),
            ("system calls", then.system_calls, now.system_calls),
        ] {
            if now.abs_diff(then) * 100 > then * TOLERANCE_PERCENT {
                let percent = (now as f64 / then as f64 - 1.0) * 100.0;
                let lines = if now > then { &mut verdict.worse } else { &mut verdict.better };
                lines.push(format!("{name}: {now} {what} instead of {then} ({percent:+.1} %)"));
            }
        }
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;

    fn baseline_of(name: &str, instructions: u64, system_calls: u64) -> Baseline {
        [(name.into(), RequestCost { instructions, system_calls })].into()
    }

    #[test]
    fn more_than_three_percent_above_the_baseline_is_worse() {
        let worse = |now| compare(&baseline_of("hit", 1000, 3), &now).worse;
        assert!(worse(baseline_of("hit", 1030, 3)).is_empty());
        assert_eq!(
            worse(baseline_of("hit", 1031, 3)),
            ["hit: 1031 instructions instead of 1000 (+3.1 %)"]
        );
        assert_eq!(
            worse(baseline_of("hit", 1000, 4)),
            ["hit: 4 system calls instead of 3 (+33.3 %)"]
        );
        assert_eq!(worse(baseline_of("miss", 1, 1)), ["miss: not in the baseline"]);
    }

    #[test]
    fn a_gain_is_reported_and_is_no_failure() {
        let verdict = compare(&baseline_of("hit", 1000, 3), &baseline_of("hit", 900, 3));
        assert!(verdict.worse.is_empty());
        assert_eq!(verdict.better, ["hit: 900 instructions instead of 1000 (-10.0 %)"]);
    }
}
