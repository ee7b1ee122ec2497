//! Runs the work of loading a large ledger on several cores, because the node serves no clients until the ledger is loaded.
use std::num::NonZero;
use std::{panic, thread};

/// Maximum number of worker threads. More threads would be limited by memory access.
const MAX_THREADS: usize = 8;

/// Runs `work` on all `tasks` in parallel, and returns the results in order. Uses only the calling thread if there is a single task or no
/// thread can be spawned.
pub(crate) fn map<T: Send, R: Send>(tasks: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    if tasks.len() <= 1 {
        return tasks.into_iter().map(work).collect();
    }
    let core_count = thread::available_parallelism().map_or(1, NonZero::get);
    let thread_count = core_count.min(MAX_THREADS).min(tasks.len());
    let queue = std::sync::Mutex::new(tasks.into_iter().enumerate());
    let drain = || -> Vec<_> {
        let next_task = || queue.lock().unwrap_or_else(std::sync::PoisonError::into_inner).next();
        std::iter::from_fn(next_task).map(|(index, task)| (index, work(task))).collect()
    };
    let mut results = thread::scope(|scope| {
        let spawn = |_| thread::Builder::new().spawn_scoped(scope, drain).ok();
        let workers: Vec<_> = (1..thread_count).filter_map(spawn).collect();
        let mut results = drain();
        for worker in workers {
            results.extend(worker.join().unwrap_or_else(|payload| panic::resume_unwind(payload)));
        }
        results
    });
    results.sort_unstable_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn results_have_the_order_of_their_tasks() {
        for count in [0, 1, 2, 10_000] {
            let doubles: Vec<_> = (0..count).map(|number| 2 * number).collect();
            assert_eq!(super::map((0..count).collect(), |number| 2 * number), doubles);
        }
    }
}
