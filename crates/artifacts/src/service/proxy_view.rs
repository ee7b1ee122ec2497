//! [`ProxyMembership`]: the cluster as the proxy sees it.
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_json::Value;
use straightway_cache::Purge;
use straightway_cluster::ClusterError;
use straightway_cluster::node::weighted_rank;
use straightway_proxy::{Membership, PeerMember, ProxyCall, PurgeScope, ResponseStore, redacted};

use crate::cluster::{ClusterLink, KeeperChoice, LedgerSyncState, MemberAnswer, MemberCall};
use crate::ledger::SiteLedger;

/// How often a waiting request checks whether the cache has recovered from possibly missed purges.
const DOUBT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Adapts a [`ClusterLink`] to the proxy's [`Membership`] trait. Reports the member as unable to serve while its cache may have missed a
/// purge.
#[derive(Debug)]
pub(super) struct ProxyMembership {
    cluster: Arc<dyn ClusterLink>,
    responses: ResponseStore,
    ledger: Arc<SiteLedger>,
}

impl ProxyMembership {
    pub(super) fn new(cluster: Arc<dyn ClusterLink>, ledger: Arc<SiteLedger>) -> Self {
        Self { cluster, responses: ledger.responses.clone(), ledger }
    }

    /// Chooses the voter that fetches and stores the eviction-protected body or slice at `key`. Picks `preferred` if it has room. Otherwise
    /// picks a reachable voter with room by rendezvous hashing. `None` means that the key's ordinary owner should be used.
    fn choose_receiver(&self, key: &str, preferred: u64) -> Option<u64> {
        // Use ordinary hashing until the cluster has a ledger, because members of the previous release would choose a different voter.
        if self.ledger.sync_state() == LedgerSyncState::Unswitched {
            return None;
        }
        let slice_len = self.responses.slice_len();
        let placement = self.ledger.claims().read().placement.clone();
        let receivers = placement.receivers(key, slice_len);
        if receivers.clone().any(|voter| voter == preferred) {
            return Some(preferred);
        }
        let rank = |voter: &u64| weighted_rank(key, *voter, 1);
        let reachable_voters = receivers.filter(|voter| self.cluster.answers(*voter));
        reachable_voters.max_by(|member, other| rank(member).total_cmp(&rank(other)))
    }
}

impl Membership for ProxyMembership {
    fn applied(&self) -> u64 {
        self.cluster.applied()
    }

    fn may_serve(&self) -> bool {
        self.cluster.may_serve() && self.responses.missed_purge_count().is_none()
    }

    fn ready(&self, timeout: Duration) -> BoxFuture<'_, bool> {
        if self.ledger.lacks_majority() {
            return Box::pin(std::future::ready(false));
        }
        let doubt_resolved = async {
            while self.responses.missed_purge_count().is_some() {
                tokio::time::sleep(DOUBT_POLL_INTERVAL).await;
            }
        };
        let doubt_resolved = tokio::time::timeout(timeout, doubt_resolved);
        Box::pin(async move { self.cluster.ready(timeout).await && doubt_resolved.await.is_ok() })
    }

    fn serves_without_majority(&self) -> bool {
        self.ledger.serves_without_majority()
    }

    fn keeper(&self, key: &str) -> Option<PeerMember> {
        let keeper = self.cluster.keeper(key, KeeperChoice::AnyMember);
        let keeper_id = keeper.as_ref().map_or(self.cluster.id(), |member| member.id);
        if let Some(receiver) = self.choose_receiver(key, keeper_id).filter(|id| *id != keeper_id) {
            return self.cluster.member(receiver).filter(|_| receiver != self.cluster.id());
        }
        if !self.is_lasting(keeper_id) && self.responses.is_kept_anywhere(key) {
            return self.cluster.keeper(key, KeeperChoice::VotersFirst);
        }
        keeper
    }

    fn is_lasting(&self, member: u64) -> bool {
        self.cluster.is_lasting(member)
    }

    fn has_room_for_slices(&self, stem: &str) -> bool {
        self.choose_receiver(&format!("{stem}#0"), self.cluster.id()).is_some()
    }

    fn is_in_ledger(&self, key: &str) -> bool {
        self.ledger.read().uses(key)
    }

    fn voter_sets(&self) -> [Vec<Option<u64>>; 2] {
        let if_other = |voter| (voter != self.cluster.id()).then_some(voter);
        self.cluster.voter_sets().map(|voters| voters.into_iter().map(if_other).collect())
    }

    fn lacks_member(&self) -> bool {
        self.cluster.members().into_iter().any(|member| !self.cluster.answers(member))
    }

    fn others(&self) -> Vec<PeerMember> {
        let mut others = self.cluster.members();
        others.retain(|member| *member != self.cluster.id() && self.cluster.answers(*member));
        others.into_iter().filter_map(|member| self.cluster.member(member)).collect()
    }

    fn ranking(&self, key: &str) -> Vec<PeerMember> {
        self.cluster.ranking(key)
    }

    fn ask(&self, member: u64, call: ProxyCall, timeout: Duration) -> BoxFuture<'_, Option<Value>> {
        Box::pin(async move {
            match self.cluster.call(member, MemberCall::Proxy(call), timeout).await {
                Ok(MemberAnswer::Proxy(answer)) => Some(answer),
                Ok(_) => None,
                Err(error) => {
                    tracing::debug!(member, %error, "a member does not answer the proxy");
                    None
                }
            }
        })
    }

    fn proof_for(&self, member: u64) -> Option<String> {
        self.cluster.proof_for(member)
    }

    fn others_may_keep<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool> {
        self.cluster.others_may_keep(key)
    }

    fn purge<'a>(&'a self, scope: PurgeScope, key: &'a str) -> BoxFuture<'a, bool> {
        let purge = match scope {
            PurgeScope::Key => Purge::Key(key.to_owned()),
            PurgeScope::Prefix => Purge::Prefix(key.to_owned()),
        };
        Box::pin(async move {
            match self.cluster.purge(&purge).await {
                Ok(_) | Err(ClusterError::Stopped { .. }) => true,
                Err(error) => {
                    let key = &*redacted(key);
                    tracing::debug!(key, %error, "an outdated response was not removed");
                    false
                }
            }
        })
    }

    fn purge_softly<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, bool> {
        let purge = Purge::Prefix(prefix.to_owned());
        Box::pin(async move {
            let result = self.cluster.purge_softly(&purge).await;
            if let Err(error) = &result {
                tracing::debug!(%error, "the cluster has not confirmed a soft purge");
            }
            result.is_ok()
        })
    }
}
