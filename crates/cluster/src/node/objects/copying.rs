//! Replicates the object of one put. The put waits for the required copies, and further copies continue in the background.
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use crate::catalogue::limits;
use crate::error::ClusterError;
use crate::ids::{ObjectId, RaftId};
use crate::node::objects::replicas::Replicas;
use crate::store::{ObjectInfo, StoreError};

/// How long other members may take to store a copy after the put is answered.
pub(crate) const LATE_COPY_TIMEOUT: Duration = Duration::from_mins(1);
/// The base delay for hedging: if replication takes longer than `HEDGE_DELAY + body length / SLOW_BYTES_PER_SEC`, a copy is sent to one
/// more member.
const HEDGE_DELAY: Duration = Duration::from_secs(1);
/// The transfer rate, in bytes per second, that is assumed when computing the hedging delay.
const SLOW_BYTES_PER_SEC: u64 = 16 << 20;
/// Maximum number of members that a catalogue entry can list as holding a copy.
const MAX_HOLDERS: u8 = 64;
const _: () = assert!(MAX_HOLDERS as usize == limits::HOLDERS);

/// Copies an object of this node to other members. Dropping it cancels the copies that are in progress.
pub(crate) struct PutReplication {
    replicas: Arc<Replicas>,
    object: ObjectId,
    info: Arc<ObjectInfo>,
    running_copies: JoinSet<(RaftId, Result<(), ClusterError>)>,
    /// Members to which a copy is being sent.
    active_targets: BTreeSet<RaftId>,
    /// The remaining candidates for a copy, in order of preference.
    candidates: VecDeque<RaftId>,
    holders: Vec<RaftId>,
    failures: CopyFailures,
    /// Members that were unreachable and have been granted their one retry.
    retried_members: BTreeSet<RaftId>,
    /// The target number of copies of an object.
    target_copies: usize,
    /// The permit that lets replication continue in the background after the put has returned.
    background_permit: Option<OwnedSemaphorePermit>,
}

impl PutReplication {
    /// Starts replicating `object` to `required_copies` members, counting this node. If the semaphore `background_permits` has a free
    /// permit, also starts optional copies to reachable members, up to `copies` in total. The permit lets replication continue after the
    /// put has returned.
    pub(crate) fn begin(
        replicas: &Arc<Replicas>,
        object: ObjectId,
        info: &Arc<ObjectInfo>,
        required_copies: usize,
        copies: usize,
        background_permits: &Arc<Semaphore>,
    ) -> Self {
        let peers = &replicas.peers;
        let candidates = VecDeque::from(peers.copy_candidates());
        let mut replication = Self {
            replicas: replicas.clone(),
            object,
            info: info.clone(),
            running_copies: JoinSet::new(),
            active_targets: BTreeSet::new(),
            holders: vec![peers.id],
            failures: CopyFailures::default(),
            retried_members: BTreeSet::new(),
            target_copies: copies.max(required_copies),
            candidates,
            background_permit: background_permits.clone().try_acquire_owned().ok(),
        };
        for _ in 1..required_copies {
            replication.start_next_copy();
        }
        if replication.background_permit.is_some() {
            let reachable_count =
                replication.candidates.iter().filter(|id| peers.mesh.is_reachable(**id)).count();
            for _ in 0..reachable_count.min(copies.saturating_sub(required_copies)) {
                replication.start_next_copy();
            }
        }
        replication
    }

    /// Returns the members that have stored a copy of the object so far, starting with this node.
    pub(crate) fn holders(&self) -> &[RaftId] {
        &self.holders
    }

    /// Makes more copies after a membership change, until `required_copies` members hold the object. `holders` already have a copy. Returns
    /// the members that gained a copy.
    pub(crate) async fn add_copies(
        &mut self,
        holders: &[RaftId],
        required_copies: usize,
    ) -> Result<Vec<RaftId>, ClusterError> {
        // Use the caller's list of holders, because earlier holders may have evicted the object or left the cluster.
        self.holders = holders.to_vec();
        self.failures = CopyFailures::default();
        let mut candidates = self.replicas.peers.copy_candidates();
        candidates.retain(|id| !self.holders.contains(id) && !self.active_targets.contains(id));
        self.candidates = candidates.into();
        while self.holders.len() + self.running_copies.len() < required_copies
            && !self.candidates.is_empty()
        {
            self.start_next_copy();
        }
        self.wait_for_copies(required_copies).await?;
        Ok(self.holders.split_off(holders.len()))
    }

    /// Returns the target number of copies, capped at the maximum that a catalogue entry can record.
    pub(crate) fn target_copies(&self) -> u8 {
        u8::try_from(self.target_copies).map_or(MAX_HOLDERS, |copies| copies.min(MAX_HOLDERS))
    }

    /// Waits until `required_copies` members hold the object. Tries another member whenever a copy fails or is slow.
    pub(crate) async fn wait_for_copies(
        &mut self,
        required_copies: usize,
    ) -> Result<(), ClusterError> {
        let hedge_delay =
            HEDGE_DELAY + Duration::from_secs(self.info.len.unwrap_or(0) / SLOW_BYTES_PER_SEC);
        let mut hedge_timer = std::pin::pin!(sleep(hedge_delay));
        while self.holders.len() < required_copies {
            tokio::select! {
                copy_result = self.running_copies.join_next() => match copy_result {
                    Some(copy_result) => {
                        if !self.record_copy_result(copy_result) {
                            self.start_next_copy();
                        }
                    }
                    None => return Err(std::mem::take(&mut self.failures).error()),
                },
                () = &mut hedge_timer, if !self.candidates.is_empty() => {
                    self.start_next_copy();
                    hedge_timer.as_mut().reset(Instant::now() + hedge_delay);
                }
            }
        }
        // Also collect any further copies that have already finished, so that the put's log entry lists them too.
        while let Some(copy_result) = self.running_copies.try_join_next() {
            self.record_copy_result(copy_result);
        }
        Ok(())
    }

    /// Lets unfinished copies continue in the background after the put returns, or cancels them if the put has no background permit. The
    /// repair task makes up for missing copies.
    pub(crate) fn continue_in_background(mut self) {
        // A missing permit means that too many puts are already replicating in the background. Dropping `self` then cancels the unfinished
        // copies.
        if self.background_permit.is_some() && !self.running_copies.is_empty() {
            let runtime = self.replicas.runtime.clone();
            runtime.spawn(
                async move { timeout(LATE_COPY_TIMEOUT, self.wait_for_late_copies()).await },
            );
        }
    }

    async fn wait_for_late_copies(&mut self) {
        while let Some(copy_result) = self.running_copies.join_next().await {
            if let Ok((peer, Ok(()))) = copy_result {
                self.replicas.copy_reporter.report_gained(peer, self.object);
            }
        }
    }

    /// Records the result of sending the object to one member. Returns whether that member stored it.
    fn record_copy_result(
        &mut self,
        copy_result: Result<(RaftId, Result<(), ClusterError>), JoinError>,
    ) -> bool {
        if let Ok((peer, result)) = &copy_result {
            self.active_targets.remove(peer);
            match result {
                Ok(()) => self.holders.push(*peer),
                // Retry an unreachable peer once. The peer may only have closed the connection, or it may have ended while this node was
                // suspended.
                Err(ClusterError::Unreachable { .. }) if self.retried_members.insert(*peer) => {
                    self.candidates.push_back(*peer);
                }
                Err(_) => {}
            }
        }
        self.failures.record(copy_result)
    }

    /// Starts sending a copy to the next candidate member, if any is left.
    fn start_next_copy(&mut self) {
        if let Some(peer) = self.candidates.pop_front() {
            self.active_targets.insert(peer);
            let replicas = self.replicas.clone();
            let object = self.object;
            let info = self.info.clone();
            let copy = async move { (peer, replicas.copy_to(peer, object, &info).await) };
            self.running_copies.spawn_on(copy, &self.replicas.runtime);
        }
    }
}

/// The errors from sending an object's copies to other members.
#[derive(Default)]
struct CopyFailures {
    store_full: Option<ClusterError>,
    /// A failure for another reason than a full store.
    other: Option<ClusterError>,
}

impl CopyFailures {
    /// Records the result of a copy. Returns `false` if the copy failed.
    fn record(
        &mut self,
        copy_result: Result<(RaftId, Result<(), ClusterError>), JoinError>,
    ) -> bool {
        let error = match copy_result {
            Ok((_, Ok(()))) => return true,
            Ok((peer, Err(error))) => {
                tracing::debug!(peer, %error, "a copy failed");
                error
            }
            Err(error) => ClusterError::Refused { reason: error.to_string() },
        };
        if matches!(error, ClusterError::Store(StoreError::Full { .. })) {
            self.store_full = Some(error);
        } else {
            self.other = Some(error);
        }
        false
    }

    fn error(self) -> ClusterError {
        let no_members = ClusterError::NoQuorum { waited: Duration::ZERO };
        self.other.or(self.store_full).unwrap_or(no_members)
    }
}
