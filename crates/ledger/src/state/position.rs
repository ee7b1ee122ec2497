//! [`VersionVector`]: the changes that a copy of a ledger has.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::names::LedgerId;

/// Identifies a change uniquely across all ledgers. It is serialized compactly as a pair, because every stored value carries one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u64, LedgerId)", into = "(u64, LedgerId)")]
pub(crate) struct ChangeId {
    /// The change's sequence number, which is higher than all earlier numbers in its ledger.
    pub(crate) number: u64,
    pub(crate) ledger: LedgerId,
}

/// A version vector. It holds the last applied change for this ledger's ID, and for every ledger that it branched from or merged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionVector(BTreeMap<LedgerId, u64>);

impl VersionVector {
    /// Whether this version vector includes every change in `other`.
    pub fn covers(&self, other: &Self) -> bool {
        other.last_changes().all(|change| self.has(change))
    }

    pub(crate) fn has(&self, change: ChangeId) -> bool {
        self.0.get(&change.ledger).is_some_and(|last_number| change.number <= *last_number)
    }

    pub(crate) fn knows(&self, ledger: LedgerId) -> bool {
        self.0.contains_key(&ledger)
    }

    pub(crate) fn advance(&mut self, change: ChangeId) {
        let last_number = self.0.entry(change.ledger).or_default();
        *last_number = change.number.max(*last_number);
    }

    pub(crate) fn last_changes(&self) -> impl Iterator<Item = ChangeId> {
        self.0.iter().map(|(ledger, number)| ChangeId { number: *number, ledger: *ledger })
    }

    pub(crate) fn highest_number(&self) -> u64 {
        self.0.values().copied().max().unwrap_or_default()
    }
}

impl ChangeId {
    /// Derives a generation number for the cache keys that this change adds. If a key is removed and added again, its new generation
    /// reveals that. The number need not be globally unique, only different from the same key's earlier generations.
    pub(crate) fn generation(self) -> u32 {
        (self.ledger.0.wrapping_add(self.number) & u64::from(u32::MAX))
            .try_into()
            .unwrap_or_default()
    }
}

impl From<(u64, LedgerId)> for ChangeId {
    fn from((number, ledger): (u64, LedgerId)) -> Self {
        Self { number, ledger }
    }
}

impl From<ChangeId> for (u64, LedgerId) {
    fn from(change: ChangeId) -> Self {
        (change.number, change.ledger)
    }
}
