//! The JSON of `POST /api/prune`.
use serde::{Deserialize, Serialize};

use crate::inventory::MissingMember;

/// Which versions are old. With both rules, a version goes only if both let it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PruneRequest {
    /// Names without versions, or their beginnings. Without any, it is about all artifacts.
    pub names: Vec<String>,
    /// The number of the newest versions of each name that stay.
    pub keep_last: Option<usize>,
    /// A version stays if it has arrived or was pulled within this time.
    pub unused_for_ms: Option<u64>,
    /// Whether to carry out the plan.
    pub remove: bool,
}

/// The plan of a `prune`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PruneReport {
    /// All versions of the names. Those of one name stand together, the latest arrival first.
    pub versions: Vec<PruneRow>,
    /// The bytes of the files that nothing else uses, without their further replicas.
    pub freed_bytes: u64,
    /// Whether the plan was carried out.
    pub removed: bool,
    /// The members that have not answered.
    pub missing_members: Vec<MissingMember>,
}

/// One version in a plan.
#[derive(Debug, Serialize, Deserialize)]
pub struct PruneRow {
    /// The name of this version alone.
    pub name: String,
    /// Whether the plan removes the version.
    pub remove: bool,
    /// Why the version goes or stays.
    pub reason: PruneReason,
    /// The branches and tags that lead to the version.
    pub tags: Vec<String>,
    /// The adapter for which the version stays.
    pub needed_by: Option<String>,
    /// Whether the version has a hold.
    pub kept: bool,
    /// The version's stored bytes, with those that it shares.
    pub bytes: u64,
    /// When the version arrived, in milliseconds since the Unix epoch.
    pub arrived_ms: Option<u64>,
    /// When a client last pulled the version, in milliseconds since the Unix epoch.
    pub last_pulled_ms: Option<u64>,
}

/// Why a version goes or stays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PruneReason {
    /// No rule spares the version. Only such a version goes.
    Old,
    /// A branch or tag leads to the version.
    Tag,
    /// A lock file holds the version.
    Lock,
    /// An adapter that stays names the version as its base.
    Needed,
    /// The configuration of an adapter that stays cannot be read.
    UnknownNeeds,
    /// The node cannot tell for whom the version is held.
    UnknownHold,
    /// Another command works on the version.
    Command,
    /// The version is one of the newest.
    Newest,
    /// The version is the release of a package that clients take if they name none.
    Highest,
    /// The version's removal would give an own name back to the service.
    LastOwn,
    /// The version was pulled lately.
    Pulled,
    /// The version has arrived lately, or a tag has moved to it.
    Arrived,
    /// The counts of pulls do not cover the whole time.
    UnknownPulls,
    /// The page with the tags of its package cannot be read.
    UnknownTags,
    /// A member that does not answer may know of a pull or a tag.
    MemberAway,
}
