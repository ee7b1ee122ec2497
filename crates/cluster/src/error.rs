//! Errors of a cluster.
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;

use crate::ids::RaftId;
use crate::store::StoreError;

/// An error from a cluster operation. Its message describes the failure and how to resolve it.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// An I/O operation on a file or directory in the data folder failed.
    #[error("cannot {act} {}{}", path.display(), advice_for(source))]
    File {
        /// The operation that failed.
        act: &'static str,
        /// The file or folder.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// A file of the data folder is damaged.
    #[error(
        "{} is damaged at byte {offset}: {reason}; remove this node from the cluster, empty its data folder and let it join again",
        path.display()
    )]
    Corrupt {
        /// The path of the damaged file.
        path: PathBuf,
        /// Byte offset of the damage.
        offset: u64,
        /// A description of the damage.
        reason: String,
    },
    /// An earlier write to the Raft log failed. Further writes are refused, because the state on disk is unknown.
    #[error(
        "the log cannot be written since an earlier failure ({first}); check the disk and start the node again"
    )]
    Poisoned {
        /// The message of the first failure.
        first: String,
    },
    /// Another process has locked the data folder or a file in it.
    #[error("{} is in use by another process; stop that node first, or give this one a data folder of its own", path.display())]
    Locked {
        /// The locked file or folder.
        path: PathBuf,
    },
    /// The catalogue's database failed.
    #[error("the catalogue cannot be {act}: {reason}")]
    Catalogue {
        /// The operation that failed.
        act: &'static str,
        /// The database's error message.
        reason: String,
    },
    /// A command, message, join ticket or record is malformed or has an unsupported version.
    #[error("{what} is not valid: {reason}")]
    Invalid {
        /// The kind of data.
        what: &'static str,
        /// The reason why it is invalid.
        reason: String,
    },
    /// A peer could not be reached, or the connection was lost.
    #[error("{} cannot be reached: {reason}", describe_peer(*peer))]
    Unreachable {
        /// The peer's member ID, or 0 if the peer is known only from a join ticket.
        peer: RaftId,
        /// Why the connection failed.
        reason: String,
    },
    /// A peer refused the request.
    #[error("refused: {reason}")]
    Refused {
        /// The peer's reason.
        reason: String,
    },
    /// A queue is full. Trying again later may succeed.
    #[error("{what} is full; try again later")]
    Busy {
        /// The name of the queue.
        what: &'static str,
    },
    /// The cluster has no leader, or a majority of its members is not responding.
    #[error(
        "the cluster has no leader that a majority follows (waited {waited:?}); too few members are running, or they cannot reach each other"
    )]
    NoQuorum {
        /// Time spent waiting.
        waited: Duration,
    },
    /// An answer did not come in time, so it is not known whether the request took effect.
    #[error("{what} took longer than {waited:?}; it may have taken effect")]
    Timeout {
        /// The operation that timed out.
        what: &'static str,
        /// Time spent waiting.
        waited: Duration,
    },
    /// The node is being stopped, or has been removed from the cluster.
    #[error("this node {reason}")]
    Stopped {
        /// Why the node has stopped.
        reason: String,
    },
    /// A setting cannot be used.
    #[error("{what}")]
    Config {
        /// The problem, and how to correct the setting.
        what: String,
    },
    /// An object's body could not be stored, read or transferred.
    #[error("the body of an object could not be stored, read or transferred")]
    Store(#[from] StoreError),
    /// A frame or message broke the wire format.
    #[error("a message between members could not be encoded or decoded")]
    Wire(#[from] straightway_wire::WireError),
    /// raft-rs returned an error.
    #[error("consensus: {0}")]
    Raft(String),
}

impl ClusterError {
    /// Returns a closure for `map_err` that wraps an I/O error in [`ClusterError::File`]. `operation` names the failed operation, such as
    /// "open".
    pub(crate) fn file(
        operation: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::File { act: operation, path, source }
    }
}

/// Whether a write failed because there is no room for it.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge)
}

/// Returns the advice to append to a file error's message if the disk is full, or an empty string for any other error.
pub(crate) fn advice_for(error: &io::Error) -> &'static str {
    if is_disk_full(error) {
        "; the data folder is full, so make room on its disk without deleting the folder's files, and start the node again"
    } else {
        ""
    }
}

fn describe_peer(peer: RaftId) -> String {
    match peer {
        0 => "the cluster that the ticket is for".to_owned(),
        peer => format!("member {peer}"),
    }
}
