//! [`LedgerError`]: why a change is refused.
use thiserror::Error;

use crate::names::{MirrorId, RepositoryId, Text};

/// The reason why a change was rejected. A rejected change leaves the ledger unmodified.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LedgerError {
    /// The lease has expired, or was committed or ended before.
    #[error("the command has lost its lease, so its files may be gone; repeat it")]
    LeaseEnded,
    /// The file at this path was purged while the command was running.
    #[error("{0} was purged while the command ran; repeat it if the file is still wanted")]
    Purged(Text),
    /// The command's lease does not cover the file with this path.
    #[error("the command has not leased {0}; please report this as a bug")]
    NotLeased(Text),
    /// Another command has used the version with this name while `prune` was running.
    #[error(
        "nothing is pruned, because another command has used {0} meanwhile; repeat the command"
    )]
    PruneConflict(Text),
    /// The named version or path was removed or released while the command was running, so the command's
    /// [`Precondition`](crate::Precondition) failed.
    #[error(
        "nothing is added, because {0} was removed, replaced or released meanwhile; repeat the command"
    )]
    Gone(Text),
    /// The ledgers cannot be merged, because they use this name for different models. In one ledger, the model was imported from a folder.
    /// In the other, it has kept versions from the upstream service.
    #[error(
        "{0} is an own model on one side, and has kept versions of its service on the other; remove it on one side, and join again"
    )]
    OwnNameConflict(RepositoryId),
    /// The ledgers cannot be merged, because the cluster and the joining node store one route's files under different cache key prefixes.
    #[error(
        "the {} mirror has stored its files for {} in the cluster, and for {joiner} on this node, and it can serve only one of the two; start this node alone, export its artifacts, import them into the cluster, and then join with a new cache file",
        .cluster.kind, .cluster.root
    )]
    MirrorConflict {
        /// The conflicting mirror in the cluster's ledger.
        cluster: MirrorId,
        /// The cache key prefix of the conflicting mirror in the joining node's ledger.
        joiner: Text,
    },
    /// The ledger to be merged is corrupt, because its change number is impossibly high.
    #[error("the ledger of the joining node is damaged; run `straightway fsck` on its cache")]
    DamagedCopy,
    /// [`Action::Branch`](crate::Action::Branch) was given an ID that the ledger has already seen.
    #[error("the ledger has had this ID before; draw another one")]
    DuplicateId,
    /// The ledger is at one of its limits.
    #[error("the ledger may have {limit} {what}; {advice}")]
    Limit {
        /// The name of the limited resource, such as `"keys"` or `"leases"`.
        what: &'static str,
        /// The highest number that is allowed.
        limit: usize,
        /// What the operator can do.
        advice: &'static str,
    },
}
