//! [`MemberCall`] and [`MemberAnswer`]: the requests and responses that members exchange about artifacts and cached data.
//!
//! Both travel as JSON, so a member ignores unknown fields and refuses unknown calls. Members of the previous release must
//! understand every call that the cluster needs during an upgrade, so names and fields do not change.
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use straightway_ledger::Snapshot;
use straightway_proxy::ProxyCall;
use straightway_proxy::keep::{KeySecret, Replica, ReplicaObjectId, ReplicaStream, StemSummary};
use straightway_proxy::probe::{CacheQuery, CacheQueryResponse};

/// A request from one cluster member to another. The response is the [`MemberAnswer`] variant of the same name.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberCall {
    /// Asks the member to wait until its pending response writes have finished.
    Stores,
    /// Asks what the member has stored under each of the given key prefixes.
    Content {
        /// The key prefixes to look up. The response has the same order.
        stems: Vec<String>,
    },
    /// Asks which eviction-protected files are lost. The member reports only on the files that it is assigned to monitor.
    Losses,
    /// Asks for one page of the member's kept keys that carry a purge tag.
    Tagged {
        /// The purge tag to search for.
        tag: String,
        /// The cursor from the previous response, or 0 for the first page.
        cursor: u64,
    },
    /// Asks for the member's capacity for kept files. Also shares the caller's [`KeySecret`]s, so that both members derive the same cache
    /// keys.
    Offer(Vec<KeySecret>),
    /// Asks the member to run a replication pass, in which it fetches missing replicas and releases surplus ones. The member waits a few
    /// seconds for the result before it responds.
    Pass {
        /// The ID of the replication pass. Repeating the call with the same ID polls that pass instead of starting another.
        number: u64,
        /// Limits replication to the files of these keeps or leases (named sets of files that are protected from eviction). `None` means
        /// all of them.
        names: Option<Vec<String>>,
        /// The ID of a member that is being removed from the cluster, and so must not be assigned replicas. `Some(0)` cancels the removal.
        leaving: Option<u64>,
    },
    /// Asks the member to flush its cache to durable storage.
    Flush,
    /// Asks which keeps (sets of files protected from eviction) have too few replicas.
    Shortages,
    /// Asks which replicas the member has under each of these key prefixes.
    Holdings(Vec<String>),
    /// Asks for the bytes of one object of a replica.
    Object(ReplicaObjectId),
    /// Asks the member to verify its objects under a key prefix by reading them from disk, and to drop damaged objects. One call works for
    /// a few seconds.
    ReadBack {
        /// The key prefix of the objects to verify.
        stem: String,
        /// The cursor from the previous response, or `None` to start at the beginning.
        from: Option<ReadBackCursor>,
    },
    /// Asks when the member last verified the files under each of these key prefixes on disk.
    LastChecks(Vec<String>),
    /// Asks the member to hash one stored object of a replica.
    Fingerprint(ReplicaObjectId),
    /// Asks the member to remove corrupt parts of a replica, given by slice index.
    DropWrong(Box<Replica>, Vec<u64>),
    /// Asks the member to remove orphaned body slices under these key prefixes. A slice is orphaned if its response headers will never be
    /// stored.
    DropStrays(Vec<String>),
    /// Asks which models, images and packages the member has stored.
    Inventory(CacheQuery),
    /// Asks whether the member's copy of the ledger is up to date.
    LedgerStatus,
    /// Asks for the member's copy of the ledger. Fails unless the copy is up to date.
    LedgerCopy,
    /// A request from the caller's proxy to the member's proxy.
    Proxy(ProxyCall),
}

impl MemberCall {
    /// Parses a call. This is not generic, so the large parser is compiled only in this crate.
    pub fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(json)
    }
}

/// The answer to the [`MemberCall`] of the same name.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberAnswer {
    /// The member's pending response writes have finished, or the wait has timed out.
    Stores,
    /// A summary of the member's stored responses under each requested key prefix.
    Content(Vec<StemSummary>),
    /// The lost files, grouped by the keep that protects them from eviction. Covers only the files that the member is assigned to monitor.
    Losses(Vec<KeepLoss>),
    /// One page of the member's kept keys that carry the requested purge tag.
    Tagged {
        /// The cache keys on this page.
        keys: Vec<String>,
        /// The cursor for the next page, or `None` on the last page.
        cursor: Option<u64>,
    },
    /// The member's capacity for kept files, and the secrets from which it derives cache keys.
    Offer(CapacityOffer),
    /// The result of the replication pass, or `None` if the pass is still running.
    Pass(Option<ReplicationPassReport>),
    /// Whether the member has flushed its whole cache to durable storage.
    Flush(bool),
    /// The keeps that have too few replicas, by name.
    Shortages(BTreeMap<String, ReplicaShortage>),
    /// The member's replicas under each requested key prefix.
    Holdings(Vec<StemReplicaReport>),
    /// The requested object, sent as a raw byte stream instead of JSON.
    #[serde(skip)]
    Object(ReplicaObjectStream),
    /// The member's progress in verifying its objects on disk.
    ReadBack(ReadBackReport),
    /// For each requested key prefix, when the member last verified the data on disk. If a prefix has several objects, this is the oldest
    /// time.
    LastChecks(Vec<LastCheck>),
    /// The length and hash of the object's readable bytes, or `None` if the member does not have the object.
    Fingerprint(Option<Fingerprint>),
    /// The member has tried to remove the corrupt parts of the replica.
    DropWrong,
    /// The member has tried to remove the orphaned body slices.
    DropStrays,
    /// The member's response to a query about its stored models, images and packages.
    Inventory(CacheQueryResponse),
    /// Whether the member's copy of the ledger is up to date.
    LedgerStatus(LedgerStatus),
    /// The member's copy of the ledger.
    LedgerCopy(Box<LedgerTransfer>),
    /// The answer of the member's proxy.
    Proxy(Value),
}

impl MemberAnswer {
    /// Parses an answer. This is not generic, so it shares the parsers of the ledger's types with the rest of this crate.
    pub fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(json)
    }
}

/// Whether a member's copy of the ledger (the list of kept and imported versions) is in sync with the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LedgerSyncState {
    /// The cluster has not migrated to the ledger format yet. The member derives its ledger from the eviction protection entries (keeps)
    /// that an earlier release wrote to the Raft log.
    Unswitched,
    /// The cluster has just adopted another member's copy as its ledger. This member has yet to fetch that ledger, but has missed no
    /// change.
    Switching,
    /// The copy has missed changes.
    Behind,
    /// The copy is up to date, and applies each change from the Raft log.
    Current,
}

/// The status of a member's ledger copy, as reported to other members.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "earlier releases read these fields")]
pub struct LedgerStatus {
    pub(crate) standing: LedgerSyncState,
    /// The priority of this copy. If no member is up to date, the cluster adopts the copy with the highest rank. A copy with rank 0 is
    /// never adopted.
    pub(crate) rank: u64,
    /// Whether the member has persisted its ledger copy in its cache.
    pub(crate) is_stored: bool,
    /// The member's time of day, in milliseconds since the Unix epoch.
    pub(crate) time_ms: u64,
    /// Whether the member's release knows own images and packages.
    #[serde(default)]
    pub(crate) has_own_packages: bool,
    /// Whether its release can apply a purge that spares own versions.
    #[serde(default)]
    pub(crate) spares_own: bool,
    /// How many kinds of record its release knows, or 0 for only the original ones.
    #[serde(default)]
    pub(crate) record_kinds: usize,
    /// Whether its release can apply a prune that takes tags too.
    #[serde(default)]
    pub(crate) prunes_with_tags: bool,
    /// Whether its release reads the tags of own packages from their labels.
    #[serde(default)]
    pub(crate) has_labels: bool,
    /// Whether its release finds the bytes with which an update has replaced an own file.
    #[serde(default)]
    pub(crate) has_successors: bool,
}

/// A ledger snapshot that an up-to-date member sends to a member that is catching up.
#[derive(Debug, Serialize, Deserialize)]
pub struct LedgerTransfer {
    /// The index of the last log entry that the copy includes.
    pub(crate) index: u64,
    pub(crate) snapshot: Snapshot,
}

/// One replica object in transit between members: its header and a stream of its bytes.
pub struct ReplicaObjectStream(pub ReplicaStream);

impl fmt::Debug for ReplicaObjectStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.0.fmt(f)
    }
}

/// The result of one [`MemberCall::ReadBack`], which verifies stored objects by reading them from disk.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ReadBackReport {
    /// The number of bytes that were read and found intact.
    pub(crate) bytes: u64,
    /// The number of objects that were found damaged and removed.
    #[serde(default)]
    pub(crate) damaged: u64,
    /// The cursor for the next call, or `None` if the node has read everything.
    pub(crate) next: Option<ReadBackCursor>,
}

/// When a node last verified a file by reading it from disk. The order is `Never < At(_) < Absent`, so the minimum over several copies
/// gives the least recently verified one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LastCheck {
    /// At least part of the node's copy has never been verified.
    Never,
    /// The time of the check, in seconds since the Unix epoch.
    At(u32),
    /// The node has no copy.
    Absent,
}

/// The length and hash of some bytes, which let two members compare their copies without transferring them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    pub(crate) len: u64,
    pub(crate) blake3: [u8; 32],
}

/// The position at which a node resumes verifying its objects on disk.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReadBackCursor {
    pub(crate) key: String,
    /// Identifies the on-disk copy of the object being verified. If the object has been rewritten since, the ID differs and `offset` is
    /// ignored.
    pub(crate) copy: u64,
    pub(crate) offset: u64,
}

/// The capacity and replication settings that a voting member advertises, from which members compute where replicas go.
#[derive(Debug, Serialize, Deserialize)]
pub struct CapacityOffer {
    /// The member's capacity for files that are protected from eviction. `None` if the member has not loaded its routes yet.
    pub(crate) capacity: Option<KeepCapacity>,
    /// The voter's capacity in bytes for files that are not kept. `None` if the voter runs the previous release, which omits this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unkept_capacity: Option<u64>,
    pub(crate) copies: usize,
    pub(crate) secrets: Vec<KeySecret>,
}

/// A member's capacity for kept files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeepCapacity {
    pub(crate) bytes: u64,
    pub(crate) region_size: u64,
}

/// One member's report about a key prefix: the replicas that it stores, and the byte ranges that it is assigned to store.
#[derive(Debug, Serialize, Deserialize)]
pub struct StemReplicaReport {
    /// For each extent (byte range) of the file, whether the member is assigned to store it. The member computes this just before it lists
    /// `replicas`.
    pub(crate) duties: Vec<bool>,
    /// Whether the member's cache protects these replicas from eviction.
    pub(crate) is_kept: bool,
    pub(crate) replicas: Vec<Replica>,
    /// Whether an import on this member is currently storing a body under the key prefix. `None` if the member runs the previous release,
    /// which omits this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) is_importing: Option<bool>,
}

/// The result of one replication pass, in which a member fetches its missing replicas and releases surplus ones.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct ReplicationPassReport {
    /// Whether the replication pass fetched or released any replica.
    pub(crate) has_changed: bool,
    /// Whether work remains, so that another replication pass may make progress.
    pub(crate) is_unsettled: bool,
    /// Whether the replication pass could not count the replicas of some files, or could not flush its replicas to disk.
    pub(crate) has_failed: bool,
    /// The number of stems (key prefixes) that would lose data if the leaving member were removed now.
    pub(crate) at_stake: u64,
}

impl ReplicationPassReport {
    pub(crate) fn add(&mut self, other: Self) {
        self.has_changed |= other.has_changed;
        self.is_unsettled |= other.is_unsettled;
        self.has_failed |= other.has_failed;
        self.at_stake += other.at_stake;
    }
}

/// The actual and wanted replica counts for the least replicated file of a keep (a set of files protected from eviction). The worst
/// shortage sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicaShortage {
    /// The number of replicas on reachable voters.
    pub replicas: usize,
    /// The target number of replicas: `min(--copies, number of voters)`.
    pub wanted: usize,
    /// Whether the voters are too full for `wanted` replicas.
    pub lacks_room: bool,
}

impl fmt::Display for ReplicaShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} replicas", self.replicas, self.wanted)
    }
}

impl ReplicaShortage {
    /// Returns the shortage with the fewest replicas. `lacks_room` is set in the result if it is set in any input.
    pub(crate) fn worst(shortages: impl Iterator<Item = Self>) -> Option<Self> {
        shortages.reduce(|merged, other| Self {
            lacks_room: merged.lacks_room || other.lacks_room,
            ..merged.min(other)
        })
    }

    /// Returns a message that tells the operator why replicas are missing and what to do.
    pub fn advice(&self) -> &'static str {
        if self.lacks_room {
            "the voters have no room for more; raise --size, add voters, or release keeps"
        } else {
            "a voter is away or is still copying; see straightway cluster status"
        }
    }
}

/// A count of the unavailable files of one keep (a set of files protected from eviction).
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct KeepLoss {
    /// The name of the keep.
    pub name: String,
    /// The number of the keep's files that are missing, or that no route serves any more.
    pub files: u64,
    /// The total size in bytes of the lost files.
    pub bytes: u64,
    /// Whether some of the keep's files are unreachable because no route serves them. Such files count in `files`, even if they are stored.
    pub is_unrouted: bool,
    /// The text of the [`KeepFault`](crate::KeepFault), unless lost files explain it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
}
