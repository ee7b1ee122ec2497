//! Read-ahead for long bodies. The disk is read in runs of several windows (body ranges of about 1 MiB).
//!
//! One job reads and verifies a run, so threads switch once for several windows. Two runs are under way at a time, so the disk works
//! while the processor verifies.
use std::ops::Range;

use super::object::Object;
use crate::error::CacheError;
use crate::state::description::WINDOW_BYTES;

/// Number of windows (1 MiB body ranges) that one read-ahead job reads.
const RUN_WINDOWS: u64 = 4;

impl Object {
    /// Starts prefetching the beginning of `remaining`, the body range that the caller has yet to send. Does not wait. Returns the offset
    /// at which the prefetch ends; pass that as `prefetched_to` to the next call, and 0 to the first.
    ///
    /// Already verified ranges are assumed to be still in memory and are skipped, because checking costs a system call. Set `is_cold` to
    /// prefetch them too.
    #[doc(hidden)]
    pub fn read_ahead(&self, remaining: &Range<u64>, prefetched_to: u64, is_cold: bool) -> u64 {
        let mut prefetched_to = if (remaining.start..=remaining.end).contains(&prefetched_to) {
            prefetched_to
        } else {
            remaining.start
        };
        if let Some(layout) = self.framed_layout() {
            return self.read_windows_ahead(layout, remaining, prefetched_to);
        }
        let end = remaining.end.min(self.len()).min(remaining.start + RUN_WINDOWS * WINDOW_BYTES);
        while prefetched_to < end {
            let run = self.first_run(&(prefetched_to..remaining.end));
            prefetched_to = run.end;
            if is_cold || !self.is_verified(run.clone()) {
                self.prefetch(run);
            }
        }
        prefetched_to
    }

    /// Reads and verifies `range` in batches of a few MiB, skipping each batch for which `is_done` returns `true`.
    pub(super) async fn prepare_runs(
        &self,
        mut range: Range<u64>,
        is_done: impl Fn(&Range<u64>) -> bool,
    ) -> Result<(), CacheError> {
        let mut running_job = None;
        while !range.is_empty() {
            let run = self.first_run(&range);
            range.start = run.end;
            if is_done(&run) {
                continue;
            }
            let object = self.clone();
            let job = self.reads().blocking_pool.run(move || object.prepare_blocking(&run));
            if let Some(previous) = running_job.replace(job) {
                previous.await.ok_or(CacheError::Closed)??;
            }
        }
        match running_job {
            Some(last) => last.await.ok_or(CacheError::Closed)?,
            None => Ok(()),
        }
    }

    fn first_run(&self, range: &Range<u64>) -> Range<u64> {
        let end = (0..RUN_WINDOWS).fold(range.start, |offset, _| self.window_at(offset).end);
        range.start..end.min(range.end)
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(straightway_fallback), not(miri), not(loom)))]
mod tests {
    use straightway_testing::wait_until;

    use crate::RawDiskCache;

    #[tokio::test]
    async fn reading_ahead_is_bounded_and_verifies_each_window_once() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(256 << 20);
        let cache = builder.verify_ahead(0).open().await.expect("opens");
        cache.store("k", vec![7; 20 << 20].into()).await.expect("stored");
        let object = cache.open("k").await.expect("looked up").expect("found");
        let len = object.len();
        let window = object.window_at(0).end;

        let until = object.read_ahead(&(0..len), 0, true);
        assert!((4 << 20..8 << 20).contains(&until), "{until}");
        assert_eq!(object.read_ahead(&(1..len), until, true), until);
        object.prepare(0..window).await.expect("sound");
        wait_until("the runs are verified", || object.is_verified(0..until));
        assert!(!object.is_verified(until..until + 1));
        assert_eq!(cache.zero_copy_stats().await.cold_reads, until / window);
    }
}
