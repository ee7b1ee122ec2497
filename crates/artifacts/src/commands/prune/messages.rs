//! The JSON request and response of `POST /api/prune`.
use serde::{Deserialize, Serialize};

use crate::stored::MissingMember;

/// The rules that select versions to prune. If both `keep_last` and `unused_for_ms` are set, a version is removed only if neither rule
/// retains it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PruneRequest {
    /// The repository names or name prefixes to prune, without versions. An empty list selects all artifacts.
    pub names: Vec<String>,
    /// How many of the newest versions to retain in each repository.
    pub keep_last: Option<usize>,
    /// Retains the versions that were added or pulled within this many milliseconds.
    pub unused_for_ms: Option<u64>,
    /// Whether the builds of own images go with their tags, unless `keep_tags` of their route has one. Omitted from the JSON if false,
    /// because older nodes reject the field.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub untag: bool,
    /// Whether to remove the selected versions. `false` makes a dry run.
    pub remove: bool,
}

/// The result of `prune`: which versions are removed or retained, and why.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PruneReport {
    /// All versions of the selected repositories, grouped by repository, the most recently added first.
    pub versions: Vec<PruneRow>,
    /// The total size of the files that the plan frees, counting one replica of each.
    pub freed_bytes: u64,
    /// Whether the plan was carried out.
    pub removed: bool,
    /// The members that have not answered.
    pub missing_members: Vec<MissingMember>,
}

/// The decision of `prune` about one version.
#[derive(Debug, Serialize, Deserialize)]
pub struct PruneRow {
    /// The artifact name including its commit, digest or version.
    pub name: String,
    /// Whether the plan removes the version.
    pub remove: bool,
    /// Why the version is removed or retained.
    pub reason: PruneReason,
    /// The branches and tags that point to the version.
    pub tags: Vec<String>,
    /// The name of an adapter model that needs this version as its base, or of an index that lists it.
    pub needed_by: Option<String>,
    /// Whether the version is kept, that is, protected from eviction.
    pub kept: bool,
    /// The version's stored size in bytes, including files shared with other versions.
    pub bytes: u64,
    /// When the version was added to this site, in milliseconds since the Unix epoch, if known.
    pub arrived_ms: Option<u64>,
    /// When a client last pulled the version, in milliseconds since the Unix epoch.
    pub last_pulled_ms: Option<u64>,
}

/// Why `prune` removes or retains a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PruneReason {
    /// No rule retains the version. This is the only reason that leads to removal.
    Old,
    /// A branch or tag points to the version.
    Tag,
    /// The version is protected from eviction because a lock file lists it.
    Lock,
    /// A remaining adapter model uses the version as its base, or a remaining index lists it.
    Needed,
    /// The version is retained because a remaining adapter model may use it as its base. The adapter's configuration is unreadable, so its
    /// base is unknown.
    UnknownNeeds,
    /// The version is protected from eviction, but the ledger does not say on whose behalf. It is retained in case a lock file needs it.
    UnknownHold,
    /// A concurrent command is using or has changed the version.
    Command,
    /// The version is among the newest `keep_last` versions of its repository.
    Newest,
    /// The version is the package's highest release, which clients install by default.
    Highest,
    /// The version is of an own image or package, and the request does not give its whole name.
    Own,
    /// The version is the last one of an own name. If it were removed, requests for the name might go to the origin.
    LastOwn,
    /// A client has pulled the version within the `unused_for_ms` period.
    Pulled,
    /// The version was added, or a tag was moved to it, within the `unused_for_ms` period.
    Arrived,
    /// With `untag`: the version has never had a tag, and is less than a day old, so its index may still come.
    Young,
    /// Pulls were not tracked for the whole `unused_for_ms` period, so the version may have been used.
    UnknownPulls,
    /// The version is retained because a tag may point to it. The tags are unknown, because the package's index page is unreadable.
    UnknownTags,
    /// The version is retained because an unreachable member may be the only one to know of a tag or a recent pull.
    MemberAway,
}
