//! [`KeepRoom`]: how much more a site can keep.
use super::replicas::Replicator;
use crate::ledger::SiteLedger;

/// What is left of a limit.
#[derive(Debug, Clone, Copy, Default)]
pub struct Remainder {
    /// The amount that is not used.
    pub free: u64,
    /// The whole amount, or 0 while it is unknown.
    pub limit: u64,
}

/// The limits at which a site refuses further keeps.
#[derive(Debug, Clone, Copy)]
pub struct KeepRoom {
    /// The space in bytes. In a cluster, that of all voters for the first replicas.
    pub bytes: Remainder,
    /// Of the limits on the number of objects in the ledger and on this node's disks, the one that is closest to its end.
    pub objects: Remainder,
}

impl KeepRoom {
    pub(super) fn of(ledger: &SiteLedger, replicator: Option<&Replicator>) -> Self {
        let disks = &ledger.copy.storage.disks;
        let bytes = match replicator.map(Replicator::placement) {
            Some(placement) => {
                Remainder { free: placement.free_bytes, limit: placement.capacity_bytes() }
            }
            None => Remainder::of((disks.kept_bytes(), disks.keep_limit())),
        };
        let counts = disks.keep_counts().into_iter().chain([ledger.read().key_count()]);
        let tightest = counts.max_by_key(|(used, limit)| (used << 20).checked_div(*limit));
        Self { bytes, objects: Remainder::of(tightest.unwrap_or_default()) }
    }
}

impl Remainder {
    fn of((used, limit): (u64, u64)) -> Self {
        Self { free: limit.saturating_sub(used), limit }
    }
}
