//! Caches each thread's last check that a range is in memory, so that the following send need not repeat it.
//!
//! A server checks a body's pages before it writes the response headers, and the send would check them again a few microseconds later. Each
//! check is a system call. The OS can always evict a page between a check and the send, and reusing the check lengthens that gap by at most
//! one call.
use std::cell::Cell;
use std::time::{Duration, Instant};

use super::side::ReadContext;
use crate::zero_copy::FileRange;

const MAX_AGE: Duration = Duration::from_micros(10);

#[derive(Clone, Copy)]
struct LastResidencyCheck {
    /// Identifies the cache for which the check was made, by the address of its [`ReadContext`].
    cache: usize,
    range: FileRange,
    ended: Instant,
}

thread_local! {
    static LAST: Cell<Option<LastResidencyCheck>> = const { Cell::new(None) };
}

impl ReadContext {
    /// Records that this thread has just found `range` in memory and verified, so that [`Self::may_send`] can skip a second check.
    pub(super) fn record_sendable(&self, range: FileRange) {
        let cache_address = std::ptr::from_ref(self).addr();
        LAST.set(Some(LastResidencyCheck { cache: cache_address, range, ended: Instant::now() }));
    }

    /// Whether `range` is verified and still in memory. Call it right before sending. Saves a system call if this thread has just checked
    /// the same range, unless memory is short.
    pub(crate) fn may_send(&self, range: FileRange) -> bool {
        let is_reusable = |check: LastResidencyCheck| {
            (check.cache, check.range) == (std::ptr::from_ref(self).addr(), range)
                && check.ended.elapsed() < MAX_AGE
        };
        LAST.take().is_some_and(is_reusable) && !self.has_memory_pressure()
            || self.is_sendable(range)
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::io::IoSlice;
    use std::os::fd::AsFd as _;
    use std::os::unix::net::UnixStream;

    use tempfile::TempDir;

    use super::*;
    use crate::{RawDiskCache, ReadPath};

    /// Opens a cache that detects when the OS evicts verified pages. Returns `None` if the OS does not support that, so that the test is
    /// skipped.
    async fn tracking_cache(folder: &TempDir) -> Option<RawDiskCache> {
        let builder = RawDiskCache::builder(folder.path().join("cache")).size(32 << 20);
        let cache = builder.open().await.unwrap();
        if !cache.engine().reads.tracks_pages() {
            println!("SKIP the system does not tell which pages it has dropped");
            return None;
        }
        Some(cache)
    }

    #[tokio::test]
    async fn a_send_takes_the_check_that_was_made_before_the_head() {
        let folder = tempfile::tempdir().unwrap();
        let Some(cache) = tracking_cache(&folder).await else { return };
        cache.store("object", vec![1_u8; 20_000].into()).await.unwrap();
        let object = cache.open("object").await.unwrap().unwrap();
        let body = object.slice(0..object.len()).unwrap();
        // Retry, because a background write of small objects to the same block may evict the body's last page again.
        while !object.is_ready(0..object.len()) {
            object.prepare(0..object.len()).await.unwrap();
        }
        let slices = [IoSlice::new(&body)];
        assert_eq!(LAST.get().unwrap().range, cache.next_part(&slices).unwrap());

        let (_reader, writer) = UnixStream::pair().unwrap();
        cache.send_verified(Some(&object), writer.as_fd(), &slices, ReadPath::Mapped).unwrap();
        assert!(LAST.get().is_none());
    }

    #[tokio::test]
    async fn a_recent_check_serves_one_send_of_its_range_unless_memory_is_short() {
        let folder = tempfile::tempdir().unwrap();
        let Some(cache) = tracking_cache(&folder).await else { return };
        let reads = &cache.engine().reads;
        // No object is stored in this range, so `may_send` succeeds only if it reuses the cached check.
        let range = FileRange { offset: 24 << 20, len: 4096 };
        let may_send_after = |check: LastResidencyCheck| {
            LAST.set(Some(check));
            reads.may_send(range)
        };
        reads.record_sendable(range);
        let noted = LAST.get().unwrap();
        // Date the check in the future, so that it cannot expire during the test on a busy machine.
        let recent = LastResidencyCheck { ended: noted.ended + Duration::from_hours(1), ..noted };
        assert!(may_send_after(recent));
        assert!(!reads.may_send(range), "the check has served twice");

        let ended = noted.ended.checked_sub(MAX_AGE).unwrap();
        assert!(!may_send_after(LastResidencyCheck { ended, ..recent }));
        assert!(!may_send_after(LastResidencyCheck { cache: 0, ..recent }));
        assert!(!may_send_after(LastResidencyCheck {
            range: FileRange { len: 1, ..range },
            ..recent
        }));
        reads.pressure.record_page_eviction(reads.uptime_ms(Instant::now()));
        assert!(!may_send_after(recent));
    }
}
