//! [`ProxyView`]: the cluster as the proxy sees it. Neither of their crates depends on the other.
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use straightway_cluster::catalogue::{Member, Scope};
use straightway_cluster::{Cluster, ClusterError};
use straightway_proxy::{Membership, PeerMember, PurgeScope, ResponseStore, redacted};

/// How often a request looks whether the responses are still in doubt.
const DOUBT_CHECK: Duration = Duration::from_millis(20);

/// While its responses are in doubt, the member counts as one that may have missed a purge.
#[derive(Debug)]
pub(crate) struct ProxyView {
    pub(crate) cluster: Cluster,
    pub(crate) responses: ResponseStore,
}

impl Membership for ProxyView {
    fn applied(&self) -> u64 {
        self.cluster.catalogue().applied().index
    }

    fn may_serve(&self) -> bool {
        self.cluster.may_serve() && self.responses.doubt().is_none()
    }

    fn ready(&self, timeout: Duration) -> BoxFuture<'_, bool> {
        let sorted_out = async {
            while self.responses.doubt().is_some() {
                tokio::time::sleep(DOUBT_CHECK).await;
            }
        };
        let sorted_out = tokio::time::timeout(timeout, sorted_out);
        Box::pin(async move { self.cluster.ready(timeout).await && sorted_out.await.is_ok() })
    }

    fn keeper(&self, key: &str) -> Option<PeerMember> {
        let mut keeper = self.cluster.keeper(key);
        if !self.is_lasting(keeper.as_ref().map_or(self.cluster.id(), |own| own.id))
            && self.responses.is_kept_anywhere(key)
        {
            keeper = self.cluster.lasting_keeper(key);
        }
        keeper.as_deref().map(peer)
    }

    fn is_lasting(&self, member: u64) -> bool {
        self.cluster.is_lasting(member)
    }

    fn lacks_member(&self) -> bool {
        self.cluster.catalogue().members().iter().any(|own| !self.cluster.answers(own.id))
    }

    fn others(&self) -> Vec<PeerMember> {
        let members = self.cluster.status().members.into_iter();
        let others = members.filter(|member| member.healthy && member.id != self.cluster.id());
        others
            .filter_map(|other| self.cluster.catalogue().member(other.id).as_deref().map(peer))
            .collect()
    }

    fn ranking(&self, key: &str) -> Vec<PeerMember> {
        self.cluster.ranking(key).iter().map(|member| peer(member)).collect()
    }

    fn ask(&self, member: u64, question: Bytes, timeout: Duration) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async move { self.cluster.ask(member, question, timeout).await.ok() })
    }

    fn proof_for(&self, member: u64) -> Option<String> {
        self.cluster.proof_for(member)
    }

    fn others_may_keep<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(self.cluster.others_may_keep(key))
    }

    fn purge<'a>(&'a self, scope: PurgeScope, key: &'a str) -> BoxFuture<'a, bool> {
        let scope = match scope {
            PurgeScope::Key => Scope::Key,
            PurgeScope::Prefix => Scope::Prefix,
        };
        Box::pin(async move {
            match self.cluster.purge(scope, key).await {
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
        Box::pin(async move { self.cluster.purge_softly(Scope::Prefix, prefix).await.is_ok() })
    }
}

fn peer(member: &Member) -> PeerMember {
    let listener = member.addresses.iter().find_map(|text| text.parse::<SocketAddr>().ok());
    PeerMember {
        id: member.id,
        name: member.name.clone(),
        http: member.http.clone(),
        cluster_ip: listener.map(|address| address.ip()),
        joined: member.joined,
    }
}
