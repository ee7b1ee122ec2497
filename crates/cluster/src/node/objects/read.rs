//! Looks keys up, under a serve lease or after a majority has confirmed.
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
    /// The latest state of the cluster. Asks a majority.
    Linearizable,
}

/// Looks a key up; see [`crate::Cluster::read`].
pub(crate) async fn read(
    leader: &LeaderClient,
    gate: &LeaseGate,
    key: &str,
    consistency: Consistency,
) -> Result<Option<Arc<ObjectEntry>>, ClusterError> {
    let catalogue = &leader.peers.catalogue;
    // Check the lease first. An entry that is looked up after that cannot have been purged and acknowledged before.
    if consistency == Consistency::Local
            && gate.may_serve(boot_clock()).is_ok()
            && let Some(entry) = catalogue.get(key)
            // An expired entry may have been replaced by a newer one that has not arrived here.
            && entry.live(now_ms())
    {
        return Ok(Some(entry));
    }
    leader.read_barrier(READ_TIMEOUT).await?;
    Ok(catalogue.get(key))
}
