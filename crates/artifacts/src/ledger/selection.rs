//! [`ItemSelection`]: some items of the ledger, or all.
use std::collections::BTreeSet;

use straightway_ledger::ItemId;

/// Maximum number of individually listed items. A larger selection becomes [`ItemSelection::All`].
const MAX_ITEMS: usize = 100_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ItemSelection {
    Only(BTreeSet<ItemId>),
    All,
}

impl Default for ItemSelection {
    fn default() -> Self {
        Self::Only(BTreeSet::new())
    }
}

impl ItemSelection {
    pub(crate) fn add(&mut self, other: Self) {
        match (&mut *self, other) {
            (Self::Only(items), Self::Only(others)) if items.len() + others.len() <= MAX_ITEMS => {
                items.extend(others);
            }
            _ => *self = Self::All,
        }
    }

    pub(crate) fn contains(&self, id: &ItemId) -> bool {
        match self {
            Self::Only(items) => items.contains(id),
            Self::All => true,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::Only(items) if items.is_empty())
    }
}
