//! The time that work on all files of a large repository may take beyond the usual timeouts.
use std::time::Duration;

use super::copy::LedgerCopy;

const MAX_ALLOWANCE: Duration = Duration::from_mins(10);

/// Returns a millisecond for each key of the ledger or the cache, so that a small site still notices a hung disk or member soon.
pub(crate) fn time_allowance(copy: &LedgerCopy) -> Duration {
    let keys = copy.storage.disks.stats().objects.max(copy.read().size() as u64);
    Duration::from_millis(keys).min(MAX_ALLOWANCE)
}
