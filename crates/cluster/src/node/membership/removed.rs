//! Detects that this node was removed while it was away: the majority of the other voters refuses it, and keeps doing so.
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use crate::ids::RaftId;
use crate::node::threads::health::Health;
use crate::node::threads::progress::RaftProgress;

/// Interval between two checks.
const LOOK: Duration = Duration::from_secs(1);
/// Number of consecutive checks at which the majority must refuse this node. A member that has just started may not have read its list of
/// members yet.
const PATIENCE: u32 = 5;

/// The members that refused this node as a non-member, and have sent no Raft message since.
pub(crate) struct RemovalWatch {
    any: AtomicBool,
    members: Mutex<BTreeSet<RaftId>>,
    id: RaftId,
    progress: Arc<RaftProgress>,
    health: Arc<Health>,
}

impl RemovalWatch {
    pub(crate) fn new(id: RaftId, progress: Arc<RaftProgress>, health: Arc<Health>) -> Self {
        Self { any: AtomicBool::new(false), members: Mutex::default(), id, progress, health }
    }

    /// Records that a member refuses this node as a non-member.
    pub(crate) fn refused(self: &Arc<Self>, by: RaftId) {
        self.members.lock().insert(by);
        if !self.any.swap(true, Ordering::Relaxed) {
            tokio::spawn(judge(Arc::downgrade(self)));
        }
    }

    /// Records a Raft message from a member, which shows that it treats this node as a member.
    pub(crate) fn heard(&self, from: RaftId) {
        if self.any.load(Ordering::Relaxed) {
            let mut members = self.members.lock();
            members.remove(&from);
            self.any.store(!members.is_empty(), Ordering::Relaxed);
        }
    }

    /// The members that refuse this node, if they are the majority of the other voters.
    fn majority(&self) -> Option<Vec<RaftId>> {
        let voters = self.progress.detail().conf_state.voters;
        let refused = self.members.lock();
        let others = voters.iter().filter(|id| **id != self.id);
        let by: Vec<_> = others.clone().copied().filter(|id| refused.contains(id)).collect();
        (by.len() > others.count() / 2).then_some(by)
    }
}

/// Checks repeatedly until no member refuses this node any more, or the majority has refused it for long enough. A member reports its
/// refusal once, and may do so before this node knows the voters.
async fn judge(watch: Weak<RemovalWatch>) {
    let mut looks = 0;
    while looks < PATIENCE {
        tokio::time::sleep(LOOK).await;
        let Some(watch) = watch.upgrade() else { return };
        if !watch.any.load(Ordering::Relaxed) {
            return;
        }
        looks = if watch.majority().is_some() { looks + 1 } else { 0 };
    }
    let Some(watch) = watch.upgrade() else { return };
    let by = watch.majority().unwrap_or_default();
    watch.health.fail(format!(
        "has been removed from the cluster, according to members {by:?}; empty its data folder and let it join again"
    ));
}
