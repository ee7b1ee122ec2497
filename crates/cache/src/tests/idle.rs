//! Waits until the threads of a cache sleep. This only makes runs repeat; no check relies on it.
use std::fs::File;
use std::path::PathBuf;

use crate::sys::file::FileExt;

/// The number of checks of the threads after which the driver goes on anyway.
const MAX_LOOKS: usize = 2000;

/// The `stat` files of some threads. Empty where there is no `/proc`.
#[derive(Default)]
pub(super) struct WatchedThreads(Vec<File>);

impl WatchedThreads {
    /// The threads that begin during `start`. Some may belong to other tests of the same process.
    pub(super) fn started_by<T>(start: impl FnOnce() -> T) -> (T, Self) {
        let before = threads();
        let started = start();
        let new = threads().into_iter().filter(|thread| !before.contains(thread));
        (started, Self(new.filter_map(|thread| File::open(thread.join("stat")).ok()).collect()))
    }

    /// Returns after two looks in a row that found no thread running. One look may miss work that is handed from a later
    /// thread to an earlier one.
    pub(super) fn wait_until_idle(&self) {
        let mut was_idle = false;
        for _ in 0..MAX_LOOKS {
            let is_idle = !self.0.iter().any(is_running);
            if is_idle && was_idle {
                return;
            }
            if !is_idle {
                std::thread::yield_now();
            }
            was_idle = is_idle;
        }
    }
}

fn threads() -> Vec<PathBuf> {
    let entries = std::fs::read_dir("/proc/self/task").into_iter().flatten();
    entries.flatten().map(|entry| entry.path()).collect()
}

fn is_running(stat: &File) -> bool {
    // The state follows the thread's id and its name, which is in parentheses.
    let mut start = [0; 40];
    stat.read_exact_at(&mut start, 0).is_ok()
        && start.windows(3).any(|three| three == b") R" || three == b") D")
}
