//! The bounded queue of small objects for the packer.
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::durable::change::{CommitOutcome, CommitReply, ExpectedExtent};
use crate::error::CacheError;
use crate::format::extent::HeaderAnnex;
use crate::meta::ObjectMeta;
use crate::queue::{self, Receiver, Sender};
use crate::state::claim::BodyClaim;
use crate::state::rules::UploadTicket;
use crate::write::pending::PendingPart;

/// A small object on its way to the device.
#[derive(Debug)]
pub(crate) struct QueuedObject {
    /// The content of the object's extent. Boxed, because it is moved from queue to queue.
    pub(crate) content: Box<ExtentContent>,
    pub(crate) current: ExpectedExtent,
    pub(crate) upload: UploadTicket,
    pub(crate) claim: Option<BodyClaim>,
    /// When the object was queued. Its wait behind earlier objects counts as waiting for space.
    pub(super) since: Instant,
    pub(super) reply: CommitReply,
    /// The object's place in the queue. It belongs to the object until its commit, and not to its caller, who may give
    /// up earlier.
    pub(super) permit: OwnedSemaphorePermit,
}

/// The content of a small extent.
#[derive(Debug)]
pub(crate) struct ExtentContent {
    pub(crate) meta: ObjectMeta,
    pub(crate) annex: HeaderAnnex,
    pub(crate) hash: u64,
    /// The generation of the object: purges up to this one do not cover it.
    pub(crate) generation: u64,
    pub(crate) body: Bytes,
    /// The body's only part, if the packer must write it. `body` is then empty.
    pub(crate) part: Option<PendingPart>,
    /// Whether this is a new description of a stored object.
    pub(crate) renews: bool,
}

impl ExtentContent {
    /// Bytes of the body that the packer has to write.
    pub(super) fn unwritten_bytes(&self) -> usize {
        self.body.len() + self.part.as_ref().map_or(0, PendingPart::len)
    }
}

/// The sending end of the packer's queue.
#[derive(Debug)]
pub(crate) struct PackQueue {
    sender: Sender<QueuedObject>,
    permits: Arc<Semaphore>,
}

/// Limit on the small objects that wait for the packer or the committer, so that no sender blocks. With 64 KiB each, they take at most 16 MiB,
/// and four times as much if all have a pending part.
const MAX_NEEDLES: usize = 256;

impl PackQueue {
    /// Creates the queue. Returns the handle, and the receiving end that [`super::pack::run`] drains.
    pub(crate) fn new() -> (Self, Receiver<QueuedObject>) {
        let (sender, receiver) = queue::bounded(MAX_NEEDLES);
        (Self { sender, permits: Arc::new(Semaphore::new(MAX_NEEDLES)) }, receiver)
    }

    /// Stores a small object; waits until it is committed.
    pub(crate) async fn store(
        &self,
        content: Box<ExtentContent>,
        current: ExpectedExtent,
        upload: UploadTicket,
        claim: Option<BodyClaim>,
        is_urgent: bool,
    ) -> Result<CommitOutcome, CacheError> {
        let since = Instant::now();
        let permits = self.permits.clone();
        let permit = permits.acquire_owned().await.map_err(|_| CacheError::Closed)?;
        let (reply, answer) = oneshot::channel();
        let needle = QueuedObject { content, current, upload, claim, since, reply, permit };
        self.sender.send_as(needle, is_urgent).map_err(|_| CacheError::Closed)?;
        answer.await.map_err(|_| CacheError::Closed)?
    }

    /// Writes the queued objects now, instead of waiting for others to share their write.
    pub(crate) fn hurry(&self) {
        self.sender.hurry();
    }

    /// Ends the packer's thread once all queued objects are stored.
    pub(crate) fn stop(&self) {
        self.sender.close();
    }
}
