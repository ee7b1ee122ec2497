//! [`Membership`]: the proxy's interface to its cluster. The model test implements it without Raft, a network or a real clock.
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::payloads::commit_pin::CommitPinCall;
use crate::payloads::index::IndexNotification;
use crate::payloads::range_sums::RangeSumsCall;
use crate::payloads::xet::XetLedgerCall;
use crate::records::Revocation;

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

/// An RPC between the proxies of two cluster members. A result does not name its call, so it is a JSON value that the caller parses.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProxyCall {
    /// Asks whether the member accepts slices of large bodies that are spread across the cluster, and how much space it has for them.
    Stripes,
    /// Requests the TLS certificate of the member's data listener. The server program answers with the DER bytes as a JSON array.
    Certificate,
    /// Tells the member that some credentials have lost access, so that it drops the responses cached for them.
    Revoke(Revocation),
    /// Notifies the member that a package index was served to a client.
    Index(Box<IndexNotification>),
    /// Exchanges the checksums of a file's download ranges in Xet, Hugging Face's chunked download protocol. Xet calls these ranges terms.
    XetLedger(Box<XetLedgerCall>),
    /// Reads or sets the commit to which a branch is pinned for one client.
    CommitPin(CommitPinCall),
    /// Shares the checksums of byte ranges that were sent to clients before the whole file was verified.
    RangeSums(Box<RangeSumsCall>),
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn calls_have_the_json_of_the_previous_release() {
        let page = json!({ "target": "/pypi/simple/a/", "path": "simple/a/", "accept": "" });
        let note = json!({
            "route": "r", "login": [1], "families": ["a"], "page": page, "validator": null, "date": null, "age_seconds": 3,
            "is_from_origin": true, "is_stale": false
        });
        let tokens = json!({ "after_ms": null, "earlier": [7] });
        let checksums = json!({
            "round": 1, "numbers": [2], "dormant": [], "tokens": tokens, "known": 1, "from": 0, "chain": [u64::MAX], "wanted": 0,
            "claim": { "Candidate": 5 }
        });
        let hash = [9_u8; 32];
        let refusal = json!({ "secs": 1, "nanos": 2 });
        let summary =
            json!({ "is_open": true, "has_sent_end": false, "refusal": refusal, "claim": null });
        for call in [
            json!({ "revoke": { "prefixes": ["a"], "ends": ["b"], "hub_root": null } }),
            json!({ "index": note }),
            json!({ "xet_ledger": ["file", 100, checksums] }),
            json!({ "commit_pin": [["192.0.2.1", hash], { "id": "c", "date_seconds": 4 }] }),
            json!({ "commit_pin": [[null, hash], null] }),
            json!({ "range_sums": [[1, 2], summary, { "first": 0, "sums": [3], "are_right": true }] }),
        ] {
            let parsed: ProxyCall = serde_json::from_str(&call.to_string()).expect("a call");
            assert_eq!(json!(parsed), call);
        }
    }

    #[test]
    fn a_call_may_have_unknown_fields_and_lack_optional_ones() {
        let call = r#"{"revoke":{"prefixes":[],"ends":[],"later":1}}"#;
        assert!(serde_json::from_str::<ProxyCall>(call).is_ok());
    }
}
