//! [`ArtifactRow`]: an artifact in the JSON of the admin API and of the commands.
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use straightway_artifacts::inventory::{Artifact, ArtifactFile, MissingReason};
use straightway_artifacts::keep::KeptVersions;
use straightway_artifacts::keep::messages::ReplicaShortage;
use straightway_cache::Keep;
use straightway_mirrors::ArtifactName;
use straightway_proxy::probe::PullClient;

use crate::objects::MissingMember;

/// The answer of `/api/artifacts`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ArtifactList {
    pub(crate) artifacts: Vec<ArtifactRow>,
    /// The number of matching artifacts, including those beyond the limit.
    pub(crate) total: usize,
    /// The members whose files count as missing.
    pub(crate) missing_members: Vec<MissingMember>,
}

/// One stored version.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ArtifactRow {
    pub(crate) name: String,
    /// The name of this version alone.
    pub(crate) versioned_name: String,
    pub(crate) revision: Option<String>,
    /// The branches and tags that lead to this version.
    pub(crate) pointers: Vec<String>,
    pub(crate) platforms: Vec<String>,
    pub(crate) route: String,
    pub(crate) bytes: Option<u64>,
    pub(crate) stored_bytes: u64,
    pub(crate) complete: bool,
    /// Whether the version's file list, manifests or index page are stored.
    pub(crate) listed: bool,
    pub(crate) kept: bool,
    /// When the version's keep ends, in milliseconds since 1970. `None`: it is kept forever, or not at all.
    pub(crate) kept_until_ms: Option<u64>,
    /// The lack of replicas among the version's kept files. `None`: all have enough.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shortage: Option<ReplicaShortage>,
    #[serde(flatten)]
    pub(crate) state: KeptState,
    /// When the version was first kept or imported, or else stored, in milliseconds since 1970.
    pub(crate) arrived_ms: Option<u64>,
    pub(crate) pulls: u64,
    pub(crate) last_pulled_ms: Option<u64>,
    pub(crate) last_client: Option<IpAddr>,
    pub(crate) last_token: Option<String>,
    /// The clients that last pulled the version, the most recent first.
    #[serde(default)]
    pub(crate) recent_clients: Vec<PullClient>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) files: Option<Vec<FileRow>>,
}

/// How much of a version is kept, and how much of that is lost. Older nodes send none of it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeptState {
    /// The number of files that the version is known to have.
    pub(crate) total_files: usize,
    /// The number of files that were left out by choice.
    pub(crate) omitted_files: usize,
    pub(crate) kept_files: usize,
    /// The bytes of the kept files that are there.
    pub(crate) kept_bytes: u64,
    pub(crate) lost_files: usize,
    /// Whether a kept file or list is missing.
    pub(crate) lost: bool,
    /// Whether the version's mirror is offline, and so cannot fetch missing files.
    pub(crate) offline: bool,
}

/// One file of a version.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FileRow {
    pub(crate) name: String,
    /// The path under which the node serves the file.
    pub(crate) path: String,
    pub(crate) bytes: Option<u64>,
    pub(crate) stored_bytes: u64,
    pub(crate) missing: Option<MissingReason>,
    #[serde(default)]
    pub(crate) kept: bool,
    /// The digest that the hub or registry states for the file.
    pub(crate) digest: Option<String>,
    /// When the file's least recently checked replica was checked, in milliseconds since 1970. `None`: a replica has not been read back
    /// from its disk yet.
    pub(crate) checked_ms: Option<u64>,
    /// The stem (the common prefix of the cache keys) of the file's body. `None`: the body is not stored whole.
    #[serde(skip)]
    pub(crate) stem: Option<String>,
}

impl KeptState {
    pub(crate) fn of(artifact: &Artifact) -> Self {
        let kept = || artifact.files.iter().filter(|file| file.is_kept);
        let lost_files = artifact.lost_files();
        Self {
            total_files: artifact.files.len(),
            omitted_files: artifact
                .files
                .iter()
                .filter(|file| file.missing == Some(MissingReason::NotChosen))
                .count(),
            kept_files: kept().count(),
            kept_bytes: kept().map(|file| file.stored_bytes).fold(0, u64::saturating_add),
            lost_files,
            lost: lost_files > 0 || artifact.has_lost_lists,
            offline: artifact.route.settings.offline,
        }
    }

    /// How to complete the version. A lost one is named by its revision, because its branch may have moved.
    pub(crate) fn remedy(&self, typed: &ArtifactName, versioned_name: &str) -> String {
        let first = if self.lost { "bring back any disk or member that is away, or " } else { "" };
        if self.offline {
            return format!("{first}import a bundle that has it, because the node is offline");
        }
        let name = if self.lost { versioned_name.to_owned() } else { typed.to_string() };
        format!("{first}fetch the rest with: straightway warm {name}")
    }
}

impl ArtifactRow {
    pub(crate) fn of(artifact: Artifact, has_files: bool, kept: &KeptVersions) -> Self {
        let until_ms = kept.until_ms(&artifact);
        let file = |file: &ArtifactFile| FileRow {
            name: file.name.clone(),
            path: format!("{}{}", artifact.route.settings.path, file.path),
            bytes: file.len,
            stored_bytes: file.stored_bytes,
            missing: file.missing,
            kept: file.is_kept,
            digest: file.digest.as_ref().map(ToString::to_string),
            checked_ms: None,
            stem: file.stem().filter(|_| file.missing.is_none()).map(str::to_owned),
        };
        Self {
            name: artifact.name.to_string(),
            versioned_name: artifact.versioned_name().to_string(),
            route: artifact.route.name().to_string(),
            bytes: artifact.bytes(),
            stored_bytes: artifact.stored_bytes(),
            complete: artifact.is_complete(),
            listed: artifact.is_listed,
            kept: until_ms.is_some(),
            kept_until_ms: until_ms.filter(|ms| *ms != Keep::FOREVER),
            shortage: kept.shortage(&artifact),
            state: KeptState::of(&artifact),
            files: has_files.then(|| artifact.files.iter().map(file).collect()),
            arrived_ms: kept.arrived_ms(&artifact),
            revision: artifact.revision,
            pointers: artifact.pointers,
            platforms: artifact.platforms,
            pulls: artifact.pulls.count,
            last_pulled_ms: artifact.pulls.last_ms,
            last_client: artifact.pulls.last_address,
            last_token: artifact.pulls.last_token,
            recent_clients: artifact.pulls.clients,
        }
    }
}
