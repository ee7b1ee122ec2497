//! [`MemberCall`] and [`MemberAnswer`]: all that one member asks of another about artifacts and responses.
//!
//! Both travel as JSON, so a member ignores unknown fields and refuses unknown calls. Members of the previous release must
//! understand every call that the cluster needs during an upgrade, so names and fields do not change.
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use straightway_ledger::Snapshot;
use straightway_proxy::ProxyCall;
use straightway_proxy::keep::{KeySecret, Replica, ReplicaObject, ReplicaStream, StemContent};
use straightway_proxy::probe::{CacheAnswer, CacheQuestion};

/// A call of another member. Each is answered by the [`MemberAnswer`] of the same name.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberCall {
    /// Has the member read the keeps in the log. Only a member of an earlier release sends it.
    Follow {
        /// The keeps that must be wholly in force afterwards.
        names: Vec<String>,
    },
    /// Has the member wait for the responses that are being stored.
    Stores,
    /// Asks what the member has under some stems.
    Content {
        /// The stems, in the order of the answer.
        stems: Vec<String>,
    },
    /// Asks for the kept files that the member owns and lacks.
    Losses,
    /// Asks for the next of the member's kept keys that have a tag.
    Tagged {
        /// The tag.
        tag: String,
        /// 0, or the cursor of the last answer.
        cursor: u64,
    },
    /// Gives the member the caller's secrets of keys, and asks how much it may keep.
    Offer(Vec<KeySecret>),
    /// Has the member make a pass over its replicas, and waits a while for the report.
    Pass {
        /// Identifies the pass, so that a repeated call begins no other one.
        number: u64,
        /// The keeps or leases to cover. `None`: all.
        names: Option<Vec<String>>,
        /// A member that is to get no replicas, because it is being removed.
        leaving: Option<u64>,
    },
    /// Has the member write all that it holds to the medium.
    Flush,
    /// Asks for the keeps that lack replicas.
    Shortages,
    /// Asks for the member's replicas under some stems.
    Holdings(Vec<String>),
    /// Asks for the bytes of one object of a replica.
    Object(ReplicaObject),
    /// Has the member read its objects under a stem back from its disks for a few seconds, and drop the damaged ones.
    ReadBack {
        /// The stem.
        stem: String,
        /// `None`, or where the last answer has ended.
        from: Option<ReadBackCursor>,
    },
    /// Asks when the member has last read the files under some stems back.
    LastChecks(Vec<String>),
    /// Has the member hash one object of a replica.
    Fingerprint(ReplicaObject),
    /// Has the member remove these parts of a replica, which have wrong bytes.
    DropWrong(Box<Replica>, Vec<u64>),
    /// Has the member remove the slices under some stems that will never get a head.
    DropStrays(Vec<String>),
    /// Asks what the member has of models, images and packages.
    Inventory(CacheQuestion),
    /// Asks how far the member's copy of the ledger has come.
    LedgerStatus,
    /// Asks for the member's copy of the ledger, if that is current.
    LedgerCopy,
    /// A call from one proxy to the other.
    Proxy(ProxyCall),
}

/// The answer to the [`MemberCall`] of the same name.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberAnswer {
    /// The member has followed the log as far as it could.
    Follow {
        /// Why the member's cache cannot keep one of the named keeps.
        refusal: Option<String>,
    },
    /// The responses are stored, or the member has waited long enough.
    Stores,
    /// The member's content under each stem.
    Content(Vec<StemContent>),
    /// The kept files that the member owns and lacks, for each keep.
    Losses(Vec<KeepLoss>),
    /// Some of the member's kept keys with the tag.
    Tagged {
        /// The keys.
        keys: Vec<String>,
        /// Where further keys begin. `None`: there are no more.
        cursor: Option<u64>,
    },
    /// The member's room for kept files, and its secrets of keys.
    Offer(MemberOffer),
    /// The report of the pass. `None`: the pass goes on.
    Pass(Option<PassReport>),
    /// Whether all that the member holds is on the medium.
    Flush(bool),
    /// The shortages by the names of their keeps.
    Shortages(BTreeMap<String, ReplicaShortage>),
    /// The member's replicas under each stem.
    Holdings(Vec<StemHolding>),
    /// The object, whose bytes are not JSON.
    #[serde(skip)]
    Object(ReplicaObjectStream),
    /// How far the member has come with reading back.
    ReadBack(ReadBackReport),
    /// For each stem, the oldest check of the member's copy.
    LastChecks(Vec<LastCheck>),
    /// The hash of the bytes that the member could read. `None`: it lacks the object.
    Fingerprint(Option<Fingerprint>),
    /// The member has tried to remove the wrong parts.
    DropWrong,
    /// The member has tried to remove the stray slices.
    DropStrays,
    /// The member's part of the inventory.
    Inventory(CacheAnswer),
    /// How far the member's copy of the ledger has come.
    LedgerStatus(LedgerStatus),
    /// The member's copy of the ledger.
    LedgerCopy(Box<LedgerTransfer>),
    /// The answer of the member's proxy.
    Proxy(Value),
}

/// How a member's copy of the ledger stands to its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// The cluster has no ledger yet. The copy is made from the keeps that the members of an earlier release have agreed on.
    Unswitched,
    /// Another member's copy has become the cluster's ledger, which has had no change since.
    Switching,
    /// The copy has missed changes.
    Behind,
    /// The copy follows the log.
    Current,
}

/// What a member says about its copy of the ledger.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct LedgerStatus {
    pub(crate) standing: Standing,
    /// If no member is current, the copy with the highest rank becomes the cluster's ledger. 0: this one must not.
    pub(crate) rank: u64,
    /// Whether the cache has the copy.
    pub(crate) is_stored: bool,
    /// The member's time of day, in milliseconds since the Unix epoch.
    pub(crate) time_ms: u64,
}

/// The ledger of a current member.
#[derive(Debug, Serialize, Deserialize)]
pub struct LedgerTransfer {
    /// The index of the last log entry that the copy includes.
    pub(crate) index: u64,
    pub(crate) snapshot: Snapshot,
}

/// The header of an object of a replica, and its bytes while they arrive.
pub struct ReplicaObjectStream(pub ReplicaStream);

impl fmt::Debug for ReplicaObjectStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.0.fmt(f)
    }
}

/// What a node has read back under a stem.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ReadBackReport {
    /// The bytes that were read and found sound.
    pub(crate) bytes: u64,
    /// The number of objects that the node has dropped.
    #[serde(default)]
    pub(crate) damaged: u64,
    /// Where the next call goes on. `None`: the node has read everything.
    pub(crate) next: Option<ReadBackCursor>,
}

/// When a node has last read a file back from its disks. For several copies, the minimum counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LastCheck {
    /// The node has not read all of its copy yet.
    Never,
    /// The time of the check, in seconds since the Unix epoch.
    At(u32),
    /// The node has no copy.
    Absent,
}

/// Tells whether two members have the same bytes, without sending them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    pub(crate) len: u64,
    pub(crate) blake3: [u8; 32],
}

/// Where a node goes on reading back.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReadBackCursor {
    pub(crate) key: String,
    /// The offset holds only for the stored copy with this ID.
    pub(crate) copy: u64,
    pub(crate) offset: u64,
}

/// What a voter offers for the replicas of kept files.
#[derive(Debug, Serialize, Deserialize)]
pub struct MemberOffer {
    /// How much the voter may keep. `None`: it has no routes yet.
    pub(crate) capacity: Option<KeepCapacity>,
    /// The bytes that the voter can store beside its kept files. `None`: a member of the previous release does not tell.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unkept_capacity: Option<u64>,
    pub(crate) copies: usize,
    pub(crate) secrets: Vec<KeySecret>,
}

/// How much a member may keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeepCapacity {
    pub(crate) bytes: u64,
    pub(crate) region_size: u64,
}

/// What one member holds under one stem.
#[derive(Debug, Serialize, Deserialize)]
pub struct StemHolding {
    /// For each extent, whether the member's own placement gives it that one. Read before `replicas`.
    pub(crate) duties: Vec<bool>,
    /// Whether the member's cache protects these replicas from eviction.
    pub(crate) is_kept: bool,
    pub(crate) replicas: Vec<Replica>,
    /// Whether the member runs an import that is storing a body under the stem. `None`: a member of the previous release does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) is_importing: Option<bool>,
}

/// The result of one member's pass over its replicas.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct PassReport {
    /// Whether the pass has fetched or given up anything.
    pub(crate) has_changed: bool,
    /// Whether a later pass may achieve more.
    pub(crate) is_unsettled: bool,
    /// Whether the pass has left stems uncounted, or could not make its replicas durable.
    pub(crate) has_failed: bool,
    /// The number of stems that would lose a part with the member that is leaving.
    pub(crate) at_stake: u64,
}

impl PassReport {
    pub(crate) fn add(&mut self, other: Self) {
        self.has_changed |= other.has_changed;
        self.is_unsettled |= other.is_unsettled;
        self.has_failed |= other.has_failed;
        self.at_stake += other.at_stake;
    }
}

/// The replicas of the worst-off file of a keep. The worst shortage sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicaShortage {
    /// The number of replicas on voters that answer.
    pub replicas: usize,
    /// `--copies`, or the number of voters if that is less.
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
    /// The worst of several shortages. It lacks room if any of them does.
    pub(crate) fn worst(each: impl Iterator<Item = Self>) -> Option<Self> {
        each.reduce(|merged, other| Self {
            lacks_room: merged.lacks_room || other.lacks_room,
            ..merged.min(other)
        })
    }

    /// Why there are no more replicas, and what to do.
    pub fn advice(&self) -> &'static str {
        if self.lacks_room {
            "the voters have no room for more; raise --size, add voters, or release keeps"
        } else {
            "a voter is away or is still copying; see straightway cluster status"
        }
    }
}

/// The files that a keep has lost.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct KeepLoss {
    /// The name of the keep.
    pub name: String,
    /// The number of missing files.
    pub files: u64,
    /// The size of the missing files in bytes.
    pub bytes: u64,
    /// Whether no route leads to some of its files. They count in `files`, although they may be stored.
    pub is_unrouted: bool,
}
