//! Times contestants in turns.
use std::time::Instant;

const ROUNDS: usize = 11;

/// One operation of a contestant.
pub type TimedOperation<'a> = Box<dyn FnMut() + 'a>;

/// The median nanoseconds for one call of each operation. The operations take turns.
pub fn medians<'a>(acts: &mut [TimedOperation<'a>]) -> Vec<f64> {
    let mut times = vec![Vec::new(); acts.len()];
    for round in 0..ROUNDS {
        for turn in 0..acts.len() {
            let which = (turn + round) % acts.len();
            times[which].push(time(&mut acts[which]));
        }
    }
    times.iter_mut().for_each(|times| times.sort_by(f64::total_cmp));
    times.iter().map(|times| times[ROUNDS / 2]).collect()
}

/// Nanoseconds for one call.
fn time(act: &mut TimedOperation<'_>) -> f64 {
    let mut count = 1_u32;
    loop {
        let started = Instant::now();
        (0..count).for_each(|_| act());
        let spent = started.elapsed();
        if spent.as_millis() >= 5 {
            return spent.as_nanos() as f64 / f64::from(count);
        }
        count *= 2;
    }
}
