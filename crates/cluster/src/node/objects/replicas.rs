//! Access to the copies of objects, in the local store and on other members.
use std::sync::Arc;

use tokio::runtime::Handle;

use crate::error::ClusterError;
use crate::ids::{ObjectId, RaftId};
use crate::node::objects::holdings::CopyReporter;
use crate::node::peers::directory::Peers;
use crate::store::{ObjectInfo, ObjectStore};
use crate::transfer::{StoredSource, Transfers};

/// The local store and the transfer client, through which this node reads, sends and deletes copies of objects.
pub(crate) struct Replicas {
    pub(crate) peers: Arc<Peers>,
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) transfers: Transfers,
    pub(crate) copy_reporter: CopyReporter,
    /// Runs the transfers, so that they do not depend on the task that requests them.
    pub(crate) runtime: Handle,
}

impl Replicas {
    /// Sends the local copy of `object` to `peer`.
    pub(crate) async fn copy_to(
        &self,
        peer: RaftId,
        object: ObjectId,
        info: &ObjectInfo,
    ) -> Result<(), ClusterError> {
        // Open the object lazily, once the transfer starts. An open object cannot be evicted, and the transfer may have to queue.
        let mut source = StoredSource::new(self.store.clone(), object, info.digest);
        self.transfers.push(peer, object, info, &mut source).await?;
        Ok(())
    }

    /// Deletes each of `objects` from the local store, unless the cluster's catalogue lists it.
    pub(crate) async fn delete_unreferenced(&self, objects: Vec<ObjectId>) {
        let catalogue = &self.peers.catalogue;
        let unreferenced: Vec<_> =
            objects.into_iter().filter(|id| catalogue.by_object(*id).is_none()).collect();
        if !unreferenced.is_empty() {
            self.store.forget(unreferenced).await;
        }
    }
}
