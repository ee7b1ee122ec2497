//! Errors of a node's start and end.
use std::io;
use std::net::SocketAddr;

use straightway_cache::CacheError;
use straightway_cluster::ClusterError;
use thiserror::Error;

use crate::server::tls::TlsError;

/// Why a node could not start or ended badly.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum NodeError {
    /// An address beyond loopback without a token.
    #[error(
        "{address} can be reached from other machines and no token is set; give --token-file, or --insecure if that is meant"
    )]
    Unprotected {
        /// The address.
        address: SocketAddr,
    },
    /// Reading needs a token, and there is none.
    #[error("private paths cannot be read, because no token is set; give --token-file")]
    Unreadable,
    /// A token allows nothing but reading what needs no token.
    #[error(
        "a token allows only reading, but its paths can be read without one; list them with --private, such as --private /"
    )]
    NeedlessToken,
    /// The cache could not be opened, or its last checkpoint failed.
    #[error("the cache could not be {act}")]
    Cache {
        /// The failed operation.
        act: &'static str,
        /// Why it failed.
        #[source]
        source: CacheError,
    },
    /// An address could not be listened on.
    #[error(
        "cannot listen on {address}; free it, or choose another with --listen, --admin, --monitor or --s3"
    )]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// Certificate or key is unusable.
    #[error("TLS cannot be set up")]
    Tls(#[source] TlsError),
    /// The certificates of origins cannot be checked.
    #[error("requests cannot be sent to the origins")]
    Origins(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The live feed could not be started.
    #[error("the live feed could not be started")]
    Feed(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The node cannot be a member of its cluster.
    #[error("the node could not start as a cluster member")]
    Cluster(#[source] ClusterError),
    /// The node was a member of its cluster and cannot be that any longer.
    #[error("this node {reason}")]
    Expelled {
        /// Why the membership ended.
        reason: String,
    },
    /// A thread, timer or signal handler was refused.
    #[error("the system refused {what}")]
    System {
        /// The refused resource.
        what: &'static str,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
}
