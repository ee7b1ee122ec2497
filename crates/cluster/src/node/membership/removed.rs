//! Detects that this node was removed while it was away: the majority of the other voters refuses it, and keeps doing so.
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use crate::ids::RaftId;
use crate::node::threads::health::Health;
use crate::node::threads::progress::RaftProgress;

/// The interval between checks of whether a majority rejects this node as a non-member.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive checks at which a majority must reject this node before it considers itself removed. One check is not enough,
/// because a member that has just started may not have loaded its member list.
const CHECKS_BEFORE_REMOVAL: u32 = 5;

/// Detects that this node was removed from the cluster, by tracking the members that reject it as a non-member.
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
    pub(crate) fn record_refusal(self: &Arc<Self>, by: RaftId) {
        self.members.lock().insert(by);
        if !self.any.swap(true, Ordering::Relaxed) {
            tokio::spawn(stop_if_removed(Arc::downgrade(self)));
        }
    }

    /// Clears any recorded refusal by the member `from`. Called for each Raft message, which shows that the sender treats this node as a
    /// member.
    pub(crate) fn record_message(&self, from: RaftId) {
        if self.any.load(Ordering::Relaxed) {
            let mut members = self.members.lock();
            members.remove(&from);
            self.any.store(!members.is_empty(), Ordering::Relaxed);
        }
    }

    /// If a majority of the other voters rejects this node as a non-member, returns those voters. Otherwise returns `None`.
    fn refusing_majority(&self) -> Option<Vec<RaftId>> {
        let voters = self.progress.detail().conf_state.voters;
        let refused = self.members.lock();
        let others = voters.iter().filter(|id| **id != self.id);
        let by: Vec<_> = others.clone().copied().filter(|id| refused.contains(id)).collect();
        (by.len() > others.count() / 2).then_some(by)
    }
}

/// Stops this node if a majority of the other voters keeps rejecting it as a non-member. Returns early if all rejections are cleared. Each
/// rejection is reported only once, and the node may not know the voters at that time, so this task polls for a majority.
async fn stop_if_removed(watch: Weak<RemovalWatch>) {
    let mut looks = 0;
    while looks < CHECKS_BEFORE_REMOVAL {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(watch) = watch.upgrade() else { return };
        if !watch.any.load(Ordering::Relaxed) {
            return;
        }
        looks = if watch.refusing_majority().is_some() { looks + 1 } else { 0 };
    }
    let Some(watch) = watch.upgrade() else { return };
    let by = watch.refusing_majority().unwrap_or_default();
    watch.health.fail(format!(
        "has been removed from the cluster, according to members {by:?}; empty its data folder and let it join again"
    ));
}
