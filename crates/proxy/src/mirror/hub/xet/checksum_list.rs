//! [`XetChecksumList`]: the checksums of a file's byte ranges (*terms*) in Xet downloads, and how members merge them. No I/O.
//!
//! Each download URL contains a random list ID. A list adopts another list's IDs only together with all of its checksums, so a client
//! cannot finish under a list that is unaware of its earlier terms. Conflicting checksums or a wrong digest start a new round, which
//! discards all IDs. The later round wins a merge, so a returning member cannot restore discarded IDs.
//!
//! A saved list may lack the checksums of terms that other members have sent. So after a restart its IDs are inactive (*dormant*) until
//! another member reports them as active, or all members have merged their saved lists.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::payloads::xet::{ChecksumSyncPage, ReaderBid};
use crate::payloads::xet_tokens::ResumableTokens;

/// Maximum number of checksums per [`ChecksumSyncPage`], so that its JSON fits into one call between members.
const MAX_SUMS_PER_PAGE: usize = 2048;
/// Maximum number of IDs for one file's list of range checksums. A list has several IDs only if several members created it concurrently.
const MAX_CHECKSUM_LIST_IDS: usize = 64;

/// One member's checksums of a file's byte ranges (Xet's *terms*), and the downloads that rely on them.
#[derive(Debug, Default)]
pub(super) struct XetChecksumList {
    /// Increases each time the checksums are discarded as wrong. In a merge, the higher round replaces the lower one.
    pub(super) round: u64,
    /// The active IDs of this list. A download may continue only if its URL has one of them.
    pub(super) ids: BTreeSet<u64>,
    /// The tokens whose downloads have been checksummed from the first byte, and may therefore request ranges in mid-file.
    pub(super) tokens: ResumableTokens,
    /// The IDs of this list that were restored from disk. Downloads cannot use them until the other members confirm them, because the saved
    /// list may lack the checksums of ranges that those members sent.
    dormant_ids: BTreeSet<u64>,
    /// The download tokens restored from disk. They are accepted once an ID in `dormant_ids` is active again.
    dormant_tokens: ResumableTokens,
    /// The IDs of the other cluster members at the time when this list was saved. Empty unless it was restored from disk.
    former_members: Vec<u64>,
    /// One checksum per term (a byte range of the file). Each is mixed with the previous entry, so if two chains agree on one entry, they
    /// agree on all earlier entries.
    chain: Vec<u64>,
    /// The index of the highest term (a byte range of the file) that a client has requested.
    pub(super) max_requested_term: u64,
    /// This member's bid in the election of the member that reads and verifies the file. If another member bids higher, this bid is
    /// withdrawn.
    pub(super) claim: ReaderBid,
}

/// The on-disk form of a [`XetChecksumList`], which lets downloads continue after a restart.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SavedChecksumList {
    /// The number of the verification attempt to which the saved IDs and checksums belong.
    pub(super) round: u64,
    /// The IDs by which download URLs could refer to this list. After a restart, they are inactive until the other members confirm them.
    pub(super) numbers: BTreeSet<u64>,
    /// The download tokens that were accepted. After a restart, they are accepted again once one of the saved IDs is active.
    #[serde(default)]
    pub(super) tokens: ResumableTokens,
    /// The IDs of the other members that were reachable when this state was saved.
    pub(super) members: Vec<u64>,
    /// One checksum for each byte range from the start of the file, each mixed with the previous one.
    chain: Vec<u64>,
}

impl SavedChecksumList {
    /// Whether the saved state includes `list_id` and at least `term_count` checksums.
    pub(super) fn covers(&self, list_id: u64, term_count: u64) -> bool {
        self.numbers.contains(&list_id) && term_count <= self.chain.len() as u64
    }
}

impl XetChecksumList {
    pub(super) fn restore(saved: &SavedChecksumList) -> Self {
        Self {
            round: saved.round,
            dormant_ids: saved.numbers.clone(),
            dormant_tokens: saved.tokens.clone(),
            former_members: saved.members.clone(),
            chain: saved.chain.clone(),
            ..Self::default()
        }
    }

    pub(super) fn to_saved(&self, members: Vec<u64>) -> SavedChecksumList {
        SavedChecksumList {
            round: self.round,
            numbers: self.ids.clone(),
            tokens: self.tokens.clone(),
            members,
            chain: self.chain.clone(),
        }
    }

    /// Lets downloads use the list IDs from before a restart again, and returns whether any ID was reactivated. All members from before
    /// the restart must be in `members`. An ID is then reactivated if every other member has also restored it from disk. `replies` holds
    /// each member's final synchronization message, which lists its restored IDs.
    pub(super) fn reactivate_ids(&mut self, members: &[u64], replies: &[ChecksumSyncPage]) -> bool {
        if !self.former_members.iter().all(|member| members.contains(member)) {
            return false;
        }
        let previous_count = self.ids.len();
        let is_common = |list_id: &u64| replies.iter().all(|page| page.dormant.contains(list_id));
        let common_ids = self.dormant_ids.iter().copied().filter(is_common);
        self.ids.extend(common_ids.take(MAX_CHECKSUM_LIST_IDS.saturating_sub(previous_count)));
        self.ids.len() > previous_count
    }

    /// Accepts the download tokens restored from disk, once a list ID that was saved with them is active again.
    pub(super) fn reactivate_tokens(&mut self) {
        if !self.ids.is_disjoint(&self.dormant_ids) {
            self.tokens.merge(&std::mem::take(&mut self.dormant_tokens));
        }
    }

    /// The number of terms (byte ranges of the file) whose checksum is known.
    pub(super) fn checksum_count(&self) -> u64 {
        self.chain.len() as u64
    }

    pub(super) fn checksum(&self, term: u64) -> Option<u64> {
        let (link, earlier_links) = self.chain.get(..=usize::try_from(term).ok()?)?.split_last()?;
        Some(link ^ scramble_last(earlier_links))
    }

    /// Records the checksum of the next term (a byte range of the file). If `term` already has a different checksum, invalidates all
    /// current downloads.
    pub(super) fn record_checksum(&mut self, term: u64, checksum: u64) {
        match self.checksum(term) {
            Some(existing) if existing != checksum => self.invalidate(),
            Some(_) => {}
            None => self.chain.push(checksum ^ scramble_last(&self.chain)),
        }
    }

    /// Discards all checksums and IDs, which fails all current downloads. Used when clients may have received wrong bytes.
    pub(super) fn invalidate(&mut self) {
        *self = Self { round: self.round.saturating_add(1), ..Self::default() };
    }

    /// Builds the next synchronization message for a member whose last message was `last_page`. If `last_page` is `None`, assumes that the
    /// member lacks at most the newest checksum.
    pub(super) fn next_page(&self, last_page: Option<&ChecksumSyncPage>) -> ChecksumSyncPage {
        let Self { round, max_requested_term: wanted, claim, .. } = self;
        let checksum_count = self.chain.len();
        let common_count = match last_page {
            Some(last_page) if last_page.round == *round => last_page.known.min(checksum_count),
            Some(_) => 0,
            None => checksum_count.saturating_sub(1),
        };
        let start_index = common_count.saturating_sub(1);
        let ids = self.ids.clone();
        let chain = self.chain.iter().skip(start_index).take(MAX_SUMS_PER_PAGE).copied().collect();
        ChecksumSyncPage {
            round: *round,
            numbers: ids,
            dormant: self.dormant_ids.clone(),
            tokens: self.tokens.clone(),
            known: checksum_count,
            from: start_index,
            chain,
            wanted: *wanted,
            claim: *claim,
        }
    }

    pub(super) fn merge(&mut self, page: &ChecksumSyncPage) {
        if page.round < self.round {
            return;
        }
        if page.round > self.round {
            *self = Self { round: page.round, ..Self::default() };
        }
        self.max_requested_term = self.max_requested_term.max(page.wanted);
        if page.claim > self.claim {
            self.claim = ReaderBid::None;
        }
        let overlap =
            self.chain.get(page.from..).filter(|links| page.from == 0 || !links.is_empty());
        let Some(overlap) = overlap else { return };
        if overlap.iter().zip(&page.chain).any(|(local, other)| local != other) {
            return self.invalidate();
        }
        let new_links = page.chain.iter().skip(overlap.len());
        self.chain.extend(new_links);
        if page.is_last() {
            self.tokens.merge(&page.tokens);
            self.ids = self.ids.union(&page.numbers).take(MAX_CHECKSUM_LIST_IDS).copied().collect();
        }
    }

    /// Whether synchronization with another member is complete, so that each side has all of the other's checksums. Call it after merging
    /// `reply`, the reply to `sent_page`.
    pub(super) fn is_synced(&self, sent_page: &ChecksumSyncPage, reply: &ChecksumSyncPage) -> bool {
        reply.known >= sent_page.known
            && [sent_page, reply].iter().all(|page| page.round == self.round && page.is_last())
    }
}

/// Scrambles the last entry of a chain, for mixing with the next checksum. 0 for an empty chain.
fn scramble_last(chain: &[u64]) -> u64 {
    chain.last().map_or(0, |last| last.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only its first checksum depends on `first`.
    fn checksum_list(number: u64, first: u64, terms: u64) -> XetChecksumList {
        let mut checksum_list =
            XetChecksumList { ids: [number].into(), ..XetChecksumList::default() };
        (0..terms).for_each(|term| {
            checksum_list.record_checksum(term, if term == 0 { first } else { !term });
        });
        checksum_list
    }

    /// Returns the number of calls.
    fn exchange(local: &mut XetChecksumList, other: &mut XetChecksumList) -> usize {
        let mut last = None;
        let calls = (1..9).find(|_| {
            let sent = local.next_page(last.as_ref());
            assert!(serde_json::to_vec(&sent).expect("JSON").len() < 60_000);
            other.merge(&sent);
            let answer = last.insert(other.next_page(Some(&sent)));
            local.merge(answer);
            local.is_synced(&sent, answer)
        });
        calls.expect("an end")
    }

    #[test]
    fn checksum_lists_of_the_same_bytes_become_one() {
        for (here, there, calls) in [
            (0, 0, 1),
            (1, 0, 1),
            (5000, 4999, 1),
            (3, 9, 1),
            (9, 3, 2),
            (0, 5000, 3),
            (5000, 0, 4),
        ] {
            let mut local = checksum_list(1, 7, here);
            let mut other = checksum_list(2, 7, there);
            assert_eq!(exchange(&mut local, &mut other), calls, "{here} {there}");
            for merged in [local, other] {
                assert_eq!(merged.chain, checksum_list(0, 7, here.max(there)).chain);
                assert_eq!(merged.ids, [1, 2].into());
            }
        }
    }

    #[test]
    fn other_bytes_end_the_numbers_for_good() {
        for (here, there) in [(1, 1), (9, 9), (9, 8), (1, 5000), (5000, 1)] {
            let mut local = checksum_list(1, 7, here);
            let mut other = checksum_list(2, 8, there);
            exchange(&mut local, &mut other);
            let mut returned = checksum_list(1, 7, 0);
            exchange(&mut returned, &mut local);
            assert!([local, other, returned].iter().all(|merged| merged.ids.is_empty()));
        }
    }

    #[test]
    fn a_number_is_not_learned_without_all_its_checksums() {
        let mut local = XetChecksumList::default();
        let other = checksum_list(1, 7, 5000);
        for last in [None, Some(local.next_page(None))] {
            local.merge(&other.next_page(last.as_ref()));
            assert!(local.ids.is_empty());
        }
    }

    #[test]
    fn a_second_reading_confirms_only_the_same_bytes() {
        for (sum, expected) in [(!1, Some(7)), (1, None)] {
            let mut local = checksum_list(1, 7, 2);
            local.record_checksum(1, sum);
            assert_eq!(local.checksum(0), expected);
        }
    }

    #[test]
    fn a_saved_number_wakes_only_with_the_saved_checksums_of_all_members() {
        let restored = |first, terms| {
            XetChecksumList::restore(&checksum_list(1, first, terms).to_saved(vec![2]))
        };
        for (mut other, member, wakes) in [
            (restored(7, 9), 2, true),
            (checksum_list(1, 7, 9), 3, true),
            (restored(7, 9), 3, false),
            (restored(8, 9), 2, false),
            (XetChecksumList::default(), 2, false),
        ] {
            let mut here = restored(7, 3);
            assert!(here.ids.is_empty());
            exchange(&mut here, &mut other);
            here.reactivate_ids(&[member], &[other.next_page(None)]);
            assert_eq!(here.ids.contains(&1), wakes, "{member} {other:?}");
            assert!(!wakes || here.checksum_count() == 9);
        }
    }

    #[test]
    fn the_page_of_an_earlier_version_is_read() {
        let text =
            r#"{"round":0,"numbers":[1],"known":0,"from":0,"chain":[],"wanted":0,"claim":"None"}"#;
        assert!(serde_json::from_str::<ChecksumSyncPage>(text).unwrap().dormant.is_empty());
    }

    #[test]
    fn only_the_higher_claim_stays() {
        use ReaderBid::{Candidate, None, Reading};
        for (claims, expected) in [
            ([Candidate(2), Candidate(1)], [Candidate(2), None]),
            ([Candidate(2), Reading], [None, Reading]),
        ] {
            let [mut local, mut other] =
                claims.map(|claim| XetChecksumList { claim, ..checksum_list(1, 7, 0) });
            exchange(&mut local, &mut other);
            assert_eq!([local.claim, other.claim], expected);
        }
    }
}
