//! [`RangeTracker`]: the checksums of a file's blocks that were sent to clients before the file was verified. No I/O.
//!
//! Two different checksums for one block mean that a client may hold corrupt bytes. The checksums of a digest-verified download are
//! recorded in the same way. If none of them conflicts, every range sent earlier was correct.
use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The size of a block, the unit that one checksum covers. Requested ranges are widened to block boundaries.
pub(crate) const BLOCK_BYTES: u64 = 256 << 10;
/// Maximum number of checksums per call between members, so that the JSON fits the message size limit.
pub(crate) const MAX_CHECKSUMS_PER_CALL: usize = 2048;
/// How long range requests are refused after corruption is found. Long enough that a client retrying an aborted response is refused, which
/// makes it give up.
pub(super) const REFUSAL_PERIOD: Duration = Duration::from_mins(2);
/// The threshold for extending the period in which a corrupt file's range requests are refused. Extensions up to this length are ignored.
/// Cluster members tell each other the remaining time, so network latency would otherwise prolong the period with every message.
const MIN_REFUSAL_EXTENSION: Duration = Duration::from_secs(30);
/// A file counts as idle after this long without a range request.
pub(super) const IDLE_AFTER: Duration = Duration::from_mins(10);
/// The number of block checksums that are allocated together as one page.
pub(super) const CHECKSUMS_PER_PAGE: u8 = 64;
/// How often a file's unchanged state is written to the journal again, so that the file does not appear idle after a restart.
const RESAVE_AFTER: Duration = Duration::from_mins(1);
/// How long a member reuses the replies of a quorum. It asks the quorum before sending a file's last byte, to learn whether any member has
/// sent unverified bytes of the file.
///
/// The value is shorter than the timeout for calls between members. Suppose that another member tries to notify this member of unverified
/// bytes, and the call times out. By then the old replies have expired, so this member asks the quorum again.
const QUORUM_REPLY_LIFETIME: Duration = Duration::from_secs(1);
/// The highest possible bid ([`RangeTracker::bid`]). Cluster members bid for the job of verifying a file, and the highest bid wins. A
/// member that is already verifying bids this value, so that it keeps the job.
pub(crate) const VERIFYING_BID: u64 = u64::MAX;

#[derive(Debug)]
pub(crate) struct RangeTracker {
    pub(crate) stage: RangeTrackerStage,
    /// This member's bid in the election of the member that verifies the file. Drops to 0 when outbid. `None` if no local task is bidding.
    pub(crate) bid: Option<u64>,
    /// Whether a range with the file's last byte has been sent. From then on, any range could be the one that completes a client's
    /// download.
    pub(crate) has_sent_end: bool,
    /// True if this state was restored from the journal and no quorum has been consulted since. Other members may have sent unverified
    /// bytes while this member was down.
    is_restored: bool,
    /// When this member last asked the other members about the file and got replies from a quorum.
    consulted_at: Option<Instant>,
    block_count: u64,
    /// The block checksums, by page number. Zero means that a block has no checksum.
    pages: BTreeMap<u64, Box<[u64; CHECKSUMS_PER_PAGE as usize]>>,
    /// Marks the checksums that this member has replicated to a quorum. Maps each page number to a bitmap with one bit per checksum.
    replicated_bitmaps: BTreeMap<u64, u64>,
    /// All blocks before this index have verified checksums.
    verified_blocks: u64,
    pub(super) used_at: Instant,
    /// The `(stage, has_sent_end, time)` of the last journal entry, used to skip redundant entries.
    last_saved: (RangeTrackerStage, bool, Instant),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RangeTrackerStage {
    /// Only verified bytes were sent.
    Unused,
    /// Unverified bytes have been sent to clients.
    SentUnverified,
    /// The file is verified, and the checksum of every block is known.
    Verified,
    /// Clients may have received corrupt bytes, so range requests are refused until this time. The file's state is reset afterwards.
    Refusing(Instant),
}

/// The checksums of consecutive blocks.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct BlockChecksums {
    pub(crate) first: u64,
    pub(crate) sums: Vec<u64>,
    /// Whether the checksums are verified, meaning that they come from a read that matched the file's digest. As a special case, a verified
    /// list that starts at the end of the file (`first` equals the block count) is an end marker. The marker says that all members have
    /// compared their checksums with the verified ones.
    pub(crate) are_right: bool,
}

/// A summary of a file's [`RangeTracker`], without the checksums. It is sent to other members and written to the journal.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RangeTrackerSummary {
    pub(crate) is_open: bool,
    has_sent_end: bool,
    /// The remaining time for which range requests are refused because of possible corruption. Zero if they are accepted.
    refusal: Duration,
    claim: Option<u64>,
}

impl RangeTracker {
    pub(super) fn new(len: u64, now: Instant) -> Self {
        Self {
            stage: RangeTrackerStage::Unused,
            bid: None,
            has_sent_end: false,
            is_restored: false,
            consulted_at: None,
            block_count: len.div_ceil(BLOCK_BYTES),
            pages: BTreeMap::new(),
            replicated_bitmaps: BTreeMap::new(),
            verified_blocks: 0,
            used_at: now,
            last_saved: (RangeTrackerStage::Unused, false, now),
        }
    }

    pub(super) fn is_idle(&self, now: Instant) -> bool {
        now - self.used_at >= IDLE_AFTER
    }

    pub(super) fn touch(&mut self, now: Instant) {
        self.has_sent_end &= !self.is_idle(now);
        self.used_at = self.used_at.max(now);
    }

    /// Whether range requests were refused because of possible corruption, and the refusal period has expired.
    pub(super) fn has_refusal_expired(&self, now: Instant) -> bool {
        matches!(self.stage, RangeTrackerStage::Refusing(until) if until <= now)
    }

    /// Whether this file's state is worth retaining. Checksums of sent blocks never expire, because a client may resume its download at any
    /// time.
    pub(super) fn is_needed(&self, now: Instant) -> bool {
        match self.stage {
            RangeTrackerStage::SentUnverified | RangeTrackerStage::Verified => true,
            RangeTrackerStage::Unused if !self.has_sent_end && self.pages.is_empty() => false,
            RangeTrackerStage::Unused => !self.is_idle(now),
            RangeTrackerStage::Refusing(until) => now < until,
        }
    }

    pub(super) fn page_count(&self) -> usize {
        self.pages.len()
    }

    /// Discards the checksums to free memory. Blocks that were sent unverified can then no longer be checked. If an active download has
    /// such blocks, range requests for the file are therefore refused.
    pub(super) fn evict(&mut self, now: Instant) {
        if self.stage == RangeTrackerStage::SentUnverified && !self.is_idle(now) {
            self.refuse(now);
        }
        self.clear();
    }

    fn clear(&mut self) {
        self.pages.clear();
        self.replicated_bitmaps.clear();
        self.verified_blocks = 0;
        if !self.is_refusing() {
            self.stage = RangeTrackerStage::Unused;
        }
    }

    pub(crate) fn is_refusing(&self) -> bool {
        matches!(self.stage, RangeTrackerStage::Refusing(_))
    }

    /// Whether a range must wait for verification, because it could complete a download that contains unverified bytes. `has_last_byte` is
    /// true if the range includes the file's last byte.
    pub(crate) fn must_await_verification(&self, has_last_byte: bool) -> bool {
        self.stage == RangeTrackerStage::SentUnverified && (has_last_byte || self.has_sent_end)
    }

    /// Whether this member must ask a quorum before it finishes sending a range. It asks if the range could complete a client's download,
    /// to learn whether other members have sent unverified bytes. `has_last_byte` is true if the range includes the file's last byte.
    pub(crate) fn needs_quorum(&self, has_last_byte: bool, now: Instant) -> bool {
        (has_last_byte || self.is_restored && self.has_sent_end)
            && self
                .consulted_at
                .is_none_or(|consulted_at| now - consulted_at >= QUORUM_REPLY_LIFETIME)
    }

    pub(crate) fn note_quorum(&mut self, asked_at: Instant) {
        self.is_restored = false;
        self.consulted_at = Some(asked_at);
    }

    /// Returns the checksums of all blocks, or `None` if the file has not been verified.
    pub(crate) fn verified_checksums(&self) -> Option<Vec<u64>> {
        let sums = self.pages.values().flat_map(|page| **page).take_while(|sum| *sum != 0);
        (self.stage == RangeTrackerStage::Verified).then(|| sums.collect())
    }

    /// Returns whether a range response may finish without waiting for verification. `has_last_byte` is true if the range includes the
    /// file's last byte. Admitting such a range records that the last byte was sent.
    pub(crate) fn admit(&mut self, has_last_byte: bool) -> bool {
        let is_admitted = !self.is_refusing() && !self.must_await_verification(has_last_byte);
        self.has_sent_end |= is_admitted && has_last_byte;
        is_admitted
    }

    /// Records that clients are receiving unverified bytes of the file. Call it before sending them. Does nothing if the file is already
    /// verified or its ranges are being refused.
    pub(crate) fn mark_sending_unverified(&mut self) {
        if self.stage == RangeTrackerStage::Unused {
            self.stage = RangeTrackerStage::SentUnverified;
        }
    }

    pub(crate) fn refuse(&mut self, now: Instant) {
        self.refuse_until(now + REFUSAL_PERIOD);
    }

    fn refuse_until(&mut self, deadline: Instant) {
        if !matches!(self.stage, RangeTrackerStage::Refusing(current_deadline) if deadline <= current_deadline + MIN_REFUSAL_EXTENSION)
        {
            self.stage = RangeTrackerStage::Refusing(deadline);
        }
    }

    /// Whether the checksum of `block` is verified, or this member has replicated it to a quorum. A checksum received from another member
    /// does not count, because it may have reached no one else.
    pub(crate) fn is_replicated(&self, block: u64) -> bool {
        let (page, slot) = page_position(block);
        match self.stage {
            RangeTrackerStage::SentUnverified => {
                self.replicated_bitmaps.get(&page).is_some_and(|bits| *bits & (1 << slot) != 0)
            }
            RangeTrackerStage::Verified => true,
            RangeTrackerStage::Unused | RangeTrackerStage::Refusing(_) => false,
        }
    }

    pub(crate) fn mark_replicated(&mut self, block_sums: &BlockChecksums) {
        for (page, slot) in
            (block_sums.first..self.block_count).take(block_sums.sums.len()).map(page_position)
        {
            *self.replicated_bitmaps.entry(page).or_default() |= 1 << slot;
        }
    }

    fn record_checksum(&mut self, block: u64, sum: u64, now: Instant) {
        let (page, slot) = page_position(block);
        let sum = sum.max(1);
        let stored_sum = &mut self.pages.entry(page).or_insert_with(|| Box::new([0; _]))[slot];
        if *stored_sum == 0 {
            *stored_sum = sum;
        } else if *stored_sum != sum {
            self.refuse(now);
        }
    }

    pub(crate) fn record_checksums(&mut self, block_sums: &BlockChecksums, now: Instant) {
        self.used_at = self.used_at.max(now);
        for (block, sum) in (block_sums.first..self.block_count).zip(&block_sums.sums) {
            self.record_checksum(block, *sum, now);
        }
        if block_sums.are_right && block_sums.first <= self.verified_blocks && !self.is_refusing() {
            self.verified_blocks =
                self.verified_blocks.max(block_sums.first + block_sums.sums.len() as u64);
            if block_sums.first == self.block_count {
                self.stage = RangeTrackerStage::Verified;
            }
        }
    }

    pub(crate) fn summary(&self, now: Instant) -> RangeTrackerSummary {
        RangeTrackerSummary {
            is_open: self.stage == RangeTrackerStage::SentUnverified,
            has_sent_end: self.has_sent_end,
            refusal: match self.stage {
                RangeTrackerStage::Refusing(until) => until - now,
                _ => Duration::ZERO,
            },
            claim: self.bid,
        }
    }

    pub(crate) fn merge(&mut self, summary: &RangeTrackerSummary, now: Instant) {
        if summary.is_open {
            self.mark_sending_unverified();
        }
        if !summary.refusal.is_zero() {
            self.refuse_until(now + summary.refusal.min(REFUSAL_PERIOD));
        }
        self.has_sent_end |= summary.has_sent_end;
        if summary.claim > self.bid {
            self.bid = self.bid.and(Some(0));
        }
    }

    /// Returns the summary of this file's state to append to the journal, or `None` if no entry is needed. `has_sums` is true if there are
    /// unverified checksums to save.
    pub(super) fn summary_to_save(
        &mut self,
        has_sums: bool,
        now: Instant,
    ) -> Option<RangeTrackerSummary> {
        let (stage, has_sent_end, saved_at) = self.last_saved;
        let is_unchanged = stage == self.stage && has_sent_end == self.has_sent_end;
        if self.has_refusal_expired(now)
            || is_unchanged && !has_sums && now - saved_at < RESAVE_AFTER
        {
            return None;
        }
        self.last_saved = (self.stage, self.has_sent_end, now);
        Some(self.summary(now))
    }

    /// Restores the state summary `summary` and the checksums in `block_sums` from a journal entry that was written at `written_at`. The
    /// checksums of a verified file are not restored.
    pub(super) fn replay(
        &mut self,
        summary: &RangeTrackerSummary,
        block_sums: &BlockChecksums,
        written_at: Instant,
    ) {
        self.is_restored = true;
        self.merge(summary, written_at);
        if summary.is_open {
            self.record_checksums(block_sums, written_at);
        } else {
            self.clear();
        }
    }
}

/// Returns the `(page number, index within the page)` at which the checksum of `block` is stored.
fn page_position(block: u64) -> (u64, usize) {
    let slot = block % u64::from(CHECKSUMS_PER_PAGE);
    (block / u64::from(CHECKSUMS_PER_PAGE), usize::try_from(slot).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_all_right_checksums_settle_a_tracker() {
        let now = Instant::now();
        let lists = [(0, vec![7, 8]), (2, vec![9]), (3, vec![])]
            .map(|(first, sums)| BlockChecksums { first, sums, are_right: true });
        for (sent, heard, expected) in [
            (8, &lists[..], RangeTrackerStage::Verified),
            (8, &lists[1..], RangeTrackerStage::SentUnverified),
            (8, &lists[..2], RangeTrackerStage::SentUnverified),
            (1, &lists[..], RangeTrackerStage::Refusing(now + REFUSAL_PERIOD)),
        ] {
            let mut tracker = RangeTracker::new(3 * BLOCK_BYTES - 1, now);
            tracker.mark_sending_unverified();
            tracker.record_checksum(1, sent, now);
            for list in heard {
                tracker.record_checksums(list, now);
            }
            assert_eq!(tracker.stage, expected);
        }
    }
}
