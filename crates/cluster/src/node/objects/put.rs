//! Changes of objects. A put stores the bytes on a majority of members before it announces the object. Removals and purges return when no
//! member serves the removed objects any more.
use std::sync::Arc;
use std::time::{Duration, Instant};

use straightway_wire::raft::decode_conf_state;
use tokio::sync::Semaphore;

use crate::catalogue::{
    Command, Condition, Holders, Op, Outcome, Purge, PurgeScope, Put, Remove, RequestId,
};
use crate::error::ClusterError;
use crate::ids::{ObjectId, RaftId};
use crate::node::agreement::leader::{LeaderClient, encode, refusal_error};
use crate::node::clock::now_ms;
use crate::node::objects::copying::PutReplication;
use crate::node::objects::replicas::Replicas;
use crate::node::objects::room::CatalogueLimiter;
use crate::node::peers::directory::Peers;
use crate::node::threads::pending::CompletedCommand;
use crate::store::ObjectInfo;

/// Maximum number of times that a committed put checks that a majority has a copy, and adds copies if not. Several checks may be needed,
/// because members that join one after another keep enlarging the majority.
const MAX_MAJORITY_CHECKS: usize = 8;

/// The result of a put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutOutcome {
    /// The key had no object.
    Created,
    /// The put has replaced an object.
    Replaced,
    /// The put's precondition failed, so nothing was changed.
    Failed,
}

/// Stores, removes and purges objects in the whole cluster.
pub(crate) struct ObjectWriter {
    pub(crate) peers: Arc<Peers>,
    pub(crate) leader: Arc<LeaderClient>,
    pub(crate) replicas: Arc<Replicas>,
    /// The target number of copies of an object.
    pub(crate) copies: usize,
    /// Limits how many puts continue to replicate in the background after they have returned.
    pub(crate) background_permits: Arc<Semaphore>,
    pub(crate) catalogue_limiter: CatalogueLimiter,
}

impl ObjectWriter {
    /// Replicates a locally stored object to a majority, then publishes it under its key. See [`crate::Cluster::put`].
    ///
    /// Cancel-safe: if the future is dropped, the object may or may not have been published.
    pub(crate) async fn put(
        &self,
        object: ObjectId,
        info: ObjectInfo,
        condition: Condition,
    ) -> Result<PutOutcome, ClusterError> {
        let started_at = Instant::now();
        let info = Arc::new(info);
        let mut replication = match self.replicate_to_majority(object, &info).await {
            Ok(replication) => replication,
            Err(error) => {
                self.replicas.delete_unreferenced(vec![object]).await;
                return Err(error);
            }
        };
        let put = build_put_command(
            object,
            &info,
            condition,
            replication.holders().to_vec(),
            replication.target_copies(),
        );
        let announce_result = match self.catalogue_limiter.admit(&self.leader, &put).await {
            Ok(_permit) => self.announce(put).await,
            Err(error) => {
                self.replicas.delete_unreferenced(vec![object]).await;
                return Err(error);
            }
        };
        let majority_result = match announce_result {
            Ok(PutOutcome::Failed) => {
                self.replicas.delete_unreferenced(vec![object]).await;
                return Ok(PutOutcome::Failed);
            }
            Ok(_) => self.ensure_majority(object, &mut replication).await,
            // Keep the body, because the put may have been committed despite the error. If it was not, the background sweep deletes the
            // body.
            Err(error) => return Err(error),
        };
        replication.continue_in_background();
        // Report an error if the put was committed with too few copies. Even a failure that the cluster should tolerate could then lose the
        // object.
        majority_result.map_err(|error| {
            tracing::debug!(%error, "members were added during a put, and not enough of them stored the object");
            ClusterError::Timeout { what: "copying the new object", waited: started_at.elapsed() }
        })?;
        announce_result
    }

    /// Checks that the metadata in `info` is within the catalogue's limits.
    ///
    /// # Errors
    /// [`ClusterError::Config`] with the field that is over its limit.
    pub(crate) fn check_limits(&self, info: &ObjectInfo) -> Result<(), ClusterError> {
        let request = RequestId { node: self.leader.id(), boot: 0, serial: 0 };
        let put =
            build_put_command(ObjectId { node: 0, serial: 0 }, info, Condition::Any, Vec::new(), 0);
        encode(&Command { request, op: Op::Put(put) }, &[]).map(drop)
    }

    /// Removes the object under `key` from all members, and waits until no member serves it. Returns whether the object existed, or `None`
    /// if the precondition failed.
    pub(crate) async fn remove(
        &self,
        key: &str,
        condition: Condition,
    ) -> Result<Option<bool>, ClusterError> {
        let op = Op::Remove(Remove { key: key.to_owned(), condition, now_ms: now_ms() });
        let CompletedCommand { index, outcome } = self.leader.propose(op).await?;
        match outcome {
            Outcome::Removed(removed) => {
                self.leader.wait_released(index).await?;
                Ok(Some(removed))
            }
            Outcome::Failed => Ok(None),
            other => Err(refusal_error(&other)),
        }
    }

    /// Purges objects on all members. Returns their number once no member can serve them any longer, even a partitioned or suspended
    /// one.
    pub(crate) async fn purge(&self, scope: PurgeScope, value: &str) -> Result<u64, ClusterError> {
        let op = Op::Purge(Purge { scope, value: value.to_owned() });
        let CompletedCommand { index, outcome } = self.leader.propose(op).await?;
        match outcome {
            Outcome::Purged(count) => {
                self.leader.wait_released(index).await?;
                Ok(count)
            }
            other => Err(refusal_error(&other)),
        }
    }

    /// Appends application data to the Raft log, optionally with a purge. Returns the number of purged objects. See
    /// [`crate::Cluster::append`].
    pub(crate) async fn append(
        &self,
        attachment: &[u8],
        purge: Option<(PurgeScope, &str)>,
    ) -> Result<u64, ClusterError> {
        let op = purge
            .map_or(Op::Noop, |(scope, value)| Op::Purge(Purge { scope, value: value.to_owned() }));
        let CompletedCommand { index, outcome } =
            self.leader.propose_with_attachment(op, attachment).await?;
        let count = match outcome {
            Outcome::Purged(count) => count,
            Outcome::Done => 0,
            other => return Err(refusal_error(&other)),
        };
        self.leader.wait_released(index).await.map(|()| count)
    }

    /// Asks every member to mark its matching cached data as stale, through [`crate::Observer::purging_softly`]. Objects in the catalogue
    /// are unaffected.
    pub(crate) async fn purge_softly(
        &self,
        scope: PurgeScope,
        value: &str,
    ) -> Result<(), ClusterError> {
        // Commit a no-op first, so that the state machine knows this member's boot counter. A soft purge uses boot counter 0, and relies on
        // the state machine rejecting it as outdated.
        match self.leader.propose(Op::Noop).await?.outcome {
            Outcome::Done => {}
            other => return Err(refusal_error(&other)),
        }
        let op = Op::Purge(Purge { scope, value: value.to_owned() });
        let CompletedCommand { index, .. } = self.leader.propose_soft_purge(op).await?;
        self.leader.wait_released(index).await
    }

    /// Replicates the object, and waits until the number of copies reaches a majority of the voters. The returned handle owns any copies
    /// that are still in progress.
    async fn replicate_to_majority(
        &self,
        object: ObjectId,
        info: &Arc<ObjectInfo>,
    ) -> Result<PutReplication, ClusterError> {
        if info.len.is_none() || info.digest.is_none() {
            let what = "an object is announced with its length and digest".to_owned();
            return Err(ClusterError::Config { what });
        }
        let required_copies = self.required_copies();
        let mut replication = PutReplication::begin(
            &self.replicas,
            object,
            info,
            required_copies,
            self.copies,
            &self.background_permits,
        );
        replication.wait_for_copies(required_copies).await?;
        Ok(replication)
    }

    /// Commits `put` through Raft, which makes the object visible under its key. After an error, the put may or may not have taken effect.
    async fn announce(&self, put: Put) -> Result<PutOutcome, ClusterError> {
        match self.leader.propose(Op::Put(put)).await?.outcome {
            Outcome::Put { replaced: true } => Ok(PutOutcome::Replaced),
            Outcome::Put { replaced: false } => Ok(PutOutcome::Created),
            Outcome::Failed => Ok(PutOutcome::Failed),
            other => Err(refusal_error(&other)),
        }
    }

    /// Makes any further copies that a majority needs because membership changed during the put. Records the new copies in the log before
    /// the put returns.
    async fn ensure_majority(
        &self,
        object: ObjectId,
        replication: &mut PutReplication,
    ) -> Result<(), ClusterError> {
        for _ in 0..MAX_MAJORITY_CHECKS {
            let required_copies = self.required_copies();
            // If the object has been removed meanwhile, it needs no more copies.
            let Some(entry) = self.peers.catalogue.by_object(object) else {
                return Ok(());
            };
            if entry.holders.len() >= required_copies {
                return Ok(());
            }
            for node in replication.add_copies(&entry.holders, required_copies).await? {
                let gained = vec![object];
                let holders = Holders { node, gained, lost: Vec::new(), damaged: Vec::new() };
                self.leader.propose(Op::Holders(holders)).await?;
            }
        }
        Err(ClusterError::NoQuorum { waited: Duration::ZERO })
    }

    /// Returns how many copies a put needs: a majority of the voters in the locally applied configuration. For a joint configuration, this
    /// is the larger of the two majorities.
    fn required_copies(&self) -> usize {
        let catalogue = &self.peers.catalogue;
        let majority = |voters: usize| voters.max(1) / 2 + 1;
        match decode_conf_state(catalogue.conf_state()) {
            Ok(conf) => majority(conf.voters.len()).max(majority(conf.voters_outgoing.len())),
            // The configuration cannot be read. Count every member as a voter, to be on the safe side.
            Err(_) => majority(catalogue.members().len()),
        }
    }
}

/// Builds the command that adds an object to the catalogue. Fields that are not known yet are left empty.
fn build_put_command(
    object: ObjectId,
    info: &ObjectInfo,
    condition: Condition,
    holders: Vec<RaftId>,
    copies: u8,
) -> Put {
    let ObjectInfo { key, content_type, content_encoding, tags, .. } = info.clone();
    Put {
        key,
        object,
        len: info.len.unwrap_or(0),
        digest: info.digest.unwrap_or_default(),
        content_type,
        content_encoding,
        tags,
        expires_ms: info.expires_ms,
        last_modified_ms: info.last_modified_ms,
        now_ms: now_ms(),
        condition,
        holders,
        copies,
    }
}
