//! [`Effects`]: what a change means for the caches.
use std::collections::{BTreeMap, BTreeSet};

use crate::names::{ItemId, Text};
use crate::state::{Discard, HistoryEntry, HistoryItem};

/// The result of a ledger change, including the work that the caches must do. A cache must finish this work before the next change.
/// Otherwise a late deletion could remove a file that a newer command has leased.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Effects {
    /// The change's sequence number. If the change started a lease, this is also the lease ID.
    pub number: u64,
    /// The cache keys that became protected from eviction or whose reserved size changed, each with its reserved bytes.
    pub protected: BTreeMap<Text, u64>,
    /// The keys that may be evicted again.
    pub unprotected: BTreeSet<Text>,
    /// The cached responses to delete.
    pub discards: BTreeSet<Discard>,
    /// True if some deletions were deferred because running commands have leased the responses. Those responses are deleted when the leases
    /// end.
    pub has_withheld: bool,
    /// The items that the change created, edited or removed.
    pub edited: BTreeSet<ItemId>,
    /// The items that lost a hold (a protection from eviction). Replacing a hold does not count.
    pub released: BTreeSet<ItemId>,
    /// The items that the ledger no longer has.
    pub ended: BTreeSet<ItemId>,
    /// The ledger items from which the change removed a file, an artifact record or a hold (a protection from eviction). Each value has the
    /// item's name and tags at the time of the change.
    pub reduced: BTreeMap<ItemId, HistoryItem>,
    /// The entries that the change has added to the history.
    pub history: Vec<HistoryEntry>,
}
