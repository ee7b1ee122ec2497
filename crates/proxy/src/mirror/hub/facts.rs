//! [`HubFacts`]: what a hub has recently said about whole repositories, and the pure rules for how long that holds.
//!
//! A fact has the time at which the node *asked*, in Unix milliseconds. Whatever is derived from it takes that time along as its `Age`, so
//! no chain of derived entries outlasts one `ttl`. A lost fact only costs a request.
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, OnceCell};

use crate::bounded_table::BoundedTable;

const MAX_FACTS: usize = 16 * 1024;
/// How long a question that the hub has failed to answer is not repeated.
const UNANSWERED_DELAY_MS: u64 = 1000;

/// All keys begin with the route, the repository and the login.
#[derive(Debug, Default)]
pub(super) struct HubFacts {
    pub(super) branches: BoundedTable<BranchHead, MAX_FACTS>,
    /// Locked by the request that is resolving a branch.
    pub(super) branch_locks: BoundedTable<Weak<Mutex<()>>, MAX_FACTS>,
    /// The parts of a login's right to a commit.
    pub(super) proofs: BoundedTable<Arc<OnceCell<Proof>>, MAX_FACTS>,
    /// When the hub has last refused a login.
    pub(super) refusals: BoundedTable<u64, MAX_FACTS>,
    /// The commits whose list has not arrived in time.
    pub(super) slow_lists: BoundedTable<(), MAX_FACTS>,
    /// The time of the last purge since `started_ms`.
    pub(super) purged_ms: AtomicU64,
    pub(super) started_ms: u64,
}

/// The commit to which a branch or tag has pointed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BranchHead {
    pub(super) commit: String,
    pub(super) asked_ms: u64,
}

/// The hub's answer to one question about a right, with its time.
#[derive(Debug, Clone, Copy)]
pub(super) enum Proof {
    Granted(u64),
    NotGranted(u64),
    Unanswered(u64),
}

/// Decides which facts still hold.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Validity {
    pub(super) now_ms: u64,
    pub(super) ttl: Duration,
    /// The time of the last purge or refusal, which has ended all earlier facts.
    pub(super) reset_ms: u64,
}

impl Validity {
    pub(super) fn holds(self, asked_ms: u64) -> bool {
        asked_ms > self.reset_ms && self.is_recent(asked_ms)
    }

    /// A time in the future is not recent, because the clock has been set back.
    fn is_recent(self, asked_ms: u64) -> bool {
        self.now_ms
            .checked_sub(asked_ms)
            .is_some_and(|age_ms| Duration::from_millis(age_ms) < self.ttl)
    }

    /// Whether `proof` spares the node its question.
    pub(super) fn settles(self, proof: Proof) -> bool {
        match proof {
            Proof::Granted(asked_ms) => self.holds(asked_ms),
            Proof::NotGranted(asked_ms) => self.is_recent(asked_ms),
            Proof::Unanswered(failed_ms) => self.now_ms.abs_diff(failed_ms) < UNANSWERED_DELAY_MS,
        }
    }

    /// The earliest time at which the node can have asked for a response with this `Age`, which is rounded down.
    pub(crate) fn asked_ms(self, age_secs: u64) -> u64 {
        self.now_ms.saturating_sub(age_secs.saturating_add(1).saturating_mul(1000))
    }

    /// Chooses a branch's commit from what a file's response and the stored description say. `None` if only the hub can tell.
    pub(super) fn branch_head(
        self,
        by_file: Option<BranchHead>,
        described: Option<BranchHead>,
    ) -> Option<BranchHead> {
        // A description that clients may still get has a say even if its rounded age makes it seem too old.
        if let (Some(by_file), Some(described)) = (&by_file, &described)
            && by_file.commit != described.commit
            && self.holds(by_file.asked_ms)
            && self.is_recent(described.asked_ms + 1000)
        {
            return None;
        }
        by_file
            .into_iter()
            .chain(described)
            .max_by_key(|head| head.asked_ms)
            .filter(|head| self.holds(head.asked_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALIDITY: Validity =
        Validity { now_ms: 100_000, ttl: Duration::from_mins(1), reset_ms: 0 };

    #[test]
    fn a_right_ends_with_the_ttl_a_reset_or_a_clock_that_is_set_back() {
        for (asked_ms, reset_ms, holds) in
            [(40_001, 0, true), (40_000, 0, false), (100_001, 0, false), (50_000, 50_000, false)]
        {
            assert_eq!(
                Validity { reset_ms, ..VALIDITY }.settles(Proof::Granted(asked_ms)),
                holds,
                "{asked_ms}"
            );
        }
        assert!(VALIDITY.holds(VALIDITY.asked_ms(58)) && !VALIDITY.holds(VALIDITY.asked_ms(59)));
        assert!(!VALIDITY.settles(Proof::Unanswered(99_000)));
    }

    #[test]
    fn the_hub_decides_if_two_fresh_sources_name_different_commits() {
        let head = |commit: &str, asked_ms| Some(BranchHead { commit: commit.into(), asked_ms });
        for (by_file, described, chosen) in [
            (head("a", 50_000), head("a", 60_000), head("a", 60_000)),
            (head("a", 50_000), head("b", 60_000), None),
            (head("a", 60_000), head("b", 50_000), None),
            (head("a", 10_000), head("b", 60_000), head("b", 60_000)),
            (head("a", 60_000), head("b", 10_000), head("a", 60_000)),
            (None, head("b", 10_000), None),
        ] {
            assert_eq!(VALIDITY.branch_head(by_file, described), chosen);
        }
    }
}
