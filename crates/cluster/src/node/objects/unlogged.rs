//! Data that members store outside the Raft log, such as cached responses. This module picks the member responsible for a key, asks whether
//! other members have the key, and carries application-defined requests.
use std::cmp::Reverse;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::catalogue::Member;
use crate::error::ClusterError;
use crate::ids::RaftId;
use crate::node::observer::Observer;
use crate::node::peers::directory::Peers;
use crate::node::peers::methods;

/// The timeout for asking the other members whether they have data for a key.
const KEY_QUERY_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of concurrent key queries, and separately of application requests. It is well below the 64 RPCs that a member handles per
/// peer at a time, which leaves capacity for proposals and lease renewals.
const MAX_CONCURRENT_CALLS: usize = 16;

/// Locates and queries data that members store outside the Raft log, such as cached responses.
pub(crate) struct UnloggedData {
    peers: Arc<Peers>,
    /// The application's callbacks. The reference is weak to avoid a cycle, because the object that implements them may own the cluster
    /// handle.
    observer: Weak<dyn Observer>,
    /// Limits the number of concurrent requests to other members.
    key_query_permits: Semaphore,
    /// Limits the number of concurrent application requests ([`crate::Cluster::ask`]), which can be slow.
    request_permits: Semaphore,
    runtime: Handle,
}

impl UnloggedData {
    pub(crate) fn new(peers: Arc<Peers>, observer: Weak<dyn Observer>, runtime: Handle) -> Self {
        let [key_query_permits, request_permits] = [MAX_CONCURRENT_CALLS; 2].map(Semaphore::new);
        Self { peers, observer, key_query_permits, request_permits, runtime }
    }

    /// Picks the reachable member that is responsible for `key` by rendezvous hashing. Members that satisfy `is_preferred` rank first.
    /// Returns `None` if this member is picked.
    pub(crate) fn responsible_member(
        &self,
        key: &str,
        is_preferred: impl Fn(RaftId) -> bool,
    ) -> Option<Arc<Member>> {
        let Peers { id, catalogue, mesh, .. } = &*self.peers;
        let members = catalogue.members().into_iter();
        let reachable = members.filter(|member| member.id == *id || mesh.is_reachable(member.id));
        let owner = reachable.max_by_key(|member| {
            (is_preferred(member.id), rendezvous_hash(key, member.id), member.id)
        })?;
        (owner.id != *id).then_some(owner)
    }

    /// Returns the other reachable members in rendezvous hash order for `key`, highest rank first.
    pub(crate) fn ranking(&self, key: &str) -> Vec<Arc<Member>> {
        let Peers { id, catalogue, mesh, .. } = &*self.peers;
        let mut other_members = catalogue.members();
        other_members.retain(|member| member.id != *id && mesh.is_reachable(member.id));
        other_members
            .sort_by_cached_key(|member| Reverse((rendezvous_hash(key, member.id), member.id)));
        other_members
    }

    /// Whether another member may have data for `key` outside the Raft log. A timeout counts as `true`.
    pub(crate) async fn others_may_have(&self, key: &str) -> bool {
        let Peers { id, catalogue, mesh, .. } = &*self.peers;
        let other_members = catalogue.members().into_iter().map(|member| member.id);
        let other_members: Vec<_> = other_members.filter(|other| other != id).collect();
        if !other_members.iter().all(|id| mesh.is_reachable(*id)) {
            return true;
        }
        let key = Bytes::copy_from_slice(key.as_bytes());
        timeout(KEY_QUERY_TIMEOUT, self.any_may_have(other_members, key)).await.unwrap_or(true)
    }

    async fn any_may_have(&self, members: Vec<RaftId>, key: Bytes) -> bool {
        let _permit = self.key_query_permits.acquire().await;
        let mut queries = JoinSet::new();
        for member in members {
            let peers = self.peers.clone();
            let key = key.clone();
            let query =
                async move { peers.call(member, methods::KEY_QUERY, key, KEY_QUERY_TIMEOUT).await };
            queries.spawn_on(query, &self.runtime);
        }
        while let Some(response) = queries.join_next().await {
            if !matches!(response, Ok(Ok(response)) if *response == [0]) {
                return true;
            }
        }
        false
    }

    /// Sends an application request to a member. See [`crate::Cluster::ask`].
    pub(crate) async fn ask(
        &self,
        member: RaftId,
        request: Bytes,
        time_limit: Duration,
    ) -> Result<Bytes, ClusterError> {
        let exchange = async {
            if member == self.peers.id {
                return self.answer_app_request(&request).await;
            }
            if !self.peers.mesh.is_reachable(member) {
                let reason = "its heartbeats are missing".to_owned();
                return Err(ClusterError::Unreachable { peer: member, reason });
            }
            let _permit = self.request_permits.acquire().await;
            self.peers.call(member, methods::APP_REQUEST, request, time_limit).await
        };
        let timeout_error =
            ClusterError::Timeout { what: "a question to a member", waited: time_limit };
        timeout(time_limit, exchange).await.unwrap_or(Err(timeout_error))
    }

    /// Passes an application request to the local [`Observer`] and returns the response.
    pub(crate) async fn answer_app_request(&self, request: &[u8]) -> Result<Bytes, ClusterError> {
        let response = match self.observer.upgrade() {
            Some(observer) => observer.answer(request).await,
            None => Err("this node is being stopped".to_owned()),
        };
        response.map_err(|reason| ClusterError::Refused { reason })
    }

    /// Handles an RPC that asks whether this member has data for `key` outside the Raft log. The response is one byte, 1 for yes and 0 for
    /// no.
    pub(crate) async fn answer_key_query(&self, key: &[u8]) -> Result<Bytes, ClusterError> {
        let key = std::str::from_utf8(key).map_err(|error| ClusterError::Invalid {
            what: "the key in a question",
            reason: error.to_string(),
        })?;
        let may_have = match self.observer.upgrade() {
            Some(observer) => observer.keeps(key).await,
            None => true,
        };
        Ok(Bytes::from_static(if may_have { &[1] } else { &[0] }))
    }
}

pub(super) fn rendezvous_hash(key: &str, member: RaftId) -> u64 {
    // Hash with FNV-1a, then mix the bits, so that consecutive member IDs get independent ranks.
    let hash =
        key.bytes().chain(member.to_le_bytes()).fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
    let hash = (hash ^ (hash >> 32)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash ^ (hash >> 29)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_spread_evenly_and_stay_when_others_leave() {
        let keeper = |key: &str, members: &[RaftId]| {
            members.iter().copied().max_by_key(|member| rendezvous_hash(key, *member))
        };
        let keys: Vec<_> = (0..3000).map(|number| format!("http://example.org/{number}")).collect();
        for member in 1..=3 {
            let kept = keys.iter().filter(|key| keeper(key, &[1, 2, 3]) == Some(member)).count();
            assert!((900..1100).contains(&kept), "{member}: {kept}");
        }
        for key in keys.iter().filter(|key| keeper(key, &[1, 2, 3]) != Some(3)) {
            assert_eq!(keeper(key, &[1, 2, 3]), keeper(key, &[1, 2]));
        }
    }
}
