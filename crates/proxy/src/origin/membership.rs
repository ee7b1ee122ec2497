//! [`Membership`]: all that the proxy asks of a cluster. The model test answers it without Raft, a network or a real clock.
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// Another member of the cluster.
#[derive(Debug, Clone)]
pub struct PeerMember {
    /// Its number, which no other member ever gets.
    pub id: u64,
    /// Its name, for operators.
    pub name: String,
    /// The URL of its data listener.
    pub http: String,
    /// The address of its cluster listener, if it is known.
    pub cluster_ip: Option<IpAddr>,
    /// The index of the log entry by which it joined.
    pub joined: u64,
}

/// What the text of a purge names.
#[derive(Debug, Clone, Copy)]
pub enum PurgeScope {
    /// One key.
    Key,
    /// All keys that begin with it.
    Prefix,
}

/// One member's view of its cluster.
pub trait Membership: std::fmt::Debug + Send + Sync {
    /// The index of the last entry of the log that this member has applied.
    fn applied(&self) -> u64;
    /// Whether this member holds a serve lease, and so has applied every purge that was answered.
    fn may_serve(&self) -> bool;
    /// Waits until [`Self::may_serve`] holds. `false`: the timeout has passed.
    fn ready(&self, timeout: Duration) -> BoxFuture<'_, bool>;
    /// The member that owns the responses with this key. `None`: this one does.
    fn keeper(&self, key: &str) -> Option<PeerMember>;
    /// The other members that answer.
    fn others(&self) -> Vec<PeerMember> {
        Vec::new()
    }
    /// Whether a member may hold replicas of kept responses.
    fn is_lasting(&self, _member: u64) -> bool {
        true
    }
    /// Whether a member does not answer.
    fn lacks_member(&self) -> bool {
        false
    }
    /// The other members that answer, in the order in which they would own the key.
    fn ranking(&self, _key: &str) -> Vec<PeerMember> {
        Vec::new()
    }
    /// Sends a question to a member. `None`: the member does not answer, or does not know the question.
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
    /// Whether another member may have a response with this key.
    fn others_may_keep<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool>;
    /// Purges on all members. `false`: it failed and is worth repeating, which it is not once this member has stopped.
    fn purge<'a>(&'a self, scope: PurgeScope, key: &'a str) -> BoxFuture<'a, bool>;
    /// Makes the responses with a prefix stale on all members. `false`: the other members may not know of it.
    fn purge_softly<'a>(&'a self, _prefix: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(false))
    }
}
