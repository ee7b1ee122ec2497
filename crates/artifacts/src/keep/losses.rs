//! [`KnownLosses`]: the lost kept files that the health check reports.
use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::messages::KeepLoss;

/// The results of the latest scans for lost kept files, on this node and on the other members.
#[derive(Debug, Default)]
pub(super) struct KnownLosses {
    /// The lost files that this node has found. `None` until its first scan has finished.
    pub(super) local: watch::Sender<Option<Vec<KeepLoss>>>,
    pub(super) remote: Mutex<Vec<KeepLoss>>,
}

impl KnownLosses {
    pub(super) fn has_any_below(&self, prefix: &str) -> bool {
        let is_below = |loss: &KeepLoss| loss.name.starts_with(prefix);
        self.local.borrow().iter().flatten().any(is_below)
            || self.remote.lock().iter().any(is_below)
    }

    /// Returns the lost files of each keep (a named set of files protected from eviction), summed over all members and sorted by name.
    pub(super) fn all(&self) -> Vec<KeepLoss> {
        let mut totals = BTreeMap::<String, KeepLoss>::new();
        for loss in self.local.borrow().iter().flatten().chain(&*self.remote.lock()) {
            let sum = totals
                .entry(loss.name.clone())
                .or_insert_with(|| KeepLoss { fault: loss.fault.clone(), ..KeepLoss::default() });
            // Only one member finds a lost file, and the others see its effect.
            sum.fault.take_if(|_| loss.fault.is_none());
            sum.files = sum.files.saturating_add(loss.files);
            sum.bytes = sum.bytes.saturating_add(loss.bytes);
            sum.is_unrouted |= loss.is_unrouted;
        }
        totals
            .into_iter()
            .map(|(name, sum)| KeepLoss { name, files: sum.files.max(1), ..sum })
            .collect()
    }
}
