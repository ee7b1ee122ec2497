//! Looks up keys in the local catalogue, either under a lease from the leader or after catching up with a majority.
use std::sync::Arc;
use std::time::Duration;

use crate::catalogue::ObjectEntry;
use crate::error::ClusterError;
use crate::lease::{LeaseGate, boot_clock};
use crate::node::agreement::leader::LeaderClient;
use crate::node::clock::now_ms;

/// How long a read may wait for a majority.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// How current a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Consistency {
    /// Reads this node's catalogue while the node holds a lease from the leader. May miss the newest puts, but never returns a purged
    /// object.
    #[default]
    Local,
    /// Reads the cluster's latest state, which requires confirmation by a majority.
    Linearizable,
}

/// Looks up `key` in the local catalogue, after catching up with a majority if necessary. See [`crate::Cluster::read`].
pub(crate) async fn read(
    leader: &LeaderClient,
    gate: &LeaseGate,
    key: &str,
    consistency: Consistency,
) -> Result<Option<Arc<ObjectEntry>>, ClusterError> {
    let catalogue = &leader.peers.catalogue;
    // Check the lease before the lookup. A valid lease means that every acknowledged purge has been applied here, so the lookup cannot find
    // an entry that such a purge removed.
    if consistency == Consistency::Local
            && gate.may_serve(boot_clock()).is_ok()
            && let Some(entry) = catalogue.get(key)
            // Do not trust an expired entry, because a put that this node has not applied yet may have replaced it.
            && entry.live(now_ms())
    {
        return Ok(Some(entry));
    }
    leader.read_barrier(READ_TIMEOUT).await?;
    Ok(catalogue.get(key))
}
