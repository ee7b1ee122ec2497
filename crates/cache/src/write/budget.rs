//! Limits the space that unfinished bodies take together, so that they cannot fill the cache before any of them ends.
//!
//! The parts of an unfinished body cannot be evicted. So an upload may write a part only if its whole body fits alongside the earlier
//! uploads. Each earlier upload counts with the size that it would reach, at equal speed, by the time this one ends. If too many similar
//! bodies announce their lengths, the excess is therefore rejected before it evicts anything, yet a few long bodies do not block short
//! ones. A stalled upload, or one of unknown length, counts only the bytes already written.
//!
//! Kept (eviction-exempt) bodies have a separate budget. The budget for other bodies excludes the space reserved for kept objects.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::format::layout::FileLayout;
use crate::format::part;
use crate::segment::reserve::low_watermark;

/// A body counts as stalled after this time without a new chunk.
const STALL_TIMEOUT_MS: u64 = 2000;

/// Limits the total space used by large uploads in progress, whose parts cannot be evicted.
#[derive(Debug)]
pub(crate) struct UploadBudget {
    /// Total number of body bytes that the cache can hold.
    capacity: u64,
    /// The uploads in progress, ordered by when they wrote their first part.
    uploads: Mutex<BTreeMap<u64, Arc<UploadUsage>>>,
}

/// One upload's registration in the [`UploadBudget`], released on drop.
#[derive(Debug)]
pub(crate) struct BudgetShare {
    budget: Arc<UploadBudget>,
    sequence: u64,
    /// Bytes of the capacity that are reserved by keeps (eviction exemptions), and unavailable to this upload.
    kept_bytes: u64,
    upload: Arc<UploadUsage>,
}

#[derive(Debug, Default)]
struct UploadUsage {
    /// The announced length of the body in bytes, or 0 if it is unknown.
    announced_len: u64,
    /// The number of body bytes written so far. Only modified while the budget's lock is held.
    written_bytes: AtomicU64,
    last_active_ms: AtomicU64,
}

impl UploadBudget {
    pub(crate) fn new(layout: &FileLayout) -> Arc<Self> {
        let regions = layout.regions - low_watermark(layout.regions);
        Self::with_capacity(u64::from(regions) * part::bytes_in_region(layout.region_size))
    }

    pub(crate) fn with_capacity(capacity: u64) -> Arc<Self> {
        Arc::new(Self { capacity, uploads: Mutex::default() })
    }

    /// Whether a new upload of `len` bytes fits alongside the running uploads. `kept_bytes` is the number of bytes reserved for
    /// eviction-exempt objects.
    pub(crate) fn has_capacity_for(&self, len: u64, now_ms: u64, kept_bytes: u64) -> bool {
        let uploads = self.uploads.lock();
        self.fits(
            len,
            uploads.values().map(|upload| upload.projected_len(len, now_ms)),
            false,
            kept_bytes,
        )
    }

    /// Registers an upload that is about to write its first part. `announced_len` is the body's length, if known. `kept_bytes` is the
    /// number of bytes reserved for eviction-exempt objects.
    pub(crate) fn register(
        self: &Arc<Self>,
        announced_len: Option<u64>,
        now_ms: u64,
        kept_bytes: u64,
    ) -> BudgetShare {
        let announced_len = announced_len.unwrap_or(0);
        let upload = Arc::new(UploadUsage {
            announced_len,
            last_active_ms: now_ms.into(),
            ..UploadUsage::default()
        });
        let mut uploads = self.uploads.lock();
        let sequence = uploads.last_key_value().map_or(0, |(last, _)| last + 1);
        uploads.insert(sequence, upload.clone());
        BudgetShare { budget: self.clone(), sequence, kept_bytes, upload }
    }

    /// Whether an upload of `body_len` bytes fits alongside uploads of the sizes `other_lens`.
    ///
    /// The usable capacity is the capacity minus `kept_bytes`, the bytes reserved for eviction-exempt objects. All uploads together may use
    /// 3/4 of the usable capacity, or 13/16 if `with_slack` is set. The rest is left for small objects and unreclaimed space. A very large
    /// upload raises the limit to its own size plus 1/32 of the usable capacity.
    fn fits(
        &self,
        body_len: u64,
        other_lens: impl Iterator<Item = u64>,
        with_slack: bool,
        kept_bytes: u64,
    ) -> bool {
        let capacity = self.capacity.saturating_sub(kept_bytes);
        let slack = if with_slack { capacity / 16 } else { 0 };
        let (sum, longest) = other_lens
            .fold((body_len, body_len), |(sum, longest), len| (sum + len, longest.max(len)));
        // Check this body alone only if keeps reduce the capacity. Otherwise the maximum object size already ensures that it fits.
        (kept_bytes == 0 || body_len <= capacity)
            && sum <= (capacity / 4 * 3 + slack).max(longest + capacity / 32)
    }
}

impl BudgetShare {
    /// Records that the upload received data at `now_ms`, so that it does not count as stalled.
    pub(crate) fn record_activity(&self, now_ms: u64) {
        self.upload.last_active_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Charges a part of `bytes` bytes to the budget. Returns `false` if this upload must be aborted, so that other uploads can finish.
    pub(crate) fn grow(&self, bytes: u64, now_ms: u64) -> bool {
        let budget = &self.budget;
        let mut uploads = budget.uploads.lock();
        let written_bytes = self.upload.written() + bytes;
        let len = self.upload.announced_len.max(written_bytes);
        let earlier_uploads = uploads.range(..self.sequence);
        let earlier_uploads = earlier_uploads
            .map(|(_, upload)| upload.projected_len(len - written_bytes + bytes, now_ms));
        let other_uploads = uploads.iter().filter(|(sequence, _)| **sequence != self.sequence);
        // The second check includes later uploads. It allows slack, so that those hit their limit and abort before this one does, unless
        // they have stalled.
        let fits = budget.fits(len, earlier_uploads, false, self.kept_bytes)
            && budget.fits(
                written_bytes,
                other_uploads.map(|(_, upload)| upload.written()),
                true,
                self.kept_bytes,
            );
        if fits {
            self.upload.written_bytes.store(written_bytes, Ordering::Relaxed);
        } else if let Some(upload) = uploads.get_mut(&self.sequence) {
            // Release this upload's budget immediately. Otherwise other uploads would also abort before this share is dropped.
            *upload = Arc::default();
        }
        fits
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.budget.uploads.lock().remove(&self.sequence);
    }
}

impl UploadUsage {
    fn written(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// Predicts this upload's size once another upload has written `extra_bytes` further bytes, assuming equal speeds. A stalled upload is
    /// assumed not to grow.
    fn projected_len(&self, extra_bytes: u64, now_ms: u64) -> u64 {
        let written_bytes = self.written();
        if now_ms.abs_diff(self.last_active_ms.load(Ordering::Relaxed)) >= STALL_TIMEOUT_MS {
            return written_bytes;
        }
        written_bytes + self.announced_len.saturating_sub(written_bytes).min(extra_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets bodies of `len` bytes write in turn. Returns how many ended, and the bytes that the others wrote.
    fn race(bodies: usize, len: u64, announced: Option<u64>) -> (usize, u64) {
        let budget = UploadBudget::with_capacity(1000);
        let mut shares: Vec<BudgetShare> =
            (0..bodies).map(|_| budget.register(announced, 0, 0)).collect();
        let mut wasted = 0;
        for written in 0..len {
            let before = shares.len();
            shares.retain(|share| share.grow(1, 0));
            wasted += (before - shares.len()) as u64 * written;
        }
        (shares.len(), wasted)
    }

    #[test]
    fn as_many_bodies_end_as_fit_and_the_others_write_nothing_if_they_are_announced() {
        assert_eq!(race(300, 50, Some(50)), (15, 0));
        assert_eq!(race(300, 50, None).0, 15);
        assert_eq!(race(3, 875, Some(875)), (1, 0));
        assert_eq!(race(3, 875, None).0, 1);
    }

    #[test]
    fn long_bodies_leave_room_for_short_ones_and_stalled_ones_for_all() {
        let budget = UploadBudget::with_capacity(1000);
        let long = [(); 3].map(|()| budget.register(Some(250), 0, 0));
        assert!(long.iter().all(|share| share.grow(2, 0)));
        assert!(budget.has_capacity_for(180, 0, 0) && !budget.has_capacity_for(250, 0, 0));
        assert!(budget.has_capacity_for(700, STALL_TIMEOUT_MS, 0));
        let late = budget.register(Some(250), STALL_TIMEOUT_MS, 0);
        assert!(late.grow(1, STALL_TIMEOUT_MS));
        for share in &long {
            share.record_activity(STALL_TIMEOUT_MS);
        }
        assert!(!late.grow(1, STALL_TIMEOUT_MS), "the earlier ones go on");
        assert!(long.iter().all(|share| share.grow(248, STALL_TIMEOUT_MS)));
    }

    #[test]
    fn the_bytes_of_later_bodies_count_too() {
        let budget = UploadBudget::with_capacity(1000);
        let early = budget.register(Some(250), 0, 0);
        let late = [(); 3].map(|()| budget.register(Some(250), STALL_TIMEOUT_MS, 0));
        assert!(late.iter().all(|share| share.grow(240, STALL_TIMEOUT_MS)));
        assert!(early.grow(90, STALL_TIMEOUT_MS) && !early.grow(10, STALL_TIMEOUT_MS));
    }
}
