//! Errors in starting, running and stopping a node.
use std::io;
use std::net::SocketAddr;

use straightway_cache::CacheError;
use straightway_cluster::ClusterError;
use thiserror::Error;

use crate::server::tls::TlsError;

/// An error in starting, running or stopping a node.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum NodeError {
    /// A listener has a non-loopback address, but no token is configured.
    #[error(
        "{address} can be reached from other machines and no token is set; give --token-file, or --insecure if that is meant"
    )]
    Unprotected {
        /// The address of the unprotected listener.
        address: SocketAddr,
    },
    /// Private paths are configured, but there is no token to read them with.
    #[error("private paths cannot be read, because no token is set; give --token-file")]
    Unreadable,
    /// A read-only token covers no private path, so it has no effect.
    #[error(
        "a token allows only reading, but its paths can be read without one; list them with --private, such as --private /"
    )]
    NeedlessToken,
    /// The admin listener with TLS lacks a certificate or a token.
    #[error("--admin-tls needs {missing}")]
    #[non_exhaustive]
    AdminTls {
        /// What is missing, and the flags that give it.
        missing: &'static str,
    },
    /// The cache could not be opened, purged at startup or closed.
    #[error("the cache could not be {act}")]
    Cache {
        /// The failed operation as it appears in the error message, such as `"opened"`.
        act: &'static str,
        /// The cache's error.
        #[source]
        source: CacheError,
    },
    /// An address could not be listened on.
    #[error(
        "cannot listen on {address}; free it, or choose another with --listen, --admin, --admin-tls, --monitor or --s3"
    )]
    Listen {
        /// The address that could not be bound.
        address: SocketAddr,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// Certificate or key is unusable.
    #[error("TLS cannot be set up")]
    Tls(#[source] TlsError),
    /// TLS certificate verification for origins could not be set up.
    #[error("requests cannot be sent to the origins")]
    Origins(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The live feed could not be started.
    #[error("the live feed could not be started")]
    Feed(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The node could not start as a cluster member.
    #[error("the node could not start as a cluster member")]
    Cluster(#[source] ClusterError),
    /// The node can no longer run as a member of its cluster.
    #[error("this node {reason}")]
    Expelled {
        /// Why the membership ended.
        reason: String,
    },
    /// The operating system failed to provide a resource, such as a thread, timer or signal handler.
    #[error("the system refused {what}")]
    System {
        /// The resource that could not be obtained, such as `"a signal handler"`.
        what: &'static str,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
}
