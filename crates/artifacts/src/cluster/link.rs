//! [`ClusterLink`]: one member's view of its cluster.
use std::fmt::Debug;
use std::time::Duration;

use futures_util::future::BoxFuture;
use straightway_cache::{CacheError, Purge};
use straightway_cluster::ClusterError;
use straightway_proxy::PeerMember;
use thiserror::Error;
use tokio::runtime::Handle;

use super::call::{MemberAnswer, MemberCall};

/// Timeout for a request to another member about kept files.
pub(crate) const MEMBER_CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// The cluster operations that this crate and the proxy need. Members are identified by numeric IDs, which are never reused.
///
/// A write to the Raft log may still take effect after it returns an error or its future is dropped.
pub trait ClusterLink: Debug + Send + Sync {
    /// Returns the ID of this member.
    fn id(&self) -> u64;

    /// Returns the cluster's unique ID, or `None` if this member has not learnt it yet.
    fn cluster_id(&self) -> Option<String>;

    /// This member's settings for the replicas of kept files.
    fn replication(&self) -> ReplicationSettings;

    /// Returns the IDs of all members, including this one, as of the last applied log entry.
    fn members(&self) -> Vec<u64>;

    /// Returns the name and addresses of `member`, or `None` if the cluster has no member with this ID.
    fn member(&self, member: u64) -> Option<PeerMember>;

    /// Whether `member` is reachable: it is the local member, or its heartbeats are arriving.
    fn answers(&self, member: u64) -> bool;

    /// Returns the IDs of `[current voters, outgoing voters]`. Outgoing voters exist during a Raft membership change (joint consensus).
    fn voter_sets(&self) -> [Vec<u64>; 2];

    /// Whether `member` is permanent: it is a voter or has joined to become one. Any other member may be removed from the cluster
    /// automatically.
    fn is_lasting(&self, member: u64) -> bool;

    /// Returns the member responsible for `key`: the reachable member with the highest hash rank. Returns `None` if that is the local
    /// member.
    fn keeper(&self, key: &str, choice: KeeperChoice) -> Option<PeerMember>;

    /// Returns the other reachable members, in descending order of their hash rank for `key`.
    fn ranking(&self, key: &str) -> Vec<PeerMember>;

    /// Returns the token that authenticates this node to the HTTP data listener of `member`, or `None` if the two are not connected.
    fn proof_for(&self, member: u64) -> Option<String>;

    /// The index of the last entry of the log that this member has applied.
    fn applied(&self) -> u64;

    /// Whether this member holds a serve lease, the leader's time-limited permission to serve reads. If so, the member has applied every
    /// acknowledged purge.
    fn may_serve(&self) -> bool;

    /// Waits until this member has applied all log entries that were committed before the call. Returns `false` on timeout.
    fn ready(&self, timeout: Duration) -> BoxFuture<'_, bool>;

    /// Appends a ledger entry to the Raft log, optionally together with a purge. Each member passes `entry` to
    /// [`LocalMember::apply_entry`](crate::LocalMember::apply_entry) once, and does not apply the purge separately.
    ///
    /// Returns once each member has applied the entry or may no longer serve reads. The result is the number of purged objects, counted as
    /// in [`Self::purge`].
    fn append<'a>(
        &'a self,
        entry: &'a [u8],
        purge: Option<&'a Purge>,
    ) -> BoxFuture<'a, Result<u64, ClusterError>>;

    /// Lists the legacy keep records in the applied part of the Raft log, possibly including expired ones. Earlier Straightway releases,
    /// which have no ledger, use these records to protect files from eviction.
    fn records(&self) -> Vec<LegacyRecordEntry>;

    /// Reads the body of a record listed by [`Self::records`].
    fn read_record<'a>(
        &'a self,
        entry: &'a LegacyRecordEntry,
    ) -> BoxFuture<'a, Result<Vec<u8>, LogError>>;

    /// Performs a compare-and-swap on the legacy keep record `name`: replaces it with `new_record`, or removes it for `None`. Returns
    /// `false` and changes nothing if the record's log index differs from `expected_index`.
    fn write_record<'a>(
        &'a self,
        name: &'a str,
        expected_index: u64,
        new_record: Option<LegacyRecordContent>,
    ) -> BoxFuture<'a, Result<bool, LogError>>;

    /// Purges on all members. Returns once each member has applied the purge or has lost its permission to serve reads. The result counts
    /// the removed objects that clients had uploaded, but not cached origin responses.
    fn purge<'a>(&'a self, purge: &'a Purge) -> BoxFuture<'a, Result<u64, ClusterError>>;

    /// Marks the cached origin responses that match `purge` as stale on all members, without removing them.
    fn purge_softly<'a>(&'a self, purge: &'a Purge) -> BoxFuture<'a, Result<(), ClusterError>>;

    /// Whether another member may have a response stored under `key`. Also returns `true` if a member does not respond in time.
    fn others_may_keep<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool>;

    /// The runtime of the connections to other members, on which long answers are cheapest to read.
    fn runtime(&self) -> Handle {
        Handle::current()
    }

    /// Sends a request to `member`, which may be the local member. The request is limited to 64 KiB. The response can have any length, and
    /// `timeout` applies to each 64 KiB of the response. After an error, the member may still have executed the request.
    ///
    /// [`MemberCall::Holdings`] and [`MemberCall::Object`] can only be sent to other members, and use the timeouts of bulk transfers
    /// instead.
    fn call(
        &self,
        member: u64,
        call: MemberCall,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<MemberAnswer, CallError>>;
}

/// The replication settings for kept (eviction-protected) files, from `--copies` and `--repair-after`.
#[derive(Debug, Clone, Copy)]
pub struct ReplicationSettings {
    /// The target number of replicas of each kept file.
    pub copies: usize,
    /// How long a voter may be unreachable before other voters take over its replicas. Zero disables the takeover.
    pub repair_after: Duration,
}

/// The members among which [`ClusterLink::keeper`] chooses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeeperChoice {
    /// All reachable members.
    AnyMember,
    /// The reachable [voters](ClusterLink::is_lasting), or all reachable members if no voter is reachable.
    VotersFirst,
}

/// The Raft log's metadata for one version of a legacy keep record, with which earlier releases protect files from eviction. The record's
/// body is stored in the members' caches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LegacyRecordEntry {
    /// The name of the record.
    pub name: String,
    /// The index of the log entry that wrote this version.
    pub index: u64,
    /// The cache key under which each member stores the record's body.
    pub copy_key: String,
    /// The length of the record's body in bytes.
    pub len: u64,
    /// The SHA-256 of the record's body.
    pub digest: [u8; 32],
    /// When the record expires and the leader removes it, in milliseconds since the Unix epoch. `None` means never.
    pub expires_ms: Option<u64>,
}

impl LegacyRecordEntry {
    pub(crate) fn is_live(&self, now_ms: u64) -> bool {
        self.expires_ms.is_none_or(|expires_ms| now_ms < expires_ms)
    }
}

/// The new content of a legacy keep record, for [`ClusterLink::write_record`].
#[derive(Debug, Clone)]
pub struct LegacyRecordContent {
    /// The record's content.
    pub body: Vec<u8>,
    /// When the record expires, in milliseconds since the Unix epoch. `None` means never.
    pub expires_ms: Option<u64>,
}

/// An error from reading or writing a record in the cluster's Raft log.
#[derive(Debug, Error)]
pub enum LogError {
    /// This member's cache has failed.
    #[error(transparent)]
    Cache(#[from] CacheError),
    /// The cluster cannot read or write the record now.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// No member has sent the record's body.
    #[error("no member has sent the record of a keep; try again")]
    NoCopy,
}

/// Why a call to a member failed. The text is a clause about that member, such as "it is starting".
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct CallError(pub String);

impl CallError {
    /// The suffix of the error message when the member runs a release that does not support the call.
    pub const UPGRADE_SUFFIX: &str = "; upgrade it";

    pub(crate) fn is_unknown_call(&self) -> bool {
        self.0.ends_with(Self::UPGRADE_SUFFIX)
    }
}

impl From<&str> for CallError {
    fn from(reason: &str) -> Self {
        Self(reason.to_owned())
    }
}

/// Makes a best-effort call to a member. On failure, logs the error and returns `None`.
pub(crate) async fn try_call(
    cluster: &dyn ClusterLink,
    member: u64,
    call: MemberCall,
) -> Option<MemberAnswer> {
    let result = cluster.call(member, call, MEMBER_CALL_TIMEOUT).await;
    result
        .inspect_err(
            |error| tracing::debug!(member, %error, "a member does not answer about keeps"),
        )
        .ok()
}
