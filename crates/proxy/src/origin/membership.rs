//! [`Membership`]: the proxy's interface to its cluster. The model test implements it without Raft, a network or a real clock.
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Another member of the cluster.
#[derive(Debug, Clone)]
pub struct PeerMember {
    /// The member's ID, which no other member ever gets.
    pub id: u64,
    /// The member's name, for operators.
    pub name: String,
    /// The URL of the member's data listener.
    pub http: String,
    /// The address of the member's cluster listener, if it is known.
    pub cluster_ip: Option<IpAddr>,
    /// The index of the log entry by which the member joined.
    pub joined: u64,
}

/// Whether a purge applies to one key or to a key prefix.
#[derive(Debug, Clone, Copy)]
pub enum PurgeScope {
    /// One key.
    Key,
    /// All keys with the given prefix.
    Prefix,
}

/// An RPC between the proxies of two cluster members. Arguments and results are JSON values whose format the caller's layer defines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProxyCall {
    /// Asks whether the member accepts slices of large bodies that are spread across the cluster, and how much space it has for them.
    Stripes,
    /// Requests the TLS certificate of the member's data listener. The server program answers with the DER bytes as a JSON array.
    Certificate,
    /// Tells the member that some credentials have lost access, so that it drops the responses cached for them.
    Revoke(Value),
    /// Notifies the member that a package index was served to a client.
    Index(Value),
    /// Exchanges the checksums of a file's download ranges in Xet, Hugging Face's chunked download protocol. Xet calls these ranges terms.
    XetLedger(Value),
    /// Reads or sets the commit to which a branch is pinned for one client.
    CommitPin(Value),
    /// Shares the checksums of byte ranges that were sent to clients before the whole file was verified.
    RangeSums(Value),
}

/// One member's view of its cluster.
pub trait Membership: std::fmt::Debug + Send + Sync {
    /// The index of the last entry of the log that this member has applied.
    fn applied(&self) -> u64;
    /// Whether this member may serve from its cache. True while it holds a serve lease, which guarantees that it has applied every
    /// acknowledged purge.
    fn may_serve(&self) -> bool;
    /// Waits until this member may serve from its cache ([`Self::may_serve`]). Returns `false` on timeout, or if the member knows that it
    /// cannot reach a majority.
    fn ready(&self, timeout: Duration) -> BoxFuture<'_, bool>;
    /// Whether this member has lost contact with the majority, but is configured to go on serving its kept (eviction-protected) responses.
    /// Such a member may miss purges.
    fn serves_without_majority(&self) -> bool {
        false
    }
    /// Returns the member that owns the cache key `key`, or `None` if the local member owns it.
    fn keeper(&self, key: &str) -> Option<PeerMember>;
    /// Returns the other members that are currently reachable.
    fn others(&self) -> Vec<PeerMember> {
        Vec::new()
    }
    /// Whether the member is eligible to store replicas of kept (eviction-protected) responses.
    fn is_lasting(&self, _member: u64) -> bool {
        true
    }
    /// Whether members have reserved space for the slices of the body with this cache key prefix. Space is reserved for bodies that are
    /// protected from eviction, either permanently (kept) or temporarily (leased).
    fn has_room_for_slices(&self, _stem: &str) -> bool {
        false
    }
    /// Whether the key belongs to a kept or imported artifact. Such a file may be stored on a member that does not own its key.
    fn is_in_ledger(&self, _key: &str) -> bool {
        false
    }
    /// Returns the Raft voters as `[current, outgoing]`, including unreachable members. The outgoing set is empty outside a joint
    /// configuration. `None` stands for the local member.
    fn voter_sets(&self) -> [Vec<Option<u64>>; 2] {
        [self.others().iter().map(|member| Some(member.id)).chain([None]).collect(), Vec::new()]
    }
    /// Whether any cluster member is unreachable.
    fn lacks_member(&self) -> bool {
        false
    }
    /// Returns the other reachable members, in the order in which they would take over ownership of the key.
    fn ranking(&self, _key: &str) -> Vec<PeerMember> {
        Vec::new()
    }
    /// Sends an RPC to a member and returns the result. Returns `None` if the member does not respond in time or does not support the call.
    fn ask(
        &self,
        _member: u64,
        _call: ProxyCall,
        _timeout: Duration,
    ) -> BoxFuture<'_, Option<Value>> {
        Box::pin(std::future::ready(None))
    }
    /// Returns the token that authenticates the local member to `member`, or `None` if the two are not connected.
    fn proof_for(&self, member: u64) -> Option<String>;
    /// Whether another member may have a response with this key.
    fn others_may_keep<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool>;
    /// Purges a key or prefix on all members. Returns `false` if the purge failed and should be retried. Returns `true` if the local member
    /// has stopped, so that the caller stops retrying.
    fn purge<'a>(&'a self, scope: PurgeScope, key: &'a str) -> BoxFuture<'a, bool>;
    /// Marks the responses under a key prefix as stale on all members. Returns `false` if the other members may not have applied the
    /// change.
    fn purge_softly<'a>(&'a self, _prefix: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(false))
    }
}
