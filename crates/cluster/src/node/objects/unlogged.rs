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
    questions: Semaphore,
    /// Limits the number of concurrent application requests ([`crate::Cluster::ask`]), which can be slow.
    long_questions: Semaphore,
    runtime: Handle,
}

impl UnloggedData {
    pub(crate) fn new(peers: Arc<Peers>, observer: Weak<dyn Observer>, runtime: Handle) -> Self {
        let [questions, long_questions] = [MAX_CONCURRENT_CALLS; 2].map(Semaphore::new);
        Self { peers, observer, questions, long_questions, runtime }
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
        let keeper = reachable.max_by_key(|member| {
            (is_preferred(member.id), rendezvous_hash(key, member.id), member.id)
        })?;
        (keeper.id != *id).then_some(keeper)
    }

    /// Returns the other reachable members in rendezvous hash order for `key`, highest rank first.
    pub(crate) fn ranking(&self, key: &str) -> Vec<Arc<Member>> {
        let Peers { id, catalogue, mesh, .. } = &*self.peers;
        let mut others = catalogue.members();
        others.retain(|member| member.id != *id && mesh.is_reachable(member.id));
        others.sort_by_cached_key(|member| Reverse((rendezvous_hash(key, member.id), member.id)));
        others
    }

    /// Whether another member may have data for `key` outside the Raft log. A timeout counts as `true`.
    pub(crate) async fn others_may_have(&self, key: &str) -> bool {
        let Peers { id, catalogue, mesh, .. } = &*self.peers;
        let others = catalogue.members().into_iter().map(|member| member.id);
        let others: Vec<_> = others.filter(|other| other != id).collect();
        if !others.iter().all(|id| mesh.is_reachable(*id)) {
            return true;
        }
        let key = Bytes::copy_from_slice(key.as_bytes());
        timeout(KEY_QUERY_TIMEOUT, self.any_may_have(others, key)).await.unwrap_or(true)
    }

    async fn any_may_have(&self, members: Vec<RaftId>, key: Bytes) -> bool {
        let _turn = self.questions.acquire().await;
        let mut asked = JoinSet::new();
        for member in members {
            let peers = self.peers.clone();
            let key = key.clone();
            let question =
                async move { peers.call(member, methods::KEEPS, key, KEY_QUERY_TIMEOUT).await };
            asked.spawn_on(question, &self.runtime);
        }
        while let Some(answer) = asked.join_next().await {
            if !matches!(answer, Ok(Ok(answer)) if *answer == [0]) {
                return true;
            }
        }
        false
    }

    /// Sends an application request to a member. See [`crate::Cluster::ask`].
    pub(crate) async fn ask(
        &self,
        member: RaftId,
        question: Bytes,
        patience: Duration,
    ) -> Result<Bytes, ClusterError> {
        let asked = async {
            if member == self.peers.id {
                return self.answer_question(&question).await;
            }
            if !self.peers.mesh.is_reachable(member) {
                let reason = "its heartbeats are missing".to_owned();
                return Err(ClusterError::Unreachable { peer: member, reason });
            }
            let _turn = self.long_questions.acquire().await;
            self.peers.call(member, methods::QUESTION, question, patience).await
        };
        let late = ClusterError::Timeout { what: "a question to a member", waited: patience };
        timeout(patience, asked).await.unwrap_or(Err(late))
    }

    /// Passes an application request to the local [`Observer`] and returns the response.
    pub(crate) async fn answer_question(&self, question: &[u8]) -> Result<Bytes, ClusterError> {
        let answer = match self.observer.upgrade() {
            Some(observer) => observer.answer(question).await,
            None => Err("this node is being stopped".to_owned()),
        };
        answer.map_err(|reason| ClusterError::Refused { reason })
    }

    /// Handles an RPC that asks whether this member has data for `key` outside the Raft log. The response is one byte, 1 for yes and 0 for
    /// no.
    pub(crate) async fn answer_key_query(&self, key: &[u8]) -> Result<Bytes, ClusterError> {
        let key = std::str::from_utf8(key).map_err(|error| ClusterError::Invalid {
            what: "the key in a question",
            reason: error.to_string(),
        })?;
        let keeps = match self.observer.upgrade() {
            Some(observer) => observer.keeps(key).await,
            None => true,
        };
        Ok(Bytes::from_static(if keeps { &[1] } else { &[0] }))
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
