//! [`Membership`]: all that the proxy asks of a cluster. The model test answers it without Raft, a network or a real clock.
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

/// Whether the text of a purge is a key or a prefix.
#[derive(Debug, Clone, Copy)]
pub enum PurgeScope {
    /// One key.
    Key,
    /// All keys that begin with the text.
    Prefix,
}

/// A call from the proxy of one member to that of another. Arguments and answers are the JSON of the layer that makes the call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProxyCall {
    /// Asks whether the member takes slices of striped bodies, and how many.
    Stripes,
    /// Asks for the certificate of the member's data listener, which the program knows. The answer is a list of the
    /// bytes of its DER.
    Certificate,
    /// Makes the member drop the kept responses of a login that has lost its access.
    Revoke(Value),
    /// Tells the member of an index that a client has got.
    Index(Value),
    /// Exchanges the checksums of the terms of a Xet file.
    XetLedger(Value),
    /// Reads or sets the commit that a branch stays at for one reader.
    CommitPin(Value),
    /// Tells the member the checksums of unverified ranges that clients have got.
    RangeSums(Value),
}

/// One member's view of its cluster.
pub trait Membership: std::fmt::Debug + Send + Sync {
    /// The index of the last entry of the log that this member has applied.
    fn applied(&self) -> u64;
    /// Whether this member holds a serve lease, and so has applied every purge that was answered.
    fn may_serve(&self) -> bool;
    /// Waits until [`Self::may_serve`] holds. `false`: the timeout has passed, or the member is known to be cut off.
    fn ready(&self, timeout: Duration) -> BoxFuture<'_, bool>;
    /// Whether this member is cut off, and its operator has it serve kept responses although it may miss their purges.
    fn serves_without_majority(&self) -> bool {
        false
    }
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
    /// Whether the slices of a body have owners that have set room aside for them, because it is kept or leased.
    fn has_room_for_slices(&self, _stem: &str) -> bool {
        false
    }
    /// Whether a key belongs to a kept or imported artifact, whose files may lie on other members than their owners.
    fn is_in_ledger(&self, _key: &str) -> bool {
        false
    }
    /// The voters, and the outgoing ones of a joint configuration, whether they answer or not. `None` stands for this one.
    fn voter_sets(&self) -> [Vec<Option<u64>>; 2] {
        [self.others().iter().map(|member| Some(member.id)).chain([None]).collect(), Vec::new()]
    }
    /// Whether any member does not answer.
    fn lacks_member(&self) -> bool {
        false
    }
    /// The other members that answer, in the order in which they would own the key.
    fn ranking(&self, _key: &str) -> Vec<PeerMember> {
        Vec::new()
    }
    /// Calls a member. `None`: the member does not answer, or does not know the call.
    fn ask(
        &self,
        _member: u64,
        _call: ProxyCall,
        _timeout: Duration,
    ) -> BoxFuture<'_, Option<Value>> {
        Box::pin(std::future::ready(None))
    }
    /// The text by which another member recognises this one. `None`: they are not connected.
    fn proof_for(&self, member: u64) -> Option<String>;
    /// Whether another member may have a response with this key.
    fn others_may_keep<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool>;
    /// Purges on all members. Returns `false` if the purge failed and should be retried. A member that has stopped
    /// returns `true`.
    fn purge<'a>(&'a self, scope: PurgeScope, key: &'a str) -> BoxFuture<'a, bool>;
    /// Makes the responses with a prefix stale on all members. `false`: the other members may not know of it.
    fn purge_softly<'a>(&'a self, _prefix: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(false))
    }
}
