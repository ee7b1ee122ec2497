//! Limits the space that unfinished bodies take together, so that they cannot fill the cache before any of them ends.
//!
//! Their parts cannot be evicted. So a body may write a part only if all of it fits beside the bodies that began
//! before it. Each of those counts with the bytes that it has written, and with those that it would write at the same
//! speed until this body ends. So announced lengths refuse a surplus of similar bodies before these evict anything,
//! but a few long bodies do not keep short ones out. A stalled body, and one of unknown length, count only with the
//! bytes that they have written.
//!
//! Bodies under a keep have a budget of their own. For the others, the cache is smaller by the space that keeps claim.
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
    bodies: Mutex<BTreeMap<u64, Arc<Body>>>,
}

/// One upload's registration in the [`UploadBudget`], released on drop.
#[derive(Debug)]
pub(crate) struct BudgetShare {
    budget: Arc<UploadBudget>,
    number: u64,
    /// Bytes of the capacity that are reserved by keeps (eviction exemptions), and unavailable to this upload.
    kept: u64,
    body: Arc<Body>,
}

#[derive(Debug, Default)]
struct Body {
    /// The announced length of the body in bytes, or 0 if it is unknown.
    announced: u64,
    /// The bytes that the body has written. Changed under the lock of the budget.
    written: AtomicU64,
    active_ms: AtomicU64,
}

impl UploadBudget {
    pub(crate) fn new(layout: &FileLayout) -> Arc<Self> {
        let regions = layout.regions - low_watermark(layout.regions);
        Self::with_capacity(u64::from(regions) * part::bytes_in_region(layout.region_size))
    }

    pub(crate) fn with_capacity(capacity: u64) -> Arc<Self> {
        Arc::new(Self { capacity, bodies: Mutex::default() })
    }

    /// Whether a new upload of `len` bytes fits alongside the running uploads. `kept` is the number of bytes reserved for eviction-exempt
    /// objects.
    pub(crate) fn has_room(&self, len: u64, now_ms: u64, kept: u64) -> bool {
        let bodies = self.bodies.lock();
        self.fits(len, bodies.values().map(|body| body.projected_len(len, now_ms)), false, kept)
    }

    /// Adds a body that is about to write its first part.
    pub(crate) fn register(
        self: &Arc<Self>,
        announced: Option<u64>,
        now_ms: u64,
        kept: u64,
    ) -> BudgetShare {
        let announced = announced.unwrap_or(0);
        let body = Arc::new(Body { announced, active_ms: now_ms.into(), ..Body::default() });
        let mut bodies = self.bodies.lock();
        let number = bodies.last_key_value().map_or(0, |(last, _)| last + 1);
        bodies.insert(number, body.clone());
        BudgetShare { budget: self.clone(), number, kept, body }
    }

    /// Whether an upload of `body_len` bytes fits alongside uploads of the sizes `others`.
    ///
    /// Together they may use 3/4 of `capacity - kept` (13/16 if `with_slack`), which leaves room for small objects and unreclaimed space.
    /// The limit is raised if necessary, so that the largest upload fits with 1/32 of that capacity left for the others.
    fn fits(
        &self,
        body_len: u64,
        others: impl Iterator<Item = u64>,
        with_slack: bool,
        kept: u64,
    ) -> bool {
        let capacity = self.capacity.saturating_sub(kept);
        let slack = if with_slack { capacity / 16 } else { 0 };
        let (sum, longest) =
            others.fold((body_len, body_len), |(sum, longest), len| (sum + len, longest.max(len)));
        // Without keeps, the limit on an object holds for a single body.
        (kept == 0 || body_len <= capacity)
            && sum <= (capacity / 4 * 3 + slack).max(longest + capacity / 32)
    }
}

impl BudgetShare {
    /// Records that the upload received data at `now_ms`, so that it does not count as stalled.
    pub(crate) fn note_active(&self, now_ms: u64) {
        self.body.active_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Charges a part of `bytes` bytes to the budget. Returns `false` if this upload must be aborted, so that other uploads can finish.
    pub(crate) fn grow(&self, bytes: u64, now_ms: u64) -> bool {
        let budget = &self.budget;
        let mut bodies = budget.bodies.lock();
        let written = self.body.written() + bytes;
        let len = self.body.announced.max(written);
        let earlier = bodies.range(..self.number);
        let earlier = earlier.map(|(_, body)| body.projected_len(len - written + bytes, now_ms));
        let others = bodies.iter().filter(|(number, _)| **number != self.number);
        // With slack, so that a later body gives up first, unless it has stalled.
        let fits = budget.fits(len, earlier, false, self.kept)
            && budget.fits(written, others.map(|(_, body)| body.written()), true, self.kept);
        if fits {
            self.body.written.store(written, Ordering::Relaxed);
        } else if let Some(body) = bodies.get_mut(&self.number) {
            // At once, or others would give up too before this one is dropped.
            *body = Arc::default();
        }
        fits
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.budget.bodies.lock().remove(&self.number);
    }
}

impl Body {
    fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Predicts this upload's size once another upload has written `more` further bytes, assuming equal speeds. A stalled upload is assumed
    /// not to grow.
    fn projected_len(&self, more: u64, now_ms: u64) -> u64 {
        let written = self.written();
        if now_ms.abs_diff(self.active_ms.load(Ordering::Relaxed)) >= STALL_TIMEOUT_MS {
            return written;
        }
        written + self.announced.saturating_sub(written).min(more)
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
        assert!(budget.has_room(180, 0, 0) && !budget.has_room(250, 0, 0));
        assert!(budget.has_room(700, STALL_TIMEOUT_MS, 0));
        let late = budget.register(Some(250), STALL_TIMEOUT_MS, 0);
        assert!(late.grow(1, STALL_TIMEOUT_MS));
        for share in &long {
            share.note_active(STALL_TIMEOUT_MS);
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
