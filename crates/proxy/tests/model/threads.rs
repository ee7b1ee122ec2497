//! Waits for the threads of the caches and for those that hash, which do not say when they are idle.
use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;
use std::time::Instant;

use parking_lot::Mutex;
use straightway_testing::PATIENCE;

/// Held by the test that runs, so that all busy threads of the process work for it.
pub(crate) static ONE_TEST: Mutex<()> = Mutex::new(());

/// Blocks until no other thread runs or waits for a processor or the disk. Returns whether it had to wait. Without `/proc` it never does.
pub(crate) fn wait_for_rest() -> bool {
    let Ok(current) = fs::read_link("/proc/thread-self") else { return false };
    let began = Instant::now();
    let mut has_waited = false;
    let threads = || {
        fs::read_dir("/proc/self/task").into_iter().flatten().flatten().map(|entry| entry.path())
    };
    while let Some(busy) =
        threads().find(|thread| thread.file_name() != current.file_name() && is_busy(thread))
    {
        has_waited = true;
        while is_busy(&busy) {
            assert!(began.elapsed() < PATIENCE, "a thread does not come to rest");
            std::thread::yield_now();
        }
    }
    has_waited
}

fn is_busy(thread: &Path) -> bool {
    // The state follows the number and the name, which is in parentheses and has at most 15 bytes.
    let mut line = [0; 32];
    let read = File::open(thread.join("stat")).and_then(|mut file| file.read_exact(&mut line));
    let state = line.iter().rposition(|byte| *byte == b')').and_then(|at| line.get(at + 2));
    read.is_ok() && matches!(state, Some(b'R' | b'D'))
}
