//! The IDs of ledgers.
use straightway_ledger::{Ledger, LedgerId};

/// Creates an empty ledger with a placeholder ID. The ledger gets a real ID before its first change.
pub(super) fn blank_ledger() -> Ledger {
    Ledger::new(LedgerId(0))
}

pub(super) fn new_id() -> LedgerId {
    LedgerId(getrandom::u64().unwrap_or_default())
}
