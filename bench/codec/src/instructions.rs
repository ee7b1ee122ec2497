//! Counts the instructions of operations, in one run of this program under callgrind.
use std::hint::black_box;
use std::process::{self, Command};
use std::{env, fs, io};

use crate::timing::TimedOperation;

const CALLS: u32 = 10;

/// Makes callgrind write its count to the next file, and start again.
#[inline(never)]
fn end_of_part() {
    black_box(());
}

/// Runs an operation as a part of its own, after one call that is not counted.
pub fn count(act: &mut TimedOperation<'_>) {
    act();
    end_of_part();
    (0..CALLS).for_each(|_| act());
    end_of_part();
}

/// The instructions of one call, for each [`count`] of a run with this argument.
pub fn of_run(argument: &str) -> io::Result<Vec<f64>> {
    let folder = env::temp_dir().join(format!("bench-codec-{}", process::id()));
    fs::create_dir(&folder)?;
    let run = Command::new("valgrind")
        .args(["--tool=callgrind", "--dump-before=*::end_of_part", "--callgrind-out-file=part"])
        .arg(env::current_exe()?)
        .arg(argument)
        .current_dir(&folder)
        .output();
    let counted_parts = (2..)
        .step_by(2)
        .map_while(|part| fs::read_to_string(folder.join(format!("part.{part}"))).ok());
    let total = |part: String| {
        part.lines().find_map(|line| line.strip_prefix("summary: ")?.parse::<f64>().ok())
    };
    let counts: Option<Vec<f64>> =
        counted_parts.map(|part| Some(total(part)? / f64::from(CALLS))).collect();
    fs::remove_dir_all(&folder)?;
    let status = run?.status;
    counts
        .filter(|_| status.success())
        .ok_or_else(|| io::Error::other(format!("callgrind gave no counts ({status})")))
}
