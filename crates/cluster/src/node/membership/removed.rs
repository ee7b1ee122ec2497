//! Detects that this node was removed while it was away: the majority of the other voters refuses it, and keeps doing so.
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use crate::ids::RaftId;
use crate::node::threads::progress::RaftProgress;
use crate::node::threads::run_state::MemberRunState;

/// The interval between checks of whether a majority rejects this node as a non-member.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive checks at which a majority must reject this node before it considers itself removed. One check is not enough,
/// because a member that has just started may not have loaded its member list.
const CHECKS_BEFORE_REMOVAL: u32 = 5;

/// Detects that this node was removed from the cluster, by tracking the members that reject it as a non-member.
pub(crate) struct RemovalDetector {
    has_refusals: AtomicBool,
    refusing_members: Mutex<BTreeSet<RaftId>>,
    id: RaftId,
    progress: Arc<RaftProgress>,
    run_state: Arc<MemberRunState>,
}

impl RemovalDetector {
    pub(crate) fn new(
        id: RaftId,
        progress: Arc<RaftProgress>,
        run_state: Arc<MemberRunState>,
    ) -> Self {
        Self {
            has_refusals: AtomicBool::new(false),
            refusing_members: Mutex::default(),
            id,
            progress,
            run_state,
        }
    }

    /// Records that a member refuses this node as a non-member.
    pub(crate) fn record_refusal(self: &Arc<Self>, member: RaftId) {
        self.refusing_members.lock().insert(member);
        if !self.has_refusals.swap(true, Ordering::Relaxed) {
            tokio::spawn(stop_if_removed(Arc::downgrade(self)));
        }
    }

    /// Clears any recorded refusal by the member `sender`. Called for each Raft message, which shows that the sender treats this node as a
    /// member.
    pub(crate) fn record_message(&self, sender: RaftId) {
        if self.has_refusals.load(Ordering::Relaxed) {
            let mut members = self.refusing_members.lock();
            members.remove(&sender);
            self.has_refusals.store(!members.is_empty(), Ordering::Relaxed);
        }
    }

    /// If a majority of the other voters rejects this node as a non-member, returns those voters. Otherwise returns `None`.
    fn refusing_majority(&self) -> Option<Vec<RaftId>> {
        let voters = self.progress.detail().conf_state.voters;
        let refusing_members = self.refusing_members.lock();
        let other_voters = voters.iter().filter(|id| **id != self.id);
        let refusing_voters: Vec<_> =
            other_voters.clone().copied().filter(|id| refusing_members.contains(id)).collect();
        (refusing_voters.len() > other_voters.count() / 2).then_some(refusing_voters)
    }
}

/// Stops this node if a majority of the other voters keeps rejecting it as a non-member. Returns early if all rejections are cleared. Each
/// rejection is reported only once, and the node may not know the voters at that time, so this task polls for a majority.
async fn stop_if_removed(watch: Weak<RemovalDetector>) {
    let mut consecutive_checks = 0;
    while consecutive_checks < CHECKS_BEFORE_REMOVAL {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(watch) = watch.upgrade() else { return };
        if !watch.has_refusals.load(Ordering::Relaxed) {
            return;
        }
        consecutive_checks =
            if watch.refusing_majority().is_some() { consecutive_checks + 1 } else { 0 };
    }
    let Some(watch) = watch.upgrade() else { return };
    let refusing_voters = watch.refusing_majority().unwrap_or_default();
    watch.run_state.fail(format!(
        "has been removed from the cluster, according to members {refusing_voters:?}; empty its data folder and let it join again"
    ));
}
