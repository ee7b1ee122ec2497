//! [`Effects`]: what a change means for the caches.
use std::collections::{BTreeMap, BTreeSet};

use crate::names::{ItemId, Text};
use crate::state::{Discard, HistoryEntry, HistoryItem};

/// What the caches must do for a change, before they follow the next one. Otherwise a later lease could lose a file to an earlier removal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Effects {
    /// The number of the change. It is also the ID of a lease that the change has begun.
    pub number: u64,
    /// The keys that are newly safe from eviction, or that claim another number of bytes.
    pub protected: BTreeMap<Text, u64>,
    /// The keys that may be evicted again.
    pub unprotected: BTreeSet<Text>,
    /// The responses that must go.
    pub discards: BTreeSet<Discard>,
    /// Whether further responses go only when the leases that use them have ended.
    pub has_withheld: bool,
    /// The items that the change has changed, made or ended.
    pub edited: BTreeSet<ItemId>,
    /// The items that have lost a hold, apart from those whose hold was replaced.
    pub released: BTreeSet<ItemId>,
    /// The items that the ledger no longer has.
    pub ended: BTreeSet<ItemId>,
    /// The items that have lost a file or a hold, each with the name and the tags that it had then.
    pub reduced: BTreeMap<ItemId, HistoryItem>,
    /// The entries that the change has added to the history.
    pub history: Vec<HistoryEntry>,
}
