//! How a member stops.
use std::thread::JoinHandle;
use std::time::Duration;

use crate::error::ClusterError;
use crate::node::cluster::{Cluster, Node};
use crate::node::membership::change::MembershipChange;
use crate::node::threads::applier::ApplierTask;
use crate::node::threads::handles::MemberThreads;
use crate::node::threads::inbox::DriverInput;
use crate::node::threads::log_writer::LogJob;
use crate::store::BoxFuture;

const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The timeout for transferring leadership during shutdown.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Stops the member: transfers leadership if possible, then closes the connections, the log and the catalogue. Changes and reads in
    /// progress fail with [`ClusterError::Stopped`], and an interrupted change may or may not have taken effect. Object transfers fail when
    /// their connections close.
    pub async fn stop(&self) {
        self.stop_boxed().await;
    }

    /// Implements [`Self::stop`]. The future is boxed so that its code is compiled in this crate, which shortens the calling crate's build.
    #[inline(never)]
    fn stop_boxed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let node = &*self.0;
            let Some(threads) = node.threads.lock().take() else { return };
            node.leader.run_state.set_stopping();
            let mut discovery = std::mem::take(&mut *node.discovery.lock());
            discovery.shutdown().await;
            transfer_leadership(node).await;
            node.lease.holder.lock().revoke();
            node.peers.mesh.stop();
            drop(node.beacons.lock().take());
            // Stop the Raft thread first, because it sends work to the other two threads.
            while matches!(
                node.leader.raft_inbox.put(DriverInput::Stop),
                Err(ClusterError::Busy { .. })
            ) {
                tokio::time::sleep(STOP_POLL_INTERVAL).await;
            }
            let MemberThreads { applier_tasks: tasks, log_jobs: jobs, handles } = threads;
            let join_task = tokio::task::spawn_blocking(move || {
                let mut handles = handles.into_iter();
                let mut join = || handles.next().map(JoinHandle::join);
                join();
                let _ = jobs.send(LogJob::Stop);
                join();
                let _ = tasks.send(ApplierTask::Stop);
                join();
            });
            let _ = join_task.await;
            node.leader.run_state.end("was stopped".to_owned());
            node.peers.network.close().await;
        })
    }
}

/// Transfers leadership before shutdown if this node is the leader, so that the other members need not wait for an election timeout.
async fn transfer_leadership(node: &Node) {
    let leader = &node.leader;
    if !leader.is_leader() || leader.run_state.has_ended() {
        return;
    }
    let voters = leader.progress.detail().conf_state.voters;
    let other_voters = voters.into_iter().filter(|id| *id != leader.id());
    if let Some(successor) = node.membership.healthiest(other_voters) {
        let _ = node
            .membership
            .change(MembershipChange::Transfer(successor), LEADER_TRANSFER_TIMEOUT)
            .await;
    }
}
