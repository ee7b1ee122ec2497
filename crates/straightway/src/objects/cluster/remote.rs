//! Objects that only other members hold. They are copied to this node, or passed through to a client.
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use straightway_cluster::catalogue::Entry;
use straightway_cluster::{Arriving as Chunks, Cluster, Fetched};
use tokio::time::timeout;

use super::description::ObjectDescription;
use super::local_copy::open;
use crate::objects::{
    ArrivingObject, BodySource, ObjectError, ResumeFuture, ResumeSource, SourceStep,
};
use crate::storage::Storage;

/// An object that only other members hold.
#[derive(Debug)]
pub(crate) struct RemoteObject {
    cluster: Cluster,
    storage: Storage,
    description: ObjectDescription,
}

impl RemoteObject {
    pub(super) fn new(cluster: Cluster, storage: Storage, description: ObjectDescription) -> Self {
        Self { cluster, storage, description }
    }

    /// Returns the object's cluster-wide metadata.
    pub(crate) fn description(&self) -> &ObjectDescription {
        &self.description
    }

    /// Starts copying the object to this node, and returns the incoming stream. Returns `None` if the object is already stored locally.
    pub(crate) async fn fetch_whole(&self) -> Result<Option<ArrivingObject>, ObjectError> {
        let entry = &self.description.entry;
        let Fetched::Arriving(mut chunks) = self.cluster.fetch(entry).await? else {
            return Ok(None);
        };
        match chunks.next().await {
            Some(Ok(first_chunk)) => Ok(Some(self.arriving_object(first_chunk, chunks))),
            Some(Err(error)) => Err(error.into()),
            None if chunks.stored().await => Ok(None),
            None => self.fetch_range(0..entry.len).await.map(Some),
        }
    }

    /// Starts to fetch a part of the object, without storing it here.
    pub(crate) async fn fetch_range(
        &self,
        range: Range<u64>,
    ) -> Result<ArrivingObject, ObjectError> {
        let mut chunks = self.cluster.fetch_range(&self.description.entry, range)?;
        match chunks.next().await {
            Some(Ok(first_chunk)) => Ok(self.arriving_object(first_chunk, chunks)),
            Some(Err(error)) => Err(error.into()),
            None => Err(ObjectError::NoBytes),
        }
    }

    /// Copies the object into this node's cache. Returns `false` if the cache has no room for it.
    pub(crate) async fn copy_to_cache(&self) -> Result<bool, ObjectError> {
        Ok(self.cluster.bring(&self.description.entry).await?)
    }

    fn arriving_object(&self, first_chunk: Bytes, chunks: Chunks) -> ArrivingObject {
        let cluster = self.cluster.clone();
        let storage = self.storage.clone();
        let entry = self.description.entry.clone();
        ArrivingObject {
            first_chunk,
            source: Box::new(RemoteBodySource { cluster, storage, entry, chunks }),
        }
    }
}

/// How long a slow reader waits for the object to be stored locally, after falling behind the download from another member. It then fetches
/// the rest separately. The wait is short because its client receives nothing meanwhile.
const LOCAL_COPY_TIMEOUT: Duration = Duration::from_secs(2);

/// A [`BodySource`] that streams an object from other cluster members.
struct RemoteBodySource {
    cluster: Cluster,
    storage: Storage,
    entry: Arc<Entry>,
    chunks: Chunks,
}

impl BodySource for RemoteBodySource {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<SourceStep, ObjectError>> {
        let next = ready!(self.chunks.poll_next(cx)).transpose().map_err(ObjectError::Cluster);
        Poll::Ready(next.map(|chunk| chunk.map_or(SourceStep::Interrupted, SourceStep::Bytes)))
    }

    fn rest(mut self: Box<Self>, range: Range<u64>) -> ResumeFuture {
        Box::pin(async move {
            let _ = timeout(LOCAL_COPY_TIMEOUT, self.chunks.stored()).await;
            // Check the cache whatever the wait's outcome, because another reader may have stored the object.
            if let Ok(Some(object)) = open(&self.storage, &self.entry).await {
                return Ok(ResumeSource::Local(object));
            }
            let chunks = self.cluster.fetch_range(&self.entry, range);
            self.chunks = chunks.map_err(ObjectError::Cluster)?;
            Ok(ResumeSource::Arriving(self))
        })
    }
}
