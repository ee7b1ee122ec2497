//! [`RangeTrackers`]: tracks, for each file, the checksums of blocks sent to clients before verification. Memory is bounded, and a journal
//! preserves the state across restarts.
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use super::range_tracker::{
    BlockChecksums, CHECKSUMS_PER_PAGE, RangeTracker, RangeTrackerStage, RangeTrackerSummary,
};
use crate::shared::corrupt_deliveries::stable_hash;
use crate::store::journal_file::JournalFile;

/// Maximum number of checksum pages across all files. They take 32 MiB, and cover 1 TiB of file content.
const MAX_PAGES: usize = 65_536;
/// Maximum number of tracked files, each with its own [`RangeTracker`]. A tracker takes less than 1 KiB, excluding its checksums.
const MAX_TRACKERS: usize = 8192;
/// [`MAX_PAGES`] and [`MAX_TRACKERS`] are enforced each time this many checksum pages or files have been added.
const ADDITIONS_PER_SWEEP: usize = 512;
/// Journal entries older than this are skipped at startup, because no download is expected to last longer.
const MAX_AGE: Duration = Duration::from_hours(24);

/// Identifies a file's [`RangeTracker`], as `(hash of the cache key, file length)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RangeTrackerId(u64, u64);

#[derive(Debug, Default)]
pub(crate) struct RangeTrackers {
    table: Mutex<RangeTrackerTable>,
    journal: OnceLock<Arc<JournalFile>>,
}

#[derive(Debug, Default)]
struct RangeTrackerTable {
    trackers: BTreeMap<RangeTrackerId, watch::Sender<RangeTracker>>,
    /// An upper bound on the number of checksum pages and files added since the size limits were last enforced.
    added_since_sweep: usize,
}

impl RangeTrackerId {
    pub(crate) fn new(key: &str, len: u64) -> Self {
        Self(stable_hash(key), len)
    }
}

impl RangeTrackers {
    /// Restores each file's [`RangeTracker`] from the journal at `path`, and appends later changes to that journal. Does blocking I/O.
    pub(crate) fn open_journal(&self, path: PathBuf) {
        let now = Instant::now();
        let replay =
            |(name, summary, block_sums): (RangeTrackerId, RangeTrackerSummary, BlockChecksums),
             age| {
                let written_at = now.checked_sub(age).unwrap_or(now);
                self.account_for_checksums(&block_sums, written_at);
                self.get_or_create(name, written_at)
                    .send_modify(|tracker| tracker.replay(&summary, &block_sums, written_at));
            };
        self.journal.get_or_init(|| JournalFile::open(path, MAX_AGE, replay));
    }

    pub(crate) fn get_or_create(
        &self,
        name: RangeTrackerId,
        now: Instant,
    ) -> watch::Sender<RangeTracker> {
        let mut table = self.table.lock();
        if let Some(existing) = table.trackers.get(&name)
            && !existing.borrow().has_refusal_expired(now)
        {
            existing.send_if_modified(|tracker| {
                tracker.touch(now);
                false
            });
            return existing.clone();
        }
        table.record_growth(1, now);
        let new_tracker = watch::Sender::new(RangeTracker::new(name.1, now));
        table.trackers.insert(name, new_tracker.clone());
        new_tracker
    }

    /// Queues a journal entry with the state of `tracker` and any unverified checksums in `block_sums`. Call it whenever checksums are added
    /// to `tracker` or its [`RangeTrackerStage`] changes.
    pub(crate) fn save(
        &self,
        name: RangeTrackerId,
        tracker: &watch::Sender<RangeTracker>,
        block_sums: &BlockChecksums,
    ) {
        let now = Instant::now();
        self.account_for_checksums(block_sums, now);
        let Some(journal) = self.journal.get() else { return };
        let unverified_sums =
            if block_sums.are_right { &BlockChecksums::default() } else { block_sums };
        // Append while holding the tracker's lock, so that the journal entries are in the same order as the changes.
        tracker.send_if_modified(|tracker| {
            if let Some(summary) = tracker.summary_to_save(!unverified_sums.sums.is_empty(), now) {
                journal.append(&(name, summary, unverified_sums));
            }
            false
        });
    }

    /// Waits until the queued journal entries would survive a process crash. Gives up if the disk fails or stalls.
    pub(crate) async fn wait_until_written(&self) {
        if let Some(journal) = self.journal.get() {
            journal.wait_until_written().await;
        }
    }

    fn account_for_checksums(&self, block_sums: &BlockChecksums, now: Instant) {
        if !block_sums.sums.is_empty() {
            self.table
                .lock()
                .record_growth(block_sums.sums.len().div_ceil(CHECKSUMS_PER_PAGE.into()) + 1, now);
        }
    }
}

impl RangeTrackerTable {
    fn record_growth(&mut self, count: usize, now: Instant) {
        self.added_since_sweep += count;
        if self.added_since_sweep >= ADDITIONS_PER_SWEEP {
            self.added_since_sweep = 0;
            self.sweep(MAX_PAGES, MAX_TRACKERS, now);
        }
    }

    /// Shrinks the table to `max_trackers` files and `max_pages` pages of checksums. The least recently used files go first, and active
    /// downloads with unverified bytes last. A tracker that a response still uses stays, but may lose its checksums.
    fn sweep(&mut self, max_pages: usize, max_trackers: usize, now: Instant) {
        self.trackers
            .retain(|_, tracker| tracker.sender_count() > 1 || tracker.borrow().is_needed(now));
        let mut page_count = 0;
        let mut eviction_order = Vec::new();
        for (name, tracker) in &self.trackers {
            let tracker = tracker.borrow();
            let is_unverified =
                tracker.stage == RangeTrackerStage::SentUnverified || tracker.is_refusing();
            page_count += tracker.page_count();
            eviction_order.push((is_unverified && !tracker.is_idle(now), tracker.used_at, *name));
        }
        eviction_order.sort_unstable();
        for (_, _, name) in eviction_order {
            let Some(tracker) = self.trackers.get(&name) else { continue };
            let should_remove = self.trackers.len() > max_trackers && tracker.sender_count() == 1;
            if should_remove || page_count > max_pages {
                page_count = page_count.saturating_sub(tracker.borrow().page_count());
                tracker.send_modify(|tracker| tracker.evict(now));
            }
            if should_remove {
                self.trackers.remove(&name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::now_ms;
    use crate::shared::transfer::range_tracker::{IDLE_AFTER, REFUSAL_PERIOD};

    fn name(number: usize) -> RangeTrackerId {
        RangeTrackerId(number as u64, u64::MAX)
    }

    fn one_sum(block: u64) -> BlockChecksums {
        BlockChecksums { first: block, sums: vec![7], are_right: false }
    }

    #[test]
    fn a_running_download_loses_its_checksums_last_and_is_then_refused() {
        use RangeTrackerStage::{Refusing, SentUnverified, Unused, Verified};
        let then = Instant::now();
        let now = then + IDLE_AFTER;
        for (max_pages, max_trackers, expected) in [
            (9, 9, [SentUnverified, Verified, SentUnverified, Verified]),
            (2, 9, [SentUnverified, Verified, Unused, Unused]),
            (1, 9, [SentUnverified, Unused, Unused, Unused]),
            (9, 1, [SentUnverified, Unused, Unused, Unused]),
            (0, 9, [Refusing(now + REFUSAL_PERIOD), Unused, Unused, Unused]),
        ] {
            let trackers = RangeTrackers::default();
            let uses =
                [(SentUnverified, now), (Verified, now), (SentUnverified, then), (Verified, then)];
            for (number, (stage, used_at)) in uses.into_iter().enumerate() {
                trackers.get_or_create(name(number), used_at).send_modify(|tracker| {
                    tracker.stage = stage;
                    tracker.record_checksums(&one_sum(0), used_at);
                });
            }
            trackers.table.lock().sweep(max_pages, max_trackers, now);
            assert_eq!(
                [0, 1, 2, 3].map(|number| trackers.get_or_create(name(number), now).borrow().stage),
                expected
            );
        }
    }

    #[test]
    fn a_single_tracker_cannot_outgrow_the_limit() {
        let now = Instant::now();
        let trackers = RangeTrackers::default();
        let tracker = trackers.get_or_create(name(0), now);
        for page in 0..MAX_PAGES + ADDITIONS_PER_SWEEP {
            let list = one_sum(page as u64 * u64::from(CHECKSUMS_PER_PAGE));
            trackers.save(name(0), &tracker, &list);
            tracker.send_modify(|tracker| tracker.record_checksums(&list, now));
        }
        assert!(tracker.borrow().page_count() < MAX_PAGES);
    }

    #[test]
    fn a_restart_restores_only_the_checksums_of_the_last_day() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        let now = Instant::now();
        let mut tracker = RangeTracker::new(1, now);
        tracker.mark_sending_unverified();
        let entry = serde_json::to_string(&(name(0), tracker.summary(now), one_sum(0))).unwrap();
        for (hours, pages) in [(23, 1), (25, 0)] {
            let written_ms = now_ms() - hours * 3_600_000;
            std::fs::write(&path, format!("{written_ms} {entry}")).unwrap();
            let restarted = RangeTrackers::default();
            restarted.open_journal(path.clone());
            assert_eq!(
                restarted.get_or_create(name(0), now).borrow().page_count(),
                pages,
                "{hours}"
            );
        }
    }

    #[test]
    fn a_refusal_ends_at_the_same_time_on_all_members() {
        let now = Instant::now();
        let later = now + REFUSAL_PERIOD / 2;
        let members = [RangeTrackers::default(), RangeTrackers::default()];
        members[0].get_or_create(name(0), now).send_modify(|tracker| tracker.refuse(now));
        let news = members[0].get_or_create(name(0), later).borrow().summary(later);
        members[1].get_or_create(name(0), later).send_modify(|tracker| tracker.merge(&news, later));
        for member in members {
            assert!(member.get_or_create(name(0), later).borrow().is_refusing());
            assert!(!member.get_or_create(name(0), now + REFUSAL_PERIOD).borrow().is_refusing());
        }
    }

    #[test]
    fn an_end_that_was_sent_holds_back_other_ranges_until_the_file_is_idle() {
        let now = Instant::now();
        let trackers = RangeTrackers::default();
        trackers.get_or_create(name(0), now).send_modify(|tracker| {
            assert!(tracker.admit(true));
            tracker.mark_sending_unverified();
        });
        assert!(trackers.get_or_create(name(0), now).borrow().must_await_verification(false));
        assert!(
            !trackers
                .get_or_create(name(0), now + IDLE_AFTER)
                .borrow()
                .must_await_verification(false)
        );
    }
}
