//! [`KeepError`]: why a command has failed.
use straightway_cache::CacheError;
use straightway_cluster::ClusterError;
use straightway_ledger::LedgerError;
use straightway_proxy::probe::InventoryError;
use straightway_proxy::transfer::TransferError;
use thiserror::Error;

use crate::cluster::LogError;

/// Why a command has failed.
#[derive(Debug, Error)]
pub enum KeepError {
    /// The request is invalid. Status 400.
    #[error("{0}")]
    Invalid(String),
    /// The caller may not do this. Status 403.
    #[error("{0}")]
    Forbidden(String),
    /// Nothing matches the name. Status 404.
    #[error("{0}")]
    NotFound(String),
    /// The request conflicts with what is stored. Status 409.
    #[error("{0}")]
    Conflict(String),
    /// The files do not fit. Status 507. The message suggests a sufficient `--size`.
    #[error("{0}")]
    NoSpace(String),
    /// The cache of this node has failed.
    #[error(transparent)]
    Cache(#[from] CacheError),
    /// The cluster cannot carry out the command now.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The command cannot run now, for the given reason. Status 503.
    #[error("{0}")]
    Busy(&'static str),
    /// A member or a disk that the command needs does not answer. Status 503.
    #[error("{0}")]
    MemberUnreachable(String),
    /// The caches cannot be listed. Status 503.
    #[error(transparent)]
    Inventory(#[from] InventoryError),
    /// The files of a bundle cannot be read. The inner error determines the HTTP status.
    #[error(transparent)]
    Transfer(#[from] TransferError),
    /// A request of a push is refused. The inner error determines the HTTP status.
    #[error(transparent)]
    Push(#[from] straightway_mirrors::push::PushError),
    /// A soft purge has taken effect but could not be persisted, so a restart would undo it.
    #[error("a restart would undo the soft purge, because it cannot be recorded")]
    SoftPurgeNotPersisted(#[source] std::io::Error),
    /// The ledger has rejected a change. Status 507 if a ledger limit would be exceeded, and 409 otherwise.
    #[error(transparent)]
    Ledger(#[from] LedgerError),
    /// The node cannot start, because a later release has written its ledger.
    #[error("a later release has written the ledger in the cache; start that release")]
    NewerLedger,
    /// A member cannot start, because its cache has lost the ledger (the list of kept files) and no other member has sent a copy. A typical
    /// cause is a disk that is not mounted.
    #[error(
        "the cache is not the one that has kept files for this member, and no other member has sent the ledger. Mount its disk, or start another member first. If all their disks are gone for good, see docs/guides/disks.md#start-empty"
    )]
    LedgerMissing,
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
    pub(crate) const STOPPING: Self = Self::Busy("the node is stopping");

    /// Whether the caches or the ledger are too full for the command.
    pub fn is_out_of_space(&self) -> bool {
        matches!(self, Self::NoSpace(_) | Self::Ledger(LedgerError::Limit { .. }))
    }

    /// Builds the error for a file that the command has stored, but that no member has any more.
    pub(crate) fn file_is_gone(path: &str) -> Self {
        Self::MemberUnreachable(format!(
            "nothing new is kept, because {} was stored and is gone; check the disks and the members, and repeat the command",
            straightway_proxy::redacted(path)
        ))
    }

    /// Prefixes a [`Self::NoSpace`] message with `prefix`, which says what succeeded despite the error. Returns other errors unchanged.
    pub(crate) fn prefixed_with(self, prefix: &str) -> Self {
        match self {
            Self::NoSpace(reason) => Self::NoSpace(format!("{prefix}: {reason}")),
            other => other,
        }
    }
}
