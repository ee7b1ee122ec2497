//! Tracks the objects of running puts, whose bodies may be on disk before the catalogue lists them.
//!
//! Only the member that allocated an object's ID knows whether the put is still running. So the background sweep asks that member before it
//! deletes a body that the catalogue does not list.
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;

use crate::error::ClusterError;
use crate::ids::{ObjectId, RaftId};
use crate::node::agreement::leader::LeaderClient;
use crate::node::peers::directory::Peers;
use crate::node::peers::methods;

/// Maximum number of object IDs in one RPC.
const MAX_IDS: usize = 2048;
/// The timeout for asking a member about its running puts, and for the read barrier that follows.
const PUT_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const ID_BYTES: usize = 16;

/// Allocates object IDs, and tracks the objects that running puts have not yet added to the catalogue.
pub(crate) struct UnannouncedObjects {
    peers: Arc<Peers>,
    leader: Arc<LeaderClient>,
    /// The serial number of the next object ID. Its upper bits hold the boot counter, so IDs stay unique across restarts.
    next_serial: AtomicU64,
    /// The objects that this node's running puts may still add to the catalogue.
    running_puts: Mutex<HashSet<ObjectId>>,
}

/// A reserved ID for an object that is about to be put. No member deletes the object's body while this guard exists.
pub struct NewObject {
    unannounced: Arc<UnannouncedObjects>,
    id: ObjectId,
}

impl std::fmt::Debug for NewObject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("NewObject").field(&self.id).finish()
    }
}

impl NewObject {
    /// The id of the object.
    pub fn id(&self) -> ObjectId {
        self.id
    }
}

impl Drop for NewObject {
    fn drop(&mut self) {
        self.unannounced.running_puts.lock().remove(&self.id);
    }
}

impl UnannouncedObjects {
    /// Creates an allocator with no running puts. The node's boot counter `boot` keeps IDs unique across restarts.
    pub(crate) fn new(leader: Arc<LeaderClient>, boot: u64) -> Self {
        Self {
            peers: leader.peers.clone(),
            leader,
            next_serial: AtomicU64::new(boot << 40),
            running_puts: Mutex::default(),
        }
    }

    /// Allocates an ID for a new object. `flags` become part of the ID, and are 0 or [`ObjectId::HAS_ATTRIBUTES_BIT`].
    pub(crate) fn allocate_id(self: &Arc<Self>, flags: u64) -> NewObject {
        let serial = self.next_serial.fetch_add(1, Ordering::Relaxed) | flags;
        let id = ObjectId { node: self.leader.id(), serial };
        self.running_puts.lock().insert(id);
        NewObject { unannounced: self.clone(), id }
    }

    /// Returns those `objects` whose puts were abandoned: they are not in the catalogue, and no running put can still add them. An object
    /// is omitted if the member that created it cannot be reached.
    pub(crate) async fn find_abandoned(
        &self,
        objects: impl IntoIterator<Item = ObjectId>,
    ) -> Vec<ObjectId> {
        let catalogue = &self.peers.catalogue;
        let mut by_node: BTreeMap<RaftId, Vec<ObjectId>> = BTreeMap::new();
        for object in objects {
            by_node.entry(object.node).or_default().push(object);
        }
        let mut abandoned = Vec::new();
        let mut unknown_nodes = HashSet::new();
        for (node, objects) in by_node {
            if node == self.leader.id() {
                let running_puts = self.running_puts.lock();
                abandoned.extend(objects.into_iter().filter(|id| !running_puts.contains(id)));
            } else if catalogue.member(node).is_none() {
                unknown_nodes.insert(node);
                abandoned.extend(objects);
            } else {
                for batch in objects.chunks(MAX_IDS) {
                    match self.query_running_puts(node, batch).await {
                        Ok(running_puts) => {
                            abandoned.extend(batch.iter().filter(|id| !running_puts.contains(id)));
                        }
                        Err(error) => {
                            tracing::debug!(%error, node, "a member could not be asked about unfinished puts; their bytes are kept for now");
                            break;
                        }
                    }
                }
            }
        }
        // A put that is no longer running may have succeeded without this node having applied it yet. Catch up with the leader, then
        // exclude the objects that the catalogue lists.
        if abandoned.is_empty() || self.leader.read_barrier(PUT_QUERY_TIMEOUT).await.is_err() {
            return Vec::new();
        }
        // Catching up may also show that an unknown node has joined. It was not asked, so its puts may still be running.
        let has_joined =
            |node: RaftId| unknown_nodes.contains(&node) && catalogue.member(node).is_some();
        abandoned.retain(|id| catalogue.by_object(*id).is_none() && !has_joined(id.node));
        abandoned
    }

    async fn query_running_puts(
        &self,
        node: RaftId,
        objects: &[ObjectId],
    ) -> Result<HashSet<ObjectId>, ClusterError> {
        let payload = encode(objects.iter().copied());
        let response = self.peers.call(node, methods::UNANNOUNCED, payload, PUT_QUERY_TIMEOUT);
        Ok(decode(&response.await?)?.collect())
    }

    /// Handles a peer's query about running puts. `payload` is a list of object IDs, and the response lists those whose puts are still
    /// running on this node.
    pub(crate) fn answer_put_query(&self, payload: &[u8]) -> Result<Bytes, ClusterError> {
        let running_puts = self.running_puts.lock();
        Ok(encode(decode(payload)?.filter(|id| running_puts.contains(id))))
    }
}

fn encode(objects: impl Iterator<Item = ObjectId>) -> Bytes {
    let mut bytes = BytesMut::new();
    objects.for_each(|object| bytes.put_slice(&object.to_bytes()));
    bytes.freeze()
}

fn decode(bytes: &[u8]) -> Result<impl Iterator<Item = ObjectId>, ClusterError> {
    let (ids, rest) = bytes.as_chunks::<ID_BYTES>();
    if !rest.is_empty() {
        let reason = format!("{} bytes are not a list of objects", bytes.len());
        return Err(ClusterError::Invalid { what: "a question after objects", reason });
    }
    Ok(ids.iter().map(|id| ObjectId::from_bytes(*id)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_objects_are_read_as_written_or_refused() {
        let objects = [ObjectId { node: 1, serial: 2 }, ObjectId { node: 3, serial: u64::MAX }];
        let bytes = encode(objects.into_iter());
        assert_eq!(decode(&bytes).unwrap().collect::<Vec<_>>(), objects);
        assert_eq!(decode(&[]).unwrap().count(), 0);
        assert!(decode(&bytes[1..]).is_err());
    }
}
