//! The names and the secret by which the nodes of a cluster find each other.
use straightway_cluster::ClusterError;
use straightway_cluster::net::ClusterSecret;
use straightway_cluster::node::{PeerList, PeerName};

/// The host names of the cluster's peers, and their shared secret. Both must be set together, but may come from different configuration
/// sources.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerSettings {
    pub(crate) names: Vec<PeerName>,
    pub(crate) secret: Option<ClusterSecret>,
}

impl PeerSettings {
    /// Builds the peer list from the host names and the shared secret. Returns `None` if neither is set, and an error if only one is set.
    pub(crate) fn list(&self) -> Result<Option<PeerList>, ClusterError> {
        let message = match (&self.secret, self.names.is_empty()) {
            (None, true) => return Ok(None),
            (Some(secret), false) => {
                return PeerList::new(self.names.clone(), secret.clone()).map(Some);
            }
            (Some(_), true) => "is missing beside cluster_secret_file; list one name for each node",
            (None, false) => {
                "needs cluster_secret_file; make one with `openssl rand -hex 32`, and give it to all nodes"
            }
        };
        Err(ClusterError::Config { what: message.to_owned() })
    }
}
