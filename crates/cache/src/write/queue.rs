//! The bounded queue that feeds the packer, the thread that writes small objects in batches.
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::durable::change::{CommitOutcome, CommitReply, ExpectedExtent};
use crate::error::CacheError;
use crate::format::extent::HeaderExtras;
use crate::meta::ObjectMeta;
use crate::queue::{self, Receiver, Sender};
use crate::state::claim::PartsGuard;
use crate::state::rules::UploadPurgeGuard;
use crate::write::pending::PendingPart;

/// A small object that is queued to be written to disk.
#[derive(Debug)]
pub(crate) struct QueuedObject {
    /// The metadata and body to write. Boxed, so that moving the object between queues is cheap.
    pub(crate) content: Box<ExtentContent>,
    pub(crate) expected_extent: ExpectedExtent,
    pub(crate) upload: UploadPurgeGuard,
    pub(crate) parts_guard: Option<PartsGuard>,
    /// When the object was queued. Time spent in the queue counts towards the timeout for finding space.
    pub(super) queued_at: Instant,
    pub(super) reply: CommitReply,
    /// The permit that bounds the queue's length. It is stored here instead of with the caller, so that a cancelled store still counts
    /// until it is committed.
    pub(super) permit: OwnedSemaphorePermit,
}

/// The data for one small-object write: the metadata, and the body unless that is stored separately in parts.
#[derive(Debug)]
pub(crate) struct ExtentContent {
    pub(crate) meta: ObjectMeta,
    pub(crate) extras: HeaderExtras,
    pub(crate) hash: u64,
    /// The value of the cache's purge counter when the object's upload began. Only later purges apply to the object.
    pub(crate) generation: u64,
    pub(crate) body: Bytes,
    /// A single-part body that has disk space but is not written yet. It is written in the same batch as the metadata. If this is set,
    /// `body` is empty.
    pub(crate) part: Option<PendingPart>,
    /// Whether this write only replaces the metadata of a stored object.
    pub(crate) is_renewal: bool,
}

impl ExtentContent {
    /// Number of body bytes still to be written to disk.
    pub(super) fn unwritten_bytes(&self) -> usize {
        self.body.len() + self.part.as_ref().map_or(0, PendingPart::len)
    }
}

/// The sending end of the queue to the packer (the small-object writer).
#[derive(Debug)]
pub(crate) struct PackQueue {
    sender: Sender<QueuedObject>,
    permits: Arc<Semaphore>,
}

/// Maximum number of small objects waiting to be written or committed. It sizes both the semaphore and the queue, so a sender with a permit
/// never blocks. Queued bodies take at most 16 MiB (64 KiB each), or 64 MiB if each is a batched 256 KiB part.
const MAX_QUEUED_OBJECTS: usize = 256;

impl PackQueue {
    /// Creates the queue. Returns the handle, and the receiving end that [`super::pack::run`] drains.
    pub(crate) fn new() -> (Self, Receiver<QueuedObject>) {
        let (sender, receiver) = queue::bounded(MAX_QUEUED_OBJECTS);
        (Self { sender, permits: Arc::new(Semaphore::new(MAX_QUEUED_OBJECTS)) }, receiver)
    }

    /// Queues a small object for writing, and waits until it is committed. The commit applies only if the key's index entry still matches
    /// `expected_extent`. If `is_urgent`, the writer thread does not wait for a larger batch.
    pub(crate) async fn store(
        &self,
        content: Box<ExtentContent>,
        expected_extent: ExpectedExtent,
        upload: UploadPurgeGuard,
        parts_guard: Option<PartsGuard>,
        is_urgent: bool,
    ) -> Result<CommitOutcome, CacheError> {
        let queued_at = Instant::now();
        let permits = self.permits.clone();
        let permit = permits.acquire_owned().await.map_err(|_| CacheError::Closed)?;
        let (reply, receiver) = oneshot::channel();
        let object = QueuedObject {
            content,
            expected_extent,
            upload,
            parts_guard,
            queued_at,
            reply,
            permit,
        };
        self.sender.send_with_urgency(object, is_urgent).map_err(|_| CacheError::Closed)?;
        receiver.await.map_err(|_| CacheError::Closed)?
    }

    /// Makes the writer thread write the queued objects now, instead of waiting for a larger batch.
    pub(crate) fn end_batch_wait(&self) {
        self.sender.end_batch_wait();
    }

    /// Closes the queue. The writer thread exits once it has stored all queued objects.
    pub(crate) fn stop(&self) {
        self.sender.close();
    }
}
