//! Callbacks that notify the application of changes that the cluster has committed.
use bytes::Bytes;

use crate::catalogue::{Event, PurgeScope};
use crate::ids::{ObjectId, RaftId};
use crate::store::BoxFuture;
use crate::transfer::{ChunkSource, UnloggedSource};

/// Callbacks through which each node's application learns of committed changes, in commit order. Unless a method says otherwise, changes
/// are reported on the thread that applies log entries, and the method must not block.
pub trait Observer: std::fmt::Debug + Send + Sync + 'static {
    /// Reports an event, with its log index.
    fn event(&self, index: u64, event: &Event);
    /// Called before a purge is applied on this node. Must durably remove all matching data that the replicated catalogue does not track,
    /// such as cached responses. May block.
    fn purging(&self, index: u64, scope: PurgeScope, value: &str) {
        let _ = (index, scope, value);
    }
    /// Called before a soft purge ([`crate::Cluster::purge_softly`]) is applied. Must remove, or mark as stale, all matching data that the
    /// replicated catalogue does not track, such as cached responses.
    #[doc(hidden)]
    fn purging_softly(&self, index: u64, scope: PurgeScope, value: &str) {
        self.purging(index, scope, value);
    }
    /// Called before a log entry from [`crate::Cluster::append`] is applied. `attachment` is the application data in that entry. If the
    /// entry also contains a purge, this call replaces the call to [`Self::purging`]. The same `index` may be delivered again after a
    /// crash. May block.
    #[doc(hidden)]
    fn attached(&self, index: u64, attachment: &[u8]) {
        let _ = (index, attachment);
    }

    /// Called before a snapshot up to `index` is installed. The skipped log entries may contain any purge, so all data stored outside the
    /// catalogue must be treated as purged. May block.
    fn skipping(&self, index: u64) {
        let _ = index;
    }
    /// Whether this node has, or is about to store, data for `key` that the replicated catalogue does not track, such as a cached response.
    /// Called on a Tokio runtime thread.
    fn keeps<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool> {
        let _ = key;
        Box::pin(std::future::ready(false))
    }
    /// Handles an application request from [`crate::Cluster::ask`]. The response is limited to [`crate::net::MAX_CALL_BYTES`]. The future
    /// is dropped when the request times out.
    #[doc(hidden)]
    fn answer<'a>(&'a self, request: &'a [u8]) -> BoxFuture<'a, Result<Bytes, String>> {
        let _ = request;
        Box::pin(std::future::ready(Err("this member answers no questions".to_owned())))
    }
    /// Opens the response stream for a request from [`crate::Cluster::pull_unlogged`]. Must finish within ten seconds. Returns `None` if
    /// this node lacks the data.
    #[doc(hidden)]
    fn open_unlogged(&self, request: Vec<u8>) -> BoxFuture<'_, Option<Box<dyn ChunkSource>>> {
        let _ = request;
        Box::pin(std::future::ready(None))
    }

    /// Called after a snapshot was installed. The events of the skipped log entries are never reported.
    fn skipped(&self);
    /// Called when the leader or its term changes. Runs on a runtime thread, so it is not ordered with [`Self::event`]. Rapid changes may
    /// be coalesced.
    fn leader(&self, term: u64, leader: RaftId);
    /// Called when `objects` are no longer served, so that their bodies can be deleted.
    fn forget(&self, objects: Vec<ObjectId>);
}

impl UnloggedSource for std::sync::Weak<dyn Observer> {
    fn open(&self, request: Vec<u8>) -> BoxFuture<'_, Option<Box<dyn ChunkSource>>> {
        Box::pin(async move { self.upgrade()?.open_unlogged(request).await })
    }
}
