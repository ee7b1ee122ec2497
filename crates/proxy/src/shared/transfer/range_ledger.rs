//! [`RangeLedger`]: the checksums of the unverified bytes that clients have got of one file by ranges. No I/O.
//!
//! Two checksums for one block mean that a client may hold wrong bytes. The checksums of a download that has had the digest are noted like
//! any others, so a ledger that has taken all of them proves every earlier range.
use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::bounded_table::BoundedTable;

/// The bytes that one checksum covers. A range is widened to whole blocks, and one of them waits in memory.
pub(crate) const BLOCK_BYTES: u64 = 256 << 10;
/// Checksums in one call between members, so that their JSON fits.
pub(crate) const MAX_SUMS: usize = 2048;
/// How long ranges are refused after wrong bytes. Clients give up at the first refusal, and ask again sooner than this after a cut.
const REFUSAL: Duration = Duration::from_mins(2);
/// After this time without a range, no client is taken to be reading the file.
const IDLE: Duration = Duration::from_mins(10);
/// The claim of a member that has begun to read the file.
pub(crate) const READING: u64 = u64::MAX;

/// The ledgers of the last 4,096 files, by key and length. A new one frees those that no client needs any more.
#[derive(Debug, Default)]
pub(crate) struct RangeLedgers(Mutex<BoundedTable<watch::Sender<RangeLedger>, 4096>>);

#[derive(Debug)]
pub(crate) struct RangeLedger {
    pub(crate) stage: LedgerStage,
    /// Set while a task of this member wants to read the whole file. It falls to 0 when another member has a higher one.
    pub(crate) claim: Option<u64>,
    /// Whether a client has got the file's last byte from a verified slice, so that any other range may complete its download.
    pub(crate) has_sent_end: bool,
    blocks: u64,
    /// By block.
    sums: BTreeMap<u64, u64>,
    /// The blocks before this one have their right checksums.
    confirmed: u64,
    used_at: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LedgerStage {
    /// Only verified bytes were sent.
    Unused,
    /// Clients have bytes that are not known to be right.
    Open,
    /// It has the right checksum of each block.
    Settled,
    /// Clients may have wrong bytes. A new ledger takes its place at this time.
    Refusing(Instant),
}

/// The checksums of consecutive blocks.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct BlockSums {
    pub(crate) first: u64,
    pub(crate) sums: Vec<u64>,
    /// Whether they are of a download with the digest. An empty list behind the last block says that all members have compared them.
    pub(crate) are_right: bool,
}

/// What a member tells the others about its ledger.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LedgerNews {
    is_open: bool,
    has_sent_end: bool,
    /// The rest of the refusal, or zero.
    refusal: Duration,
    claim: Option<u64>,
}

impl RangeLedgers {
    pub(crate) fn of(&self, key: &str, len: u64, now: Instant) -> watch::Sender<RangeLedger> {
        let table = self.0.lock();
        if let Some((known, _)) = table.get((key, len))
            && !matches!(known.borrow().stage, LedgerStage::Refusing(until) if until <= now)
        {
            known.send_if_modified(|ledger| {
                ledger.has_sent_end &= now - ledger.used_at < IDLE;
                ledger.used_at = now;
                false
            });
            return known;
        }
        table.retain(|ledger| ledger.borrow().is_needed(now));
        let new = watch::Sender::new(RangeLedger::new(len, now));
        table.insert((key, len), new.clone());
        new
    }
}

impl RangeLedger {
    fn new(len: u64, now: Instant) -> Self {
        Self {
            stage: LedgerStage::Unused,
            claim: None,
            has_sent_end: false,
            blocks: len.div_ceil(BLOCK_BYTES),
            sums: BTreeMap::new(),
            confirmed: 0,
            used_at: now,
        }
    }

    /// A client may resume its download at any time, so unproven checksums stay. A waiting range may still open an unused ledger.
    fn is_needed(&self, now: Instant) -> bool {
        match self.stage {
            LedgerStage::Unused | LedgerStage::Open => true,
            LedgerStage::Settled => now - self.used_at < IDLE,
            LedgerStage::Refusing(until) => now < until,
        }
    }

    pub(crate) fn is_refusing(&self) -> bool {
        matches!(self.stage, LedgerStage::Refusing(_))
    }

    /// Whether a range could complete a download with unproven bytes. `has_end`: it has the file's last byte.
    pub(crate) fn holds_back(&self, has_end: bool) -> bool {
        self.stage == LedgerStage::Open && (has_end || self.has_sent_end)
    }

    /// Whether a range of verified bytes may be sent at once. If so, it counts as sent.
    pub(crate) fn admit_verified(&mut self, has_end: bool) -> bool {
        let is_admitted = !self.is_refusing() && !self.holds_back(has_end);
        self.has_sent_end |= is_admitted && has_end;
        is_admitted
    }

    /// To be called before unverified bytes are sent.
    pub(crate) fn open(&mut self) {
        if self.stage == LedgerStage::Unused {
            self.stage = LedgerStage::Open;
        }
    }

    pub(crate) fn refuse(&mut self, now: Instant) {
        self.refuse_until(now + REFUSAL);
    }

    /// A refusal is never extended, because members would prolong each other's without end.
    fn refuse_until(&mut self, until: Instant) {
        if !self.is_refusing() {
            self.stage = LedgerStage::Refusing(until);
        }
    }

    pub(crate) fn note(&mut self, block: u64, sum: u64, now: Instant) {
        if *self.sums.entry(block).or_insert(sum) != sum {
            self.refuse(now);
        }
    }

    pub(crate) fn note_all(&mut self, list: &BlockSums, now: Instant) {
        for (block, sum) in (list.first..self.blocks).zip(&list.sums) {
            self.note(block, *sum, now);
        }
        if list.are_right && list.first <= self.confirmed && !self.is_refusing() {
            self.confirmed = self.confirmed.max(list.first + list.sums.len() as u64);
            if list.first == self.blocks {
                self.stage = LedgerStage::Settled;
            }
        }
    }

    pub(crate) fn news(&self, now: Instant) -> LedgerNews {
        LedgerNews {
            is_open: self.stage == LedgerStage::Open,
            has_sent_end: self.has_sent_end,
            refusal: match self.stage {
                LedgerStage::Refusing(until) => until - now,
                _ => Duration::ZERO,
            },
            claim: self.claim,
        }
    }

    pub(crate) fn merge(&mut self, news: &LedgerNews, now: Instant) {
        if news.is_open {
            self.open();
        }
        if !news.refusal.is_zero() {
            self.refuse_until(now + news.refusal.min(REFUSAL));
        }
        self.has_sent_end |= news.has_sent_end;
        if news.claim > self.claim {
            self.claim = self.claim.and(Some(0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_all_right_checksums_settle_a_ledger() {
        let now = Instant::now();
        let lists = [(0, vec![7, 8]), (2, vec![9]), (3, vec![])].map(|(first, sums)| BlockSums {
            first,
            sums,
            are_right: true,
        });
        for (sent, heard, expected) in [
            (8, &lists[..], LedgerStage::Settled),
            (8, &lists[1..], LedgerStage::Open),
            (8, &lists[..2], LedgerStage::Open),
            (1, &lists[..], LedgerStage::Refusing(now + REFUSAL)),
        ] {
            let mut ledger = RangeLedger::new(3 * BLOCK_BYTES - 1, now);
            ledger.open();
            ledger.note(1, sent, now);
            for list in heard {
                ledger.note_all(list, now);
            }
            assert_eq!(ledger.stage, expected);
        }
    }

    #[test]
    fn a_new_ledger_frees_only_those_that_are_settled_and_idle() {
        let now = Instant::now();
        for (stage, later, expected) in [
            (LedgerStage::Settled, now + IDLE, LedgerStage::Unused),
            (LedgerStage::Settled, now, LedgerStage::Settled),
            (LedgerStage::Open, now + IDLE, LedgerStage::Open),
        ] {
            let ledgers = RangeLedgers::default();
            ledgers.of("file", 9, now).send_modify(|ledger| ledger.stage = stage);
            ledgers.of("other", 9, later);
            assert_eq!(ledgers.of("file", 9, later).borrow().stage, expected);
        }
    }

    #[test]
    fn a_refusal_ends_at_the_same_time_on_all_members() {
        let now = Instant::now();
        let later = now + REFUSAL / 2;
        let members = [RangeLedgers::default(), RangeLedgers::default()];
        members[0].of("file", 9, now).send_modify(|ledger| ledger.refuse(now));
        let news = members[0].of("file", 9, later).borrow().news(later);
        members[1].of("file", 9, later).send_modify(|ledger| ledger.merge(&news, later));
        for member in members {
            assert!(member.of("file", 9, later).borrow().is_refusing());
            assert!(!member.of("file", 9, now + REFUSAL).borrow().is_refusing());
        }
    }

    #[test]
    fn an_end_that_was_sent_holds_back_other_ranges_until_the_file_is_idle() {
        let now = Instant::now();
        let ledgers = RangeLedgers::default();
        ledgers.of("file", 9, now).send_modify(|ledger| {
            assert!(ledger.admit_verified(true));
            ledger.open();
        });
        assert!(ledgers.of("file", 9, now).borrow().holds_back(false));
        assert!(!ledgers.of("file", 9, now + IDLE).borrow().holds_back(false));
    }
}
