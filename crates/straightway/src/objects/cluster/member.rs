//! This node as a member of its cluster.
use std::time::Duration;

use straightway_cluster::Cluster;

use crate::storage::Storage;

/// This member's handle for reading, listing and modifying the cluster's objects.
#[derive(Debug)]
pub(crate) struct ClusterObjects {
    pub(super) cluster: Cluster,
    pub(super) storage: Storage,
    /// The TTL of objects uploaded without an explicit lifetime. `None` means that they never expire.
    pub(super) default_ttl: Option<Duration>,
}

impl ClusterObjects {
    pub(in crate::objects) fn new(
        cluster: Cluster,
        storage: Storage,
        default_ttl: Option<Duration>,
    ) -> Self {
        Self { cluster, storage, default_ttl }
    }
}
