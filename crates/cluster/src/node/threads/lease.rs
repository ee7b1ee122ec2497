//! This member's serve lease, as the applying thread and the renewing task share it.
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::lease::{LeaseGate, LeaseHolder};

/// This member's serve lease.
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

    /// Records that the state machine has applied everything through `index`. `removed`: that may have removed objects, so the leader gets
    /// a report.
    pub(crate) fn applied(&self, index: u64, removed: bool) {
        self.holder.lock().applied(index);
        if removed {
            // The leader waits for this before it acknowledges.
            self.removed.notify_one();
        }
    }

    /// Waits for the next removal that has to be reported.
    pub(crate) async fn removal(&self) {
        self.removed.notified().await;
    }
}
