//! Removes expired objects. The leader does so through the Raft log, so that each expiry causes one event and all members delete the body.
use std::time::Duration;

use crate::catalogue::{Expire, Op};
use crate::node::agreement::leader::LeaderClient;
use crate::node::clock::now_ms;
use crate::timer::sleep_until_next_period;

/// How often a leader checks for expired objects. Expired objects are not served meanwhile.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of expired objects that one Raft command removes.
const MAX_BATCH: usize = 1024;

/// Periodically removes expired objects whenever this node is the leader. Runs until the node is dropped.
pub(crate) async fn run(leader: std::sync::Weak<LeaderClient>) {
    let mut has_more = false;
    loop {
        if !has_more {
            sleep_until_next_period(CHECK_INTERVAL).await;
        }
        has_more = false;
        let Some(leader) = leader.upgrade() else { return };
        if !leader.is_leader() {
            continue;
        }
        let now_ms = now_ms();
        let objects = leader.peers.catalogue.expired(now_ms, MAX_BATCH);
        if objects.is_empty() {
            continue;
        }
        let is_full_batch = objects.len() == MAX_BATCH;
        match leader.propose(Op::Expire(Expire { now_ms, objects })).await {
            Ok(_) => has_more = is_full_batch,
            Err(error) => {
                tracing::debug!(%error, "expired objects could not be removed; trying again");
            }
        }
    }
}
