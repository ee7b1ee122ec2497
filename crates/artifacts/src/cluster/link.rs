//! [`ClusterLink`]: one member's view of its cluster.
use std::fmt::Debug;
use std::time::Duration;

use futures_util::future::BoxFuture;
use straightway_cache::{CacheError, Purge};
use straightway_cluster::ClusterError;
use straightway_proxy::PeerMember;
use thiserror::Error;

use super::call::{MemberAnswer, MemberCall};

/// How long a member may take to answer about keeps.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// All that the artifacts and the proxy of a member need of its cluster. Members are named by their numbers, which are never reused.
///
/// A change of the log that returns an error, or whose future is dropped, may still take effect.
pub trait ClusterLink: Debug + Send + Sync {
    /// The number of this member.
    fn id(&self) -> u64;

    /// Tells this cluster from any other. `None`: this member has not learnt it yet.
    fn cluster_id(&self) -> Option<String>;

    /// This member's settings for the replicas of kept files.
    fn replication(&self) -> ReplicationSettings;

    /// All members that the applied log has, this one included.
    fn members(&self) -> Vec<u64>;

    /// The name and the addresses of a member. `None`: it is not a member.
    fn member(&self, member: u64) -> Option<PeerMember>;

    /// Whether a member is this one, or its heartbeats arrive.
    fn answers(&self, member: u64) -> bool;

    /// The members that vote now, and the outgoing voters of a joint configuration.
    fn voter_sets(&self) -> [Vec<u64>; 2];

    /// Whether a member votes or has joined to do so. Any other one may be removed without an operator.
    fn is_lasting(&self, member: u64) -> bool;

    /// The member that ranks highest for a key among those that answer. `None`: this member does.
    fn keeper(&self, key: &str, choice: KeeperChoice) -> Option<PeerMember>;

    /// The other members that answer, by falling rank for a key.
    fn ranking(&self, key: &str) -> Vec<PeerMember>;

    /// The text by which a member recognises this one at its data listener. `None`: they are not connected.
    fn proof_for(&self, member: u64) -> Option<String>;

    /// The index of the last entry of the log that this member has applied.
    fn applied(&self) -> u64;

    /// Whether this member holds a serve lease, and so has applied every purge that was answered.
    fn may_serve(&self) -> bool;

    /// Waits until this member has applied all that was committed before the call. `false`: the timeout has passed.
    fn ready(&self, timeout: Duration) -> BoxFuture<'_, bool>;

    /// Puts an entry for the ledger into the log, and perhaps a purge with it. Each member gives the entry to
    /// [`LocalMember::apply_entry`](crate::LocalMember::apply_entry) once, in place of the purge. Returns as [`Self::purge`] does.
    fn append<'a>(
        &'a self,
        entry: &'a [u8],
        purge: Option<&'a Purge>,
    ) -> BoxFuture<'a, Result<u64, ClusterError>>;

    /// The records in which the releases before the ledger have agreed on keeps, as far as this member has applied the log. Some may have expired.
    fn records(&self) -> Vec<RecordEntry>;

    /// The body of a record.
    fn read_record<'a>(
        &'a self,
        entry: &'a RecordEntry,
    ) -> BoxFuture<'a, Result<Vec<u8>, LogError>>;

    /// Replaces a record, or removes it if `new` is `None`. `expected` is the index of its present entry. `false`: the
    /// record has changed meanwhile, and stays as it is.
    fn write_record<'a>(
        &'a self,
        name: &'a str,
        expected: u64,
        new: Option<NewLogRecord>,
    ) -> BoxFuture<'a, Result<bool, LogError>>;

    /// Purges on all members, and returns once each has applied that or has lost its serve lease. Counts the objects of clients that
    /// were removed, but not the responses of origins.
    fn purge<'a>(&'a self, what: &'a Purge) -> BoxFuture<'a, Result<u64, ClusterError>>;

    /// As [`Self::purge`], but only makes responses of origins stale.
    fn purge_softly<'a>(&'a self, what: &'a Purge) -> BoxFuture<'a, Result<(), ClusterError>>;

    /// Whether another member may have a response with this key. One that does not answer in time may.
    fn others_may_keep<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool>;

    /// Calls a member, which may be this one. The call has at most 64 KiB, and the answer any length. The timeout holds for each 64 KiB
    /// of it. The member may carry out a call that fails.
    ///
    /// [`MemberCall::Holdings`] and [`MemberCall::Object`] go only to other members, and have the time limits of a transfer instead.
    fn call(
        &self,
        member: u64,
        call: MemberCall,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<MemberAnswer, CallError>>;
}

/// `--copies` and `--repair-after`.
#[derive(Debug, Clone, Copy)]
pub struct ReplicationSettings {
    /// The number of voters that hold each kept file.
    pub copies: usize,
    /// The silence after which other voters take over a voter's replicas. Zero: they never do.
    pub repair_after: Duration,
}

/// The members among which [`ClusterLink::keeper`] chooses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeeperChoice {
    /// All members that answer.
    AnyMember,
    /// The [lasting](ClusterLink::is_lasting) ones, if any of them answers.
    LastingFirst,
}

/// One version of a record in the log. Its body lies in the caches of the members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordEntry {
    /// The name of the record.
    pub name: String,
    /// The index of the log entry that wrote this version.
    pub index: u64,
    /// The key of its body in the cache of each member.
    pub copy_key: String,
    /// The length of its body in bytes.
    pub len: u64,
    /// The SHA-256 of its body.
    pub digest: [u8; 32],
    /// When the leader removes it, in milliseconds since the Unix epoch. `None`: never.
    pub expires_ms: Option<u64>,
}

impl RecordEntry {
    pub(crate) fn is_live(&self, now_ms: u64) -> bool {
        self.expires_ms.is_none_or(|expires_ms| now_ms < expires_ms)
    }
}

/// A record that is to be written.
#[derive(Debug, Clone)]
pub struct NewLogRecord {
    /// The record's content.
    pub body: Vec<u8>,
    /// When the record expires, as in [`RecordEntry::expires_ms`].
    pub expires_ms: Option<u64>,
}

/// Why a record was not read or written.
#[derive(Debug, Error)]
pub enum LogError {
    /// This member's cache has failed.
    #[error(transparent)]
    Cache(#[from] CacheError),
    /// The cluster cannot read or write the record now.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The body did not arrive.
    #[error("no member has sent the record of a keep; try again")]
    NoCopy,
}

/// Why a member has given no answer, as a clause about it, such as "it is starting".
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct CallError(pub String);

impl CallError {
    /// How the reason ends if the member's release does not know the call.
    pub const UPGRADE: &str = "; upgrade it";

    pub(crate) fn is_unknown_call(&self) -> bool {
        self.0.ends_with(Self::UPGRADE)
    }
}

impl From<&str> for CallError {
    fn from(reason: &str) -> Self {
        Self(reason.to_owned())
    }
}

/// Calls a member whose silence the caller can do without.
pub(crate) async fn ask(
    cluster: &dyn ClusterLink,
    member: u64,
    call: MemberCall,
) -> Option<MemberAnswer> {
    let answer = cluster.call(member, call, ANSWER_TIMEOUT).await;
    answer
        .inspect_err(
            |error| tracing::debug!(member, %error, "a member does not answer about keeps"),
        )
        .ok()
}
