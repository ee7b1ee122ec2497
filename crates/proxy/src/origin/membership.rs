//! [`Membership`]: all that the proxy asks of a cluster. The model test answers it without Raft, a network or a real clock.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use straightway_cluster::catalogue::{Member, Scope};
use straightway_cluster::{Cluster, ClusterError};

/// One member's view of its cluster.
pub trait Membership: std::fmt::Debug + Send + Sync {
    /// The index of the last entry of the log that this member has applied.
    fn applied(&self) -> u64;
    /// See [`Cluster::may_serve`].
    fn may_serve(&self) -> bool;
    /// See [`Cluster::ready`].
    fn ready(&self, timeout: Duration) -> BoxFuture<'_, bool>;
    /// See [`Cluster::keeper`].
    fn keeper(&self, key: &str) -> Option<Arc<Member>>;
    /// The other members that answer.
    fn others(&self) -> Vec<Arc<Member>> {
        Vec::new()
    }
    /// See [`Cluster::ranking`].
    fn ranking(&self, _key: &str) -> Vec<Arc<Member>> {
        Vec::new()
    }
    /// See [`Cluster::ask`]. `None`: the member does not answer, or does not know the question.
    fn ask(
        &self,
        _member: u64,
        _question: Bytes,
        _timeout: Duration,
    ) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(std::future::ready(None))
    }
    /// The text by which another member recognises this one. `None`: they are not connected.
    fn proof_for(&self, member: u64) -> Option<String>;
    /// See [`Cluster::others_may_keep`].
    fn others_may_keep<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool>;
    /// See [`Cluster::purge`].
    fn purge<'a>(&'a self, scope: Scope, key: &'a str) -> BoxFuture<'a, Result<(), ClusterError>>;
    /// See [`Cluster::purge_softly`]. `false`: the other members may not know of it.
    fn purge_softly<'a>(&'a self, _prefix: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(false))
    }
}

impl Membership for Cluster {
    fn applied(&self) -> u64 {
        self.catalogue().applied().index
    }

    fn may_serve(&self) -> bool {
        Self::may_serve(self)
    }

    fn ready(&self, timeout: Duration) -> BoxFuture<'_, bool> {
        Box::pin(Self::ready(self, timeout))
    }

    fn keeper(&self, key: &str) -> Option<Arc<Member>> {
        Self::keeper(self, key)
    }

    fn others(&self) -> Vec<Arc<Member>> {
        let members = self.status().members.into_iter();
        let others = members.filter(|member| member.healthy && member.id != self.id());
        others.filter_map(|member| self.catalogue().member(member.id)).collect()
    }

    fn ranking(&self, key: &str) -> Vec<Arc<Member>> {
        Self::ranking(self, key)
    }

    fn ask(&self, member: u64, question: Bytes, timeout: Duration) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async move { Self::ask(self, member, question, timeout).await.ok() })
    }

    fn proof_for(&self, member: u64) -> Option<String> {
        Self::proof_for(self, member)
    }

    fn others_may_keep<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(Self::others_may_keep(self, key))
    }

    fn purge<'a>(&'a self, scope: Scope, key: &'a str) -> BoxFuture<'a, Result<(), ClusterError>> {
        Box::pin(async move { Self::purge(self, scope, key).await.map(drop) })
    }

    fn purge_softly<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move { Self::purge_softly(self, Scope::Prefix, prefix).await.is_ok() })
    }
}
