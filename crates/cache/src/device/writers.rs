//! Notices that another program has had the cache file open for writing.
//!
//! Such a program changes cached pages in place. The check for evicted pages, which reads the page tables, cannot detect those changes.
use std::fs::File;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::logged::LoggedResult as _;
use crate::sys::page_cache::CloseEvents;
use crate::sys::residency::tick_ms;

/// Detects possible changes to the cache file by other processes, by watching for a writable descriptor being closed.
#[derive(Debug)]
pub(super) struct OtherWriters {
    /// Kernel notifications that a writer has closed the file. `None` if they are unavailable, in which case no writers are detected.
    close_events: Option<CloseEvents>,
    last_poll_ms: AtomicU64,
    count: AtomicU64,
}

impl OtherWriters {
    pub(super) fn watch(file: &File) -> Self {
        Self {
            close_events: CloseEvents::watch(file).ok_or_log("other writers go unnoticed"),
            last_poll_ms: AtomicU64::new(0),
            count: AtomicU64::new(0),
        }
    }

    /// Returns a counter that increases after another writer has closed the file. Polls the kernel at most once per timer tick.
    pub(super) fn count(&self) -> u64 {
        let now_ms = tick_ms();
        if let Some(events) = &self.close_events
            && self.last_poll_ms.load(Ordering::Relaxed) != now_ms
        {
            self.last_poll_ms.store(now_ms, Ordering::Relaxed);
            if events.take() {
                self.count.fetch_add(1, Ordering::AcqRel);
            }
        }
        self.count.load(Ordering::Acquire)
    }
}
