//! [`ArtifactRow`]: an artifact in the JSON of the admin API and of the commands.
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use straightway_artifacts::keep::KeptVersions;
use straightway_artifacts::keep::messages::ReplicaShortage;
use straightway_artifacts::stored::{Artifact, ArtifactFile, MissingReason};
use straightway_cache::Keep;
use straightway_mirrors::ArtifactName;
use straightway_mirrors::record::RecordKind;
use straightway_proxy::probe::{LATEST_CLIENTS, PullClient, PullStats};

use crate::objects::MissingMember;

/// The response of `/api/artifacts`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ArtifactList {
    pub(crate) artifacts: Vec<ArtifactRow>,
    /// The number of matching artifacts, including those beyond the limit.
    pub(crate) total: usize,
    /// The cluster members that did not respond. Files stored only on them are reported as missing.
    pub(crate) missing_members: Vec<MissingMember>,
    /// For one name with its files: the versions that clients have pulled and that are not stored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) not_stored: Vec<UnstoredRow>,
}

/// A version that clients have pulled, and that has since been removed or evicted.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct UnstoredRow {
    pub(crate) versioned_name: String,
    #[serde(flatten)]
    pub(crate) pulls: PullRow,
}

/// The pulls of a version.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PullRow {
    #[serde(rename = "pulls")]
    pub(crate) count: u64,
    pub(crate) last_pulled_ms: Option<u64>,
    pub(crate) last_client: Option<IpAddr>,
    pub(crate) last_token: Option<String>,
    /// The clients that last pulled the version, the most recent first.
    #[serde(default)]
    pub(crate) recent_clients: Vec<PullClient>,
    /// If a member has dropped clients for lack of room, the time of their latest pull.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) clients_dropped_until_ms: Option<u64>,
}

/// One stored version of a model, image or package, as listed by `/api/artifacts`.
#[derive(Debug, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent fields of the API")]
pub(crate) struct ArtifactRow {
    pub(crate) name: String,
    /// The artifact name qualified with this version, so that it selects no other version.
    pub(crate) versioned_name: String,
    pub(crate) revision: Option<String>,
    /// The branches and tags that point to this version.
    pub(crate) pointers: Vec<String>,
    pub(crate) platforms: Vec<String>,
    pub(crate) route: String,
    pub(crate) bytes: Option<u64>,
    pub(crate) stored_bytes: u64,
    pub(crate) complete: bool,
    /// Whether the cache has the metadata that lists this version's files: a file list, manifests or an index page.
    pub(crate) listed: bool,
    pub(crate) kept: bool,
    /// When the version's protection from eviction expires, in milliseconds since the Unix epoch. `None` if the version is protected
    /// forever or not at all.
    pub(crate) kept_until_ms: Option<u64>,
    /// Describes the missing replicas of the version's eviction-protected files. `None` if every such file has enough replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shortage: Option<ReplicaShortage>,
    #[serde(flatten)]
    pub(crate) state: KeptState,
    /// When the version was first imported or protected from eviction, in milliseconds since the Unix epoch. Falls back to the time when it
    /// was cached.
    pub(crate) arrived_ms: Option<u64>,
    /// Whether a team has published the version, so that no service has it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) own: bool,
    /// Whether the service has withdrawn a file of the version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) withdrawn: bool,
    /// The message with which the mirror's rules refuse the version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) denied: Option<String>,
    #[serde(flatten)]
    pub(crate) pulls: PullRow,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) files: Option<Vec<FileRow>>,
}

/// How much of a version is kept (protected from eviction), and whether kept files are lost. Older nodes omit these fields.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeptState {
    /// The number of files that the version is known to have.
    pub(crate) total_files: usize,
    /// The number of files that the user chose not to fetch.
    pub(crate) omitted_files: usize,
    pub(crate) kept_files: usize,
    /// The number of bytes currently stored for the version's kept (eviction-protected) files.
    pub(crate) kept_bytes: u64,
    pub(crate) lost_files: usize,
    /// Whether an eviction-protected file, or the version's file list, is missing from the cache.
    pub(crate) lost: bool,
    /// Whether the version's mirror is offline, and so cannot fetch missing files.
    pub(crate) offline: bool,
    /// Why clients do not get the kept version although nothing is lost, with the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) fault: Option<String>,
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
    /// When the file was last verified on disk, in milliseconds since the Unix epoch. With several replicas, this is the oldest of their
    /// times. `None` if any replica has never been verified.
    pub(crate) checked_ms: Option<u64>,
    /// The common prefix of the cache keys that hold the file's body. `None` if the body is not completely stored.
    #[serde(skip)]
    pub(crate) stem: Option<String>,
}

impl PullRow {
    pub(crate) fn new(mut pulls: PullStats, has_all_clients: bool) -> Self {
        if !has_all_clients {
            pulls.clients.truncate(LATEST_CLIENTS);
        }
        Self {
            count: pulls.count,
            last_pulled_ms: pulls.last_ms,
            last_client: pulls.last_address,
            last_token: pulls.last_token,
            recent_clients: pulls.clients,
            clients_dropped_until_ms: pulls.dropped_until_ms,
        }
    }

    pub(crate) fn hide_clients(&mut self) {
        self.last_client = None;
        self.last_token = None;
        self.recent_clients.clear();
    }
}

impl KeptState {
    pub(crate) fn from_artifact(artifact: &Artifact) -> Self {
        let kept_files = || artifact.files.iter().filter(|file| file.is_kept);
        let lost_files = artifact.lost_file_count();
        Self {
            total_files: artifact.files.len(),
            omitted_files: artifact
                .files
                .iter()
                .filter(|file| file.missing == Some(MissingReason::NotChosen))
                .count(),
            kept_files: kept_files().count(),
            kept_bytes: kept_files().map(|file| file.stored_bytes).fold(0, u64::saturating_add),
            lost_files,
            lost: lost_files > 0 || artifact.has_lost_lists,
            offline: artifact.route.settings.offline,
            fault: artifact.fault.as_ref().map(ToString::to_string),
        }
    }

    /// Returns advice on how to get the version's missing files. The suggested command normally repeats `input_name`, the name that the
    /// user entered. For lost files it uses the exact `versioned_name`, because a branch may now point to another revision.
    pub(crate) fn remedy(&self, input_name: &ArtifactName, versioned_name: &str) -> String {
        let recovery_hint =
            if self.lost { "bring back any disk or member that is away, or " } else { "" };
        if self.offline {
            let flag = if self.lost_files > 0 { " with --repair" } else { "" };
            return format!(
                "{recovery_hint}import a bundle that has it{flag}, because the node is offline"
            );
        }
        let name = if self.lost { versioned_name.to_owned() } else { input_name.to_string() };
        let argument = RecordKind::warm_argument(&name);
        format!("{recovery_hint}fetch the rest with: straightway warm {argument}")
    }
}

impl ArtifactRow {
    pub(crate) fn from_artifact(
        mut artifact: Artifact,
        include_files: bool,
        kept_versions: &KeptVersions,
    ) -> Self {
        let until_ms = kept_versions.until_ms(&artifact);
        for file in artifact.files.iter_mut().filter(|_| until_ms.is_some()) {
            file.is_kept |= kept_versions.is_kept_by_path(file);
        }
        let file = |file: &ArtifactFile| FileRow {
            name: file.name.clone(),
            path: format!("{}{}", artifact.route.settings.path, file.link()),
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
            shortage: kept_versions.shortage(&artifact),
            state: KeptState::from_artifact(&artifact),
            files: include_files.then(|| artifact.files.iter().map(file).collect()),
            arrived_ms: kept_versions.arrived_ms(&artifact),
            own: artifact.is_own(),
            withdrawn: artifact.is_withdrawn(),
            denied: artifact.denial(),
            revision: artifact.revision,
            pointers: artifact.pointers,
            platforms: artifact.platforms,
            pulls: PullRow::new(artifact.pulls, include_files),
        }
    }
}
