//! Compares the CPU time of two operations, which take turns.
use std::time::Duration;

const ROUNDS: usize = 21;
/// The least CPU time of a turn.
const TURN: Duration = Duration::from_millis(20);

/// The medians of a comparison.
pub struct Comparison {
    /// CPU nanoseconds for one call of each operation.
    pub ours_ns: f64,
    pub other_ns: f64,
    /// Our time over that of the other operation in the same round.
    pub ratio: f64,
}

/// Measures two operations. Each one gets the number of calls that it must make.
pub fn compare(mut ours: impl FnMut(u32), mut other: impl FnMut(u32)) -> Comparison {
    let our_calls = calls_for_a_turn(&mut ours);
    let other_calls = calls_for_a_turn(&mut other);
    let time =
        |act: &mut dyn FnMut(u32), calls| spent(act, calls).as_nanos() as f64 / f64::from(calls);
    let rounds: Vec<_> =
        (0..ROUNDS).map(|_| (time(&mut ours, our_calls), time(&mut other, other_calls))).collect();
    let median = |of: fn(&(f64, f64)) -> f64| {
        let mut values: Vec<f64> = rounds.iter().map(of).collect();
        values.sort_by(f64::total_cmp);
        values[ROUNDS / 2]
    };
    Comparison {
        ours_ns: median(|(ours, _)| *ours),
        other_ns: median(|(_, other)| *other),
        ratio: median(|(ours, other)| ours / other),
    }
}

/// Turns one call into an operation for [`compare`].
pub fn repeated(mut call: impl FnMut()) -> impl FnMut(u32) {
    move |calls| (0..calls).for_each(|_| call())
}

pub fn print_header() {
    println!(
        "| work | peer | our CPU ns | the peer's | ours over the peer's |\n|---|---|---|---|---|"
    );
}

pub fn print_row(work: &str, peer: &str, Comparison { ours_ns, other_ns, ratio }: Comparison) {
    println!("| {work} | {peer} | {ours_ns:.1} | {other_ns:.1} | {ratio:.2} |");
}

fn calls_for_a_turn(act: &mut dyn FnMut(u32)) -> u32 {
    // The first call may have to set things up.
    act(1);
    let mut calls = 1;
    while spent(act, calls) < TURN {
        calls *= 2;
    }
    calls
}

fn spent(act: &mut dyn FnMut(u32), calls: u32) -> Duration {
    let before = cpu_time();
    act(calls);
    cpu_time() - before
}

/// The CPU time of all threads of this process.
fn cpu_time() -> Duration {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: clock_gettime(2) only writes to the structure that it is given.
    unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut now) };
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}
