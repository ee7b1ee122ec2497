//! [`ChecksumLossTracker`]: tracks when this node may last have lost a file's checksums. Tokens issued after that time can safely continue their
//! downloads. No I/O.
//!
//! Times are in milliseconds since the Unix epoch.
use super::checksum_list::XetChecksumList;
use crate::payloads::xet_tokens::ResumableTokens;

/// The length of the ban on resuming Xet downloads after a file fails verification. A token issued during the ban cannot resume in
/// mid-file. Otherwise a client that received wrong bytes could renew its token and complete a corrupt file.
const RESUME_BAN_MS: u64 = 120_000;
/// The number of one-byte hash slots in [`SeenFiles`], the approximate set of files that have had Xet checksums.
const FILE_SLOTS: usize = 1 << 18;

#[derive(Debug)]
pub(super) struct ChecksumLossTracker {
    lost_ms: u64,
    round: u64,
}

/// The files for which this node has tracked Xet download checksums since it started. Used to tell whether a file's earlier checksums may
/// have been lost. The set has false positives, but no false negatives.
#[derive(Debug)]
pub(super) struct SeenFiles {
    started_ms: u64,
    slots: Vec<bool>,
}

impl ChecksumLossTracker {
    pub(super) fn new(lost_ms: u64, checksum_list: &XetChecksumList) -> Self {
        Self { lost_ms, round: checksum_list.round }
    }

    /// Updates the set of Xet tokens that may resume a download in mid-file. Call this after every change to `checksum_list`, which holds
    /// the file's checksums. A failed verification discards these checksums, so tokens issued before the failure may no longer resume.
    pub(super) fn observe(&mut self, checksum_list: &mut XetChecksumList, now_ms: u64) {
        if self.round != checksum_list.round {
            *self = Self::new(now_ms + RESUME_BAN_MS, checksum_list);
        }
        checksum_list.tokens.merge(&ResumableTokens::after(self.lost_ms));
        checksum_list.reactivate_tokens();
    }
}

impl SeenFiles {
    pub(super) fn new(started_ms: u64) -> Self {
        Self { started_ms, slots: vec![false; FILE_SLOTS] }
    }

    /// Records that a new checksum list was created for the file with this hash. Returns the latest time at which the node may have lost an
    /// earlier list for the file. If the file is already in this set, that time is `now_ms`. Otherwise it is the node's start time.
    pub(super) fn record_new_checksum_list(&mut self, hash: u64, now_ms: u64) -> u64 {
        let slot = usize::try_from(hash % FILE_SLOTS as u64).unwrap_or_default();
        if std::mem::replace(&mut self.slots[slot], true) { now_ms } else { self.started_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payloads::xet_tokens::TokenId;

    fn token(issued_ms: u64) -> TokenId {
        TokenId::new(issued_ms, 0)
    }

    #[test]
    fn after_wrong_bytes_an_old_or_renewed_token_has_to_begin_again() {
        let mut checksum_list = XetChecksumList::default();
        let mut loss = ChecksumLossTracker::new(10, &checksum_list);
        loss.observe(&mut checksum_list, 20);
        assert!(
            !checksum_list.tokens.contains(token(9)) && checksum_list.tokens.contains(token(11))
        );
        checksum_list.invalidate();
        loss.observe(&mut checksum_list, 30);
        checksum_list.tokens.insert(token(11));
        loss.observe(&mut checksum_list, 9 * RESUME_BAN_MS);
        let covered =
            [11, 12, 31, 31 + RESUME_BAN_MS].map(|ms| checksum_list.tokens.contains(token(ms)));
        assert_eq!(covered, [true, false, false, true]);
    }

    #[test]
    fn tokens_outlast_a_restart_only_with_their_number() {
        let mut before = XetChecksumList::default();
        before.ids.insert(1);
        before.tokens.insert(token(5));
        for number in [1, 2] {
            let mut checksum_list = XetChecksumList::restore(&before.to_saved(Vec::new()));
            checksum_list.ids.insert(number);
            ChecksumLossTracker::new(10, &checksum_list).observe(&mut checksum_list, 20);
            let mut other = XetChecksumList::default();
            other.merge(&checksum_list.next_page(None));
            assert_eq!(other.tokens.contains(token(5)), number == 1);
        }
    }

    #[test]
    fn a_second_checksum_list_of_a_file_follows_a_loss() {
        let mut seen = SeenFiles::new(10);
        assert_eq!([1, 2, 1].map(|hash| seen.record_new_checksum_list(hash, 20)), [10, 10, 20]);
    }
}
