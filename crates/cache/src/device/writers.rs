//! Notices that another program has had the cache file open for writing.
//!
//! Its writes change pages in memory without dropping them, so the page tables do not show them.
use std::fs::File;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::sys::residency::tick_ms;

/// Counts the writers that have closed a file.
#[derive(Debug)]
pub(super) struct OtherWriters {
    /// `None`: the system reports nothing, so the count stays 0.
    events: Option<OwnedFd>,
    polled_ms: AtomicU64,
    count: AtomicU64,
}

impl OtherWriters {
    pub(super) fn of(file: &File) -> Self {
        Self { events: watch(file), polled_ms: AtomicU64::new(0), count: AtomicU64::new(0) }
    }

    /// A number that grows after each writer. Asks the system at most once in a timer tick.
    pub(super) fn count(&self) -> u64 {
        let now_ms = tick_ms();
        if let Some(events) = &self.events
            && self.polled_ms.load(Ordering::Relaxed) != now_ms
        {
            self.polled_ms.store(now_ms, Ordering::Relaxed);
            if rustix::io::read(events, &mut [0; 1024]).is_ok() {
                self.count.fetch_add(1, Ordering::AcqRel);
            }
        }
        self.count.load(Ordering::Acquire)
    }
}

#[cfg(target_os = "linux")]
fn watch(file: &File) -> Option<OwnedFd> {
    use std::os::fd::AsRawFd;

    use rustix::fs::inotify::{CreateFlags, WatchFlags, add_watch, init};

    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let watched = init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)
        .and_then(|events| add_watch(&events, path, WatchFlags::CLOSE_WRITE).map(|_| events));
    watched.inspect_err(|error| tracing::debug!(%error, "other writers go unnoticed")).ok()
}

#[cfg(not(target_os = "linux"))]
fn watch(_file: &File) -> Option<OwnedFd> {
    None
}
