//! [`KeepRoom`]: how much more a site can keep.
use super::service::Keeps;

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

impl Keeps {
    /// Returns how much more can be kept. Does not wait.
    pub fn room(&self) -> KeepRoom {
        let disks = &self.storage().disks;
        let bytes = match self.replicator.as_ref().map(|replicator| replicator.placement()) {
            Some(placement) => {
                Remainder { free: placement.free_bytes, limit: placement.capacity_bytes() }
            }
            None => Remainder::of((disks.kept_bytes(), disks.keep_limit())),
        };
        let counts = disks.keep_counts().into_iter().chain([self.ledger.read().key_count()]);
        let tightest = counts.max_by_key(|(used, limit)| (used << 20).checked_div(*limit));
        KeepRoom { bytes, objects: Remainder::of(tightest.unwrap_or_default()) }
    }
}

impl Remainder {
    fn of((used, limit): (u64, u64)) -> Self {
        Self { free: limit.saturating_sub(used), limit }
    }
}
