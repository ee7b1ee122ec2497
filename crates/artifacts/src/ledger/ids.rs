//! The IDs of ledgers.
use straightway_ledger::{Ledger, LedgerId};

/// A ledger that has had no change. It branches before its first one.
pub(super) fn blank() -> Ledger {
    Ledger::new(LedgerId(0))
}

pub(super) fn new_id() -> LedgerId {
    LedgerId(getrandom::u64().unwrap_or_default())
}
