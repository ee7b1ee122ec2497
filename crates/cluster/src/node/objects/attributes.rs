//! Object attributes: opaque metadata that members store with each copy of a body, outside the Raft log.
//!
//! A member that receives a copy of a body fetches the attributes from the sender, or from any member that has a copy. A flag in the object
//! ID says whether the object has attributes, so members never ask for attributes that do not exist. A reader of a copy that lacks its
//! attributes asks the other members that have the object.
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use crate::catalogue::ObjectEntry;
use crate::error::ClusterError;
use crate::ids::{ObjectId, RaftId};
use crate::net::MAX_CALL_BYTES;
use crate::node::later::DeferredWeak;
use crate::node::objects::replicas::Replicas;
use crate::node::peers::directory::Peers;
use crate::node::peers::methods;
use crate::store::{BoxFuture, MAX_ATTRIBUTES_BYTES, ObjectSink, StoreError};
use crate::transfer::AttributeSource;

const _: () = assert!(MAX_ATTRIBUTES_BYTES <= MAX_CALL_BYTES);

/// The timeout for fetching an object's attributes from one member.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of concurrent RPCs for attributes. It is well below the 64 RPCs that a member handles per peer at a time, which leaves
/// capacity for proposals and lease renewals.
const MAX_CONCURRENT_CALLS: usize = 16;
/// Maximum number of objects whose attributes are cached. The cache avoids fetching them twice: first for a reader, and again to store the
/// local copy.
const MAX_CACHED_OBJECTS: usize = 64;
/// How long a member that receives an object keeps trying to fetch its attributes from the sender. After this timeout, the member rejects
/// the object.
const SENDER_FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Fetches object attributes (metadata stored with the body) from other members, and serves their requests for attributes.
pub(crate) struct AttributeExchange {
    peers: Arc<Peers>,
    replicas: Arc<Replicas>,
    /// Limits the number of concurrent requests to other members.
    call_permits: Semaphore,
    cache: AttributeCache,
}

/// A cache of recently fetched object attributes.
#[derive(Debug, Default)]
struct AttributeCache(Mutex<VecDeque<(ObjectId, Bytes)>>);

impl AttributeCache {
    fn get(&self, object: ObjectId) -> Option<Bytes> {
        let entries = self.0.lock();
        entries.iter().find(|(id, _)| *id == object).map(|(_, attributes)| attributes.clone())
    }

    /// Caches an object's attributes. The cache never goes stale, because an object ID identifies one immutable version.
    fn remember(&self, object: ObjectId, attributes: &Bytes) {
        let mut entries = self.0.lock();
        entries.retain(|(id, _)| *id != object);
        entries.truncate(MAX_CACHED_OBJECTS - 1);
        entries.push_front((object, attributes.clone()));
    }
}

impl AttributeExchange {
    pub(crate) fn new(replicas: Arc<Replicas>) -> Self {
        Self {
            peers: replicas.peers.clone(),
            replicas,
            call_permits: Semaphore::new(MAX_CONCURRENT_CALLS),
            cache: AttributeCache::default(),
        }
    }

    /// Fetches an object's attributes (metadata stored with the body) from the nearest other member that has them. The result is empty if
    /// no other member has any.
    pub(crate) async fn fetch(&self, entry: &ObjectEntry) -> Result<Bytes, ClusterError> {
        let object = entry.object;
        if !object.has_attributes() {
            return Ok(Bytes::new());
        }
        if let Some(cached) = self.cache.get(object) {
            return Ok(cached);
        }
        let mut last_error = None;
        for peer in self.peers.holders(entry) {
            match self.fetch_from(peer, object).await {
                Ok(attributes) if attributes.is_empty() => {}
                Ok(attributes) => {
                    self.cache.remember(object, &attributes);
                    return Ok(attributes);
                }
                Err(error) => last_error = Some(error),
            }
        }
        let no_attributes = Bytes::new();
        if last_error.is_none() {
            // No other member has the attributes any more. Cache the empty result, so that later requests do not ask again.
            self.cache.remember(object, &no_attributes);
        }
        last_error.map_or(Ok(no_attributes), Err)
    }

    async fn fetch_from(&self, peer: RaftId, object: ObjectId) -> Result<Bytes, ClusterError> {
        let request = async {
            let _permit = self.call_permits.acquire().await;
            let payload = Bytes::copy_from_slice(&object.to_bytes());
            self.peers.call(peer, methods::ATTRIBUTES, payload, FETCH_TIMEOUT).await
        };
        let timeout_error =
            ClusterError::Timeout { what: "the attributes of an object", waited: FETCH_TIMEOUT };
        let attributes = timeout(FETCH_TIMEOUT, request).await.unwrap_or(Err(timeout_error))?;
        if attributes.len() > MAX_ATTRIBUTES_BYTES {
            let reason =
                format!("{} bytes where {MAX_ATTRIBUTES_BYTES} are allowed", attributes.len());
            return Err(ClusterError::Invalid { what: "the attributes of an object", reason });
        }
        // Copy the attributes, because a slice would keep the whole received frame in memory.
        Ok(Bytes::copy_from_slice(&attributes))
    }

    /// Fetches the attributes of an object that `peer` is replicating to this node, with retries. On failure the caller must reject the
    /// copy. If it were accepted, losing the other copies would lose the attributes.
    async fn fetch_from_sender(
        &self,
        peer: RaftId,
        object: ObjectId,
    ) -> Result<Bytes, ClusterError> {
        let deadline = Instant::now() + SENDER_FETCH_TIMEOUT;
        loop {
            match self.fetch_from(peer, object).await {
                Err(_) if Instant::now() + RETRY_DELAY < deadline => sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
    }

    /// Fetches the object's attributes and commits the local copy in `sink`. If the fetch fails, the copy is stored without attributes.
    pub(crate) async fn finish_copy(
        &self,
        entry: &ObjectEntry,
        mut sink: Box<dyn ObjectSink>,
    ) -> Result<(), StoreError> {
        match self.fetch(entry).await {
            Ok(attributes) if attributes.is_empty() => {}
            Ok(attributes) => sink.set_attributes(attributes)?,
            Err(error) => {
                tracing::debug!(key = %entry.key, %error, "a copy is stored without its attributes, which could not be fetched");
            }
        }
        sink.finish(Some(entry.digest)).await.map(drop)
    }

    /// Answers another member that asks for the attributes of an object of this node.
    pub(crate) async fn handle_request(&self, payload: &[u8]) -> Result<Bytes, ClusterError> {
        let id = decode(payload)?;
        let Some((info, attributes)) = self.replicas.store.describe(id).await? else {
            return Ok(Bytes::new());
        };
        // Compare digests, because a store that predates the cluster may hold an unrelated object under the same ID. Skip the check if the
        // catalogue has no entry, as for a put that is still in progress.
        let entry = self.peers.catalogue.by_object(id);
        let digest_matches = entry.is_none_or(|entry| info.digest == Some(entry.digest));
        Ok(if digest_matches { attributes } else { Bytes::new() })
    }
}

fn decode(payload: &[u8]) -> Result<ObjectId, ClusterError> {
    let id_bytes = payload.try_into().map_err(|_| ClusterError::Invalid {
        what: "a question after attributes",
        reason: format!("{} bytes are no object's number", payload.len()),
    })?;
    Ok(ObjectId::from_bytes(id_bytes))
}

/// Fetches the attributes of an incoming object from its sender. Holds a weak reference, so that the network does not keep the node alive.
#[derive(Debug)]
pub(crate) struct SenderAttributes(pub(crate) DeferredWeak<AttributeExchange>);

impl AttributeSource for SenderAttributes {
    fn of(&self, peer: RaftId, object: ObjectId) -> BoxFuture<'_, Result<Bytes, ClusterError>> {
        Box::pin(async move {
            let Some(exchange) = self.0.upgrade() else {
                return Err(ClusterError::Stopped { reason: "is being stopped".to_owned() });
            };
            exchange.fetch_from_sender(peer, object).await
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_question_is_a_number_and_nothing_else(payload in prop::collection::vec(any::<u8>(), 0..40)) {
            if let Ok(object) = decode(&payload) {
                prop_assert_eq!(&object.to_bytes()[..], &payload[..]);
            } else {
                prop_assert_ne!(payload.len(), 16);
            }
        }
    }

    #[test]
    fn the_latest_answers_are_remembered() {
        let attributes = AttributeCache::default();
        let object = |serial| ObjectId { node: 1, serial };
        for serial in 0..=MAX_CACHED_OBJECTS as u64 {
            attributes.remember(object(serial), &Bytes::from(vec![1; 3]));
        }
        attributes.remember(object(1), &Bytes::from_static(b"again"));
        assert_eq!(attributes.get(object(0)), None);
        assert_eq!(attributes.get(object(1)).as_deref(), Some(&b"again"[..]));
        assert_eq!(attributes.0.lock().len(), MAX_CACHED_OBJECTS);
    }
}
