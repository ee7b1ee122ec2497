//! This member's serve lease, as the applying thread and the renewing task share it.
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
    /// Signals that objects were removed locally, so the applied index must be reported to the waiting leader.
    removed: Notify,
}

impl ServeLease {
    pub(crate) fn new(boot: u64) -> Self {
        let holder = LeaseHolder::new(boot);
        let gate = holder.gate();
        Self { holder: Mutex::new(holder), gate, removed: Notify::new() }
    }

    /// Records that the log is applied up to `index`. If `removed` is true, also triggers a report to the leader, which waits for it to
    /// acknowledge a removal or purge.
    pub(crate) fn record_applied(&self, index: u64, removed: bool) {
        self.holder.lock().applied(index);
        if removed {
            // The leader waits for this before it acknowledges.
            self.removed.notify_one();
        }
    }

    /// Waits until this node has applied a removal or purge that must be reported to the leader.
    pub(crate) async fn wait_for_removal(&self) {
        self.removed.notified().await;
    }
}
