//! This member's serve lease, as the applying thread and the renewing task share it.
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::lease::{LeaseGate, LeaseHolder};

/// This member's serve lease.
#[derive(Debug)]
pub(crate) struct ServeLease {
    pub(crate) holder: Mutex<LeaseHolder>,
    /// Read before each hit.
    pub(crate) gate: Arc<LeaseGate>,
    /// Objects were removed here, and the leader waits for the report.
    removed: Notify,
}

impl ServeLease {
    pub(crate) fn new(boot: u64) -> Self {
        let holder = LeaseHolder::new(boot);
        let gate = holder.gate();
        Self { holder: Mutex::new(holder), gate, removed: Notify::new() }
    }

    /// Notes that the state machine has applied everything through `index`. `removed`: that may have removed objects, so the leader gets a
    /// report.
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
