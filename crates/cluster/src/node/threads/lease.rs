//! The lease that lets this member serve reads locally. The applying thread and the lease renewal task share this state.
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::lease::{LeaseGate, LeaseHolder};

/// The state of the lease that lets this node serve reads without contacting a majority.
#[derive(Debug)]
pub(crate) struct ServeLease {
    pub(crate) holder: Mutex<LeaseHolder>,
    /// Tells whether the lease is valid. Checked before each cache hit is served.
    pub(crate) gate: Arc<LeaseGate>,
    /// Wakes the task that reports this node's applied log index to the leader. Signalled after a removal or purge is applied, because the
    /// leader waits for the report before it acknowledges that operation.
    removal_applied: Notify,
}

impl ServeLease {
    pub(crate) fn new(boot: u64) -> Self {
        let holder = LeaseHolder::new(boot);
        let gate = holder.gate();
        Self { holder: Mutex::new(holder), gate, removal_applied: Notify::new() }
    }

    /// Records that the log is applied up to `index`. `has_removals` says that the entries included a removal or purge. The index is then
    /// reported to the leader, which waits for such reports before it acknowledges the removal.
    pub(crate) fn record_applied(&self, index: u64, has_removals: bool) {
        self.holder.lock().applied(index);
        if has_removals {
            // Wake the task that reports to the leader, which is waiting to acknowledge the removal.
            self.removal_applied.notify_one();
        }
    }

    /// Waits until this node has applied a removal or purge that must be reported to the leader.
    pub(crate) async fn wait_for_removal(&self) {
        self.removal_applied.notified().await;
    }
}
