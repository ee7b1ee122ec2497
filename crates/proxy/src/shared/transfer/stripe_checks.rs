//! [`StripeChecks`]: lets a member's readers share one digest check of a striped body (one spread across cluster members).
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;
use straightway_mirrors::Digest;
use tokio::sync::watch;
use tokio::time::Instant;

use super::seam::EarlyStopOffset;
use crate::bounded_table::BoundedTable;

/// The digest check state of about 1,024 recently read striped bodies (bodies spread across members). The table has 2,048 entries, because
/// each body is indexed both by key and by `(key, version)`. If an entry is evicted, the body is simply checked again.
#[derive(Debug, Default)]
pub(crate) struct StripeChecks(Mutex<BoundedTable<watch::Sender<CheckProgress>, 2048>>);

/// The state of the digest checks for one striped body.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct CheckProgress {
    /// The number of readers that are hashing the whole body as they send it.
    pub(crate) whole_readers: usize,
    /// The lowest non-zero start offset of the range requests that have finished since `whole_readers` was last zero. A client that reads
    /// the whole body may stop there, because it has the rest from those ranges. Its response therefore waits for the digest check at this
    /// offset.
    pub(crate) seam: EarlyStopOffset,
    /// The number of digest checks requested so far.
    pub(crate) checks_requested: u64,
    /// How many of the check requests counted in `checks_requested` have been answered. One finished check can answer several requests.
    pub(crate) checks_answered: u64,
    /// Whether a task is running the requested checks.
    pub(crate) is_running: bool,
    pub(crate) stage: CheckStage,
    /// Whether a reader has caused a slice to be stored since the last check began.
    pub(crate) has_new_slice: bool,
    /// Whether an unverified slice has been fetched from the origin since the body's last digest check.
    pub(crate) has_unhashed_slice: bool,
    /// Whether the last check found the body complete and correct. This is only a hint, because slices may have been replaced since.
    pub(crate) has_passed: bool,
    /// The end of the cooldown after a check. Until then, only a newly stored slice triggers another check.
    pub(crate) cooldown_until: Option<Instant>,
    /// The number of checks that have found wrong bytes.
    pub(crate) failed_checks: u64,
    /// The checksum of each slice, from a read that matched the digest. Takes 512 KiB per TiB of body.
    pub(crate) verified_sums: Option<Arc<[u32]>>,
    /// The SHA-256 from that read, if the body has no verifiable digest.
    pub(crate) computed_digest: Option<Digest>,
}

/// The current activity of the task that checks a striped body.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum CheckStage {
    #[default]
    PollingMembers,
    /// Waiting to poll the members again, because a slice was missing.
    Pausing,
    /// All slices are stored. The task waits before verifying the body, because another member may do that instead.
    Waiting,
    Verifying,
}

impl CheckProgress {
    /// Whether a digest check is in progress that could still find the stored slices corrupt.
    pub(crate) fn expects_verdict(&self) -> bool {
        self.is_running && (self.has_unhashed_slice || self.stage != CheckStage::PollingMembers)
    }

    /// Whether the digest check can be left to a reader that is hashing the whole body. True while such a reader is active and no verified
    /// slice checksums are known. That reader requests a check when it ends.
    pub(crate) fn is_left_to_whole_reader(&self) -> bool {
        self.whole_readers > 0 && self.verified_sums.is_none()
    }

    /// Makes a paused check task poll the members again now. Returns whether the task was paused.
    pub(crate) fn end_pause(&mut self) -> bool {
        let is_pausing = self.stage == CheckStage::Pausing;
        self.checks_requested += u64::from(is_pausing);
        is_pausing
    }
}

impl StripeChecks {
    pub(crate) fn get_or_create(
        &self,
        key: &str,
        version: &impl Hash,
    ) -> watch::Sender<CheckProgress> {
        let table = self.0.lock();
        if let Some((existing, _)) = table.get((key, version)) {
            table.insert(key, existing.clone());
            return existing;
        }
        let progress = watch::Sender::default();
        table.insert((key, version), progress.clone());
        table.insert(key, progress.clone());
        progress
    }

    /// Returns the check state for the most recently read version of `key`. Used for calls from other members, which specify no version.
    pub(crate) fn latest(&self, key: &str) -> Option<watch::Sender<CheckProgress>> {
        self.0.lock().get(key).map(|(progress, _)| progress)
    }
}
