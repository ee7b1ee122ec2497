//! A mergeable observed-remove set, [`OrSet`]. Each value is labelled with the change that added it, so no tombstones are needed.
//!
//! If only one ledger copy has a value, the other copy has either not seen that change or has removed the value since. Its [`VersionVector`]
//! tells the two cases apart.
use serde::{Deserialize, Serialize};

use super::position::{ChangeId, VersionVector};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct OrSetEntry<T> {
    pub(crate) value: T,
    pub(crate) made_by: ChangeId,
}

/// The version vectors of the two ledgers in a merge: the `local` ledger and the incoming ledger (`joiner`).
#[derive(Debug, Clone, Copy)]
pub(crate) struct MergeSides<'a> {
    pub(crate) local: &'a VersionVector,
    pub(crate) joiner: &'a VersionVector,
}

/// A sorted set of values, each labelled with the change that added it. If two ledger copies replace the same value independently, a merge
/// retains both replacements.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OrSet<T>(Vec<OrSetEntry<T>>);

impl<T> Default for OrSet<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> OrSet<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn entries(&self) -> &[OrSetEntry<T>] {
        &self.0
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.0.iter().map(|fact| &fact.value)
    }

    /// Returns the values added by changes that the given ledger copy has not seen.
    pub(crate) fn unknown_to(&self, position: &VersionVector) -> impl Iterator<Item = &T> {
        self.0.iter().filter(|fact| !position.has(fact.made_by)).map(|fact| &fact.value)
    }

    pub(crate) fn remove(&mut self, mut is_removed: impl FnMut(&T) -> bool) {
        self.0.retain(|fact| !is_removed(&fact.value));
    }

    /// Removes the values that match `is_removed`, but only if the version vector `position` includes the change that added them. Values
    /// added concurrently therefore survive.
    pub(crate) fn remove_known_to(
        &mut self,
        position: &VersionVector,
        mut is_removed: impl FnMut(&T) -> bool,
    ) {
        self.0.retain(|fact| !(position.has(fact.made_by) && is_removed(&fact.value)));
    }

    pub(crate) fn retain_newest(&mut self, max_facts: usize) {
        let mut changes: Vec<_> = self.0.iter().map(|fact| fact.made_by).collect();
        changes.sort_unstable();
        if let Some(newest_dropped) = changes.iter().rev().nth(max_facts) {
            self.0.retain(|fact| fact.made_by > *newest_dropped);
        }
    }
}

impl<T: Ord + Clone> OrSet<T> {
    pub(crate) fn add(&mut self, values: impl IntoIterator<Item = T>, made_by: ChangeId) {
        self.extend(values.into_iter().map(|value| OrSetEntry { value, made_by }));
    }

    /// Marks all values as newly added by `change`. If another copy of the ledger has concurrently removed the values, they then survive
    /// the merge with that copy.
    pub(crate) fn confirm(&mut self, change: ChangeId) {
        for fact in &mut self.0 {
            fact.made_by = change;
        }
        self.0.dedup();
    }

    pub(crate) fn merge(&mut self, joiner: &Self, sides: MergeSides<'_>) {
        self.0
            .retain(|fact| !sides.joiner.has(fact.made_by) || joiner.0.binary_search(fact).is_ok());
        self.extend(joiner.0.iter().filter(|fact| !sides.local.has(fact.made_by)).cloned());
    }

    fn extend(&mut self, facts: impl Iterator<Item = OrSetEntry<T>>) {
        self.0.extend(facts);
        self.0.sort();
        self.0.dedup();
        self.0.shrink_to_fit();
    }
}
