//! The requests and answers of `/api/keeps`, which are also those of [`Keeps`](super::Keeps) inside the node.
use serde::{Deserialize, Serialize};
use straightway_cache::CacheError;
use straightway_cluster::ClusterError;
use straightway_proxy::probe::InventoryError;
use straightway_proxy::transfer::TransferError;
use thiserror::Error;

use crate::cluster::LogError;
pub use crate::cluster::{KeepLoss, ReplicaShortage};

/// The body of `POST /api/keeps`. Its keeps are all made or all refused. The answer is a [`KeepList`] of them.
///
/// Send it before the files are fetched, so that a refusal comes first and nothing is evicted meanwhile. Send it again when they are stored:
/// the node then reads the digests and lengths that were left out, and from then on fetches a file again that gets lost.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeepRequest {
    /// The `Host` with which the files are fetched from the node. Routes for one host need it, and so do documents with links.
    #[serde(default)]
    pub host: String,
    /// What is to be kept.
    pub keeps: Vec<WantedKeep>,
}

/// One version of a model, image or package, or one path. If it is kept already, the files are added and the time is replaced.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WantedKeep {
    /// `huggingface:org/m@COMMIT`, `docker:team/app@sha256:HEX`, or the path.
    pub name: String,
    /// The name as it was typed, such as `docker:team/app:3`. It releases the keep too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub typed_name: Option<String>,
    /// For how long from now. Give either this or `forever`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_ms: Option<u64>,
    /// Whether it has no end.
    #[serde(default)]
    pub forever: bool,
    /// All paths that clients need: files by commit or digest and by branch or tag, descriptions, lists, manifests and index pages.
    pub files: Vec<WantedFile>,
    /// Whether a stored record takes the place of its lists and tags.
    #[serde(skip)]
    pub is_imported: bool,
}

/// A path at the node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WantedFile {
    /// With its query, and percent-encoded as in a request.
    pub path: String,
    /// `sha256:HEX`, for a file that a hub or registry stores under its digest. Others are ignored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The length of its body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

/// The answer of `/api/keeps`: to `GET` all keeps, to `POST` those that were made, to `DELETE ?name=` those that were released, which may
/// be none.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct KeepList {
    /// By name.
    pub keeps: Vec<KeepSummary>,
}

impl KeepList {
    /// Fails if the voters could not make enough replicas of new keeps.
    pub(crate) fn with_majority(self) -> Result<Self, KeepError> {
        if self.keeps.iter().filter_map(|own| own.shortage).any(|own| own.lacks_majority) {
            return Err(KeepError::Busy(
                "the files are kept, but not yet on a majority of their voters, which go on copying; check their disks, and repeat the command",
            ));
        }
        Ok(self)
    }
}

/// One keep.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeepSummary {
    /// As in the request.
    pub name: String,
    /// The names by which it was kept.
    pub typed_names: Vec<String>,
    /// `None`: forever.
    pub kept_until_ms: Option<u64>,
    /// The number of its paths.
    pub paths: usize,
    /// Those of its files.
    pub bytes: u64,
    /// Set if some of them have too few replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shortage: Option<ReplicaShortage>,
}

impl KeepSummary {
    /// The warning for the operator who has just made it.
    pub fn warning(&self) -> Option<String> {
        self.shortage.map(|own| format!("{} has only {own}, because {}", self.name, own.advice()))
    }
}

/// Why a command has failed.
#[derive(Debug, Error)]
pub enum KeepError {
    /// Status 400.
    #[error("{0}")]
    Invalid(String),
    /// Status 404.
    #[error("{0}")]
    NotFound(String),
    /// Status 409.
    #[error("{0}")]
    Conflict(String),
    /// Status 507. The message names the `--size` that would do.
    #[error("{0}")]
    NoRoom(String),
    /// The cache of this node has failed.
    #[error(transparent)]
    Cache(#[from] CacheError),
    /// The members cannot do it now.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// Status 503.
    #[error("{0}")]
    Busy(&'static str),
    /// A member that the command needs does not answer. Status 503.
    #[error("{0}")]
    MemberAway(String),
    /// Status 503.
    #[error(transparent)]
    Inventory(#[from] InventoryError),
    /// The files of a bundle cannot be read. The error has its status.
    #[error(transparent)]
    Transfer(#[from] TransferError),
    /// A soft purge is in force, but could not be written to its file.
    #[error("a restart would undo the soft purge, because it cannot be recorded")]
    Unrecorded(#[source] std::io::Error),
}

impl From<LogError> for KeepError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Cache(error) => Self::Cache(error),
            LogError::Cluster(error) => Self::Cluster(error),
            LogError::NoCopy => Self::Busy("no member has sent the record of a keep; try again"),
        }
    }
}

impl KeepError {
    /// Adds to a refusal what has happened all the same.
    pub(crate) fn after(self, done: &str) -> Self {
        match self {
            Self::NoRoom(why) => Self::NoRoom(format!("{done}: {why}")),
            other => other,
        }
    }
}

/// The body of `POST /api/choices`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChoiceRequest {
    /// As in [`KeepRequest::host`].
    #[serde(default)]
    pub host: String,
    /// Commits of models, of which just the wanted files are stored.
    pub names: Vec<String>,
}
