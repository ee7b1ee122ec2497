//! How the program is notified of what the cluster has agreed on.
use bytes::Bytes;

use crate::catalogue::{Event, PurgeScope};
use crate::ids::{ObjectId, RaftId};
use crate::store::BoxFuture;
use crate::transfer::{ChunkSource, UnloggedSource};

/// Is notified of everything that the cluster has agreed on, on every node, in commit order. Called on the applying thread, so it must
/// not block.
pub trait Observer: std::fmt::Debug + Send + Sync + 'static {
    /// Reports an event, with its log index.
    fn event(&self, index: u64, event: &Event);
    /// Called before a purge is applied on this node. Must durably remove all matching data that the node stores outside the catalogue. May
    /// block.
    fn purging(&self, index: u64, scope: PurgeScope, value: &str) {
        let _ = (index, scope, value);
    }
    /// Like [`Self::purging`], for [`crate::Cluster::purge_softly`]: the data may stay if it is marked stale.
    #[doc(hidden)]
    fn purging_softly(&self, index: u64, scope: PurgeScope, value: &str) {
        self.purging(index, scope, value);
    }
    /// Called with the data from [`crate::Cluster::append`] before its entry is applied. If the entry also has a purge, [`Self::purging`]
    /// is not called. The same index may be delivered again after a crash. May block.
    #[doc(hidden)]
    fn attached(&self, index: u64, attachment: &[u8]) {
        let _ = (index, attachment);
    }

    /// Like [`Self::purging`], but called before a snapshot is installed. The skipped log entries may contain any purge.
    fn skipping(&self, index: u64) {
        let _ = index;
    }
    /// Whether the node stores, or is about to store, data for `key` outside the catalogue. Called on a runtime thread.
    fn keeps<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool> {
        let _ = key;
        Box::pin(std::future::ready(false))
    }
    /// Answers [`crate::Cluster::ask`], with at most [`crate::net::MAX_CALL_BYTES`]. The future is dropped when the asking member gives up.
    #[doc(hidden)]
    fn answer<'a>(&'a self, question: &'a [u8]) -> BoxFuture<'a, Result<Bytes, String>> {
        let _ = question;
        Box::pin(std::future::ready(Err("this member answers no questions".to_owned())))
    }
    /// Answers [`crate::Cluster::pull_unlogged`], within ten seconds. Returns `None` if there is no such data here.
    #[doc(hidden)]
    fn open_unlogged(&self, question: Vec<u8>) -> BoxFuture<'_, Option<Box<dyn ChunkSource>>> {
        let _ = question;
        Box::pin(std::future::ready(None))
    }

    /// Called after a snapshot was installed. The events of the skipped log entries are never reported.
    fn skipped(&self);
    /// This member follows another leader, or the same one in another term. Not in order with the events: called on a thread of the
    /// runtime, and only for the last of several quick changes.
    fn leader(&self, term: u64, leader: RaftId);
    /// These objects are not served any more, and their bytes can be deleted.
    fn forget(&self, objects: Vec<ObjectId>);
}

impl UnloggedSource for std::sync::Weak<dyn Observer> {
    fn open(&self, question: Vec<u8>) -> BoxFuture<'_, Option<Box<dyn ChunkSource>>> {
        Box::pin(async move { self.upgrade()?.open_unlogged(question).await })
    }
}
