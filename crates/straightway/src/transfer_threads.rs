//! The threads that move the bytes of bundles, so that the main thread stays free for health checks and other commands.
use std::io;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};

const MAX_THREADS: usize = 8;

/// It lasts as long as the process, because a cancelled transfer leaves tasks behind that clean up.
static RUNTIME: Mutex<Option<Runtime>> = Mutex::new(None);

/// Returns the runtime for transfers. The first call starts it.
pub(crate) fn handle() -> io::Result<Handle> {
    let mut slot = RUNTIME.lock();
    if let Some(runtime) = &*slot {
        return Ok(runtime.handle().clone());
    }
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
    let runtime = Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name("transfer")
        .enable_all()
        .build()?;
    Ok(slot.insert(runtime).handle().clone())
}
