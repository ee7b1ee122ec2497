//! [`MajorityMonitor`]: detects a network partition in the background, so that requests and commands can fail without waiting for a timeout.
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use straightway_cluster::timer::next_check;
use tokio::time::sleep_until;

use super::link::ClusterLink;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for the probe that checks whether the leader is reachable. It gives a member that has just resumed from suspend time to
/// reconnect before it counts as partitioned.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct MajorityMonitor {
    has_probe_failed: AtomicBool,
}

impl MajorityMonitor {
    /// Probes the leader whenever this member appears to be partitioned. Runs until the future is dropped.
    pub(crate) async fn run(&self, cluster: &dyn ClusterLink) {
        loop {
            let has_failed = seems_partitioned(cluster) && !cluster.ready(PROBE_TIMEOUT).await;
            self.has_probe_failed.store(has_failed, Ordering::Relaxed);
            sleep_until(next_check(CHECK_INTERVAL)).await;
        }
    }

    /// Whether this member is known to be cut off from the majority, so that waiting for a quorum is pointless. Returns `false` during an
    /// election among members that can reach each other.
    pub(crate) fn is_lost(&self, cluster: &dyn ClusterLink) -> bool {
        self.has_probe_failed.load(Ordering::Relaxed) && seems_partitioned(cluster)
    }
}

fn seems_partitioned(cluster: &dyn ClusterLink) -> bool {
    if cluster.may_serve() {
        return false;
    }
    let mut voters = cluster.members();
    voters.retain(|member| cluster.is_lasting(*member));
    2 * voters.iter().filter(|voter| cluster.answers(**voter)).count() <= voters.len()
}
