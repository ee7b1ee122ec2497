//! Exchanges replica listings and replica data between members.
use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join_all};
use straightway_proxy::keep::{ReplicaObjectId, ReplicaSource, ReplicaStream, StoreError};
use tokio::runtime::Handle;

use super::census::ReplicaListing;
use super::replicator::Replicator;
use crate::cluster::{
    CallError, MemberAnswer, MemberCall, ReplicaObjectStream, StemReplicaReport, try_call,
};

/// The error message with which a member refuses to list or send its replicas while it may have missed a purge.
const IN_DOUBT: &str = "it may have missed a purge";

impl Replicator {
    /// Lists this member's replicas under each key prefix, for [`MemberCall::Holdings`]. Fails if the cache is unreadable or may
    /// have missed a purge.
    pub(in crate::keep) async fn replica_reports_for_member(
        &self,
        stems: &[String],
    ) -> Result<Vec<StemReplicaReport>, CallError> {
        if self.store().missed_purge_count().is_some() {
            return Err(IN_DOUBT.into());
        }
        let holdings = self.replica_reports(stems).await;
        holdings.map_err(|error| CallError(format!("it cannot tell what it holds: {error}")))
    }

    /// Opens a stored object for another member to copy. Fails if this member lacks the object, cannot read it, or may have missed a purge.
    pub(in crate::keep) async fn object_for_member(
        &self,
        request: &ReplicaObjectId,
    ) -> Result<ReplicaStream, CallError> {
        let applied_index = self.cluster.applied();
        if self.store().missed_purge_count().is_some() {
            return Err(IN_DOUBT.into());
        }
        match self.store().send_replica(request, applied_index).await {
            Ok(Some(object)) => Ok(object),
            Ok(None) => Err("it lacks the object".into()),
            Err(error) => Err(CallError(format!("it cannot read the object: {error}"))),
        }
    }

    /// Whether a slice is lost from the body under the key prefix `stem`, which is spread over several members. A slice is lost if no
    /// member stores it. Returns `false` if a queried member fails to report its slices.
    pub(in crate::keep) async fn lacks_slices(&self, stem: &str) -> bool {
        let mut other_members = self.other_members();
        let member_count = other_members.len() + 1;
        let census = self.list_replicas(&mut other_members, &[stem.to_owned()]).await;
        census
            .iter()
            .any(|stem_census| stem_census.0.len() == member_count && !stem_census.has_body())
    }

    /// Lists the replicas under each key prefix in `stems`, on this member and on the members in `other_members`. Afterwards,
    /// `other_members` contains only the members that responded.
    pub(in crate::keep) async fn list_replicas(
        &self,
        other_members: &mut Vec<u64>,
        stems: &[String],
    ) -> Vec<ReplicaListing> {
        let calls = other_members.drain(..).map(|id| async move {
            match try_call(&*self.cluster, id, MemberCall::Holdings(stems.to_vec())).await? {
                MemberAnswer::Holdings(holdings) => Some((id, holdings)),
                _ => None,
            }
        });
        let (responses, local_holdings) =
            tokio::join!(join_all(calls), self.replica_reports(stems));
        let local_holdings = local_holdings.inspect_err(log_listing_error).ok();
        other_members.extend(responses.iter().flatten().map(|(id, _)| *id));
        let mut censuses: Vec<_> = stems.iter().map(|_| ReplicaListing::default()).collect();
        for (id, holdings) in responses
            .into_iter()
            .flatten()
            .chain(local_holdings.map(|holdings| (self.cluster.id(), holdings)))
        {
            for (census, holding) in censuses.iter_mut().zip(holdings) {
                census.0.insert(id, holding);
            }
        }
        censuses
    }

    pub(super) async fn replica_report(
        &self,
        stem: &str,
    ) -> Result<Option<StemReplicaReport>, StoreError> {
        Ok(self.replica_reports(&[stem.to_owned()]).await?.pop())
    }

    async fn replica_reports(
        &self,
        stems: &[String],
    ) -> Result<Vec<StemReplicaReport>, StoreError> {
        let placement = self.placement();
        let holding = |(stem, replicas): (&String, _)| StemReplicaReport {
            duties: placement.assigned_extents(stem, self.cluster.id()),
            is_kept: self.store().is_kept(stem),
            replicas,
            is_importing: Some(self.members.is_importing(stem)),
        };
        Ok(stems.iter().zip(self.store().replicas(stems).await?).map(holding).collect())
    }
}

impl ReplicaSource for Replicator {
    fn pull(&self, member: u64, object: ReplicaObjectId) -> BoxFuture<'_, Option<ReplicaStream>> {
        Box::pin(async move {
            let permit = self.pull_permits.clone().acquire_owned().await;
            let response = try_call(&*self.cluster, member, MemberCall::Object(object)).await?;
            let MemberAnswer::Object(ReplicaObjectStream((header, bytes))) = response else {
                return None;
            };
            Some((
                header,
                bytes
                    .inspect(move |_| {
                        let _permit = &permit;
                    })
                    .boxed(),
            ))
        })
    }

    /// Returns the Raft log index of the last purge, which is used to reject replicas that predate it. A member without routes does not
    /// track purges, so it returns `u64::MAX` and rejects all replicas.
    fn last_purge(&self) -> u64 {
        self.members.proxy.get().map_or(u64::MAX, |proxy| proxy.last_purge_index())
    }

    fn runtime(&self) -> Handle {
        self.cluster.runtime()
    }
}

pub(super) fn log_listing_error(error: &StoreError) {
    tracing::debug!(%error, "this member cannot list its replicas");
}
