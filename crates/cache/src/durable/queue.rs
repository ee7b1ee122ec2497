//! The bounded queue of changes for the committer.
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::durable::change::{CommitOutcome, CommitReply, IndexChange};
use crate::durable::journal::{Journal, ResumePoint};
use crate::error::CacheError;
use crate::queue::{self, Receiver, Sender};
use crate::segment::reserve::PinnedReservation;

/// An index change that waits for the commit thread.
pub(crate) struct QueuedChange {
    pub(super) change: IndexChange,
    pub(super) reply: CommitReply,
    /// Prevents the disk space of the newly written data from being reclaimed before the index points to it.
    pub(super) held_space: Option<PinnedReservation>,
    /// The permit that bounds the queue length. Held here rather than by the caller, because the caller may be cancelled while the change
    /// is still queued.
    _permit: Option<OwnedSemaphorePermit>,
}

/// A handle to the committer, the thread that journals and applies index changes. Holds the queue's sender and the journal position.
#[derive(Debug)]
pub(crate) struct Committer {
    sender: Sender<QueuedChange>,
    permits: Arc<Semaphore>,
    pub(crate) journal: Journal,
}

impl QueuedChange {
    /// Wraps a change for the commit queue. The caller's `permit` is held until the change is processed, which limits how many changes the
    /// caller can queue.
    pub(crate) fn new(
        change: IndexChange,
        held_space: PinnedReservation,
        reply: CommitReply,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        Self { change, reply, held_space: Some(held_space), _permit: Some(permit) }
    }

    pub(crate) fn fail(self, error: CacheError) {
        drop(self.reply.send(Err(error)));
    }

    /// Wraps an internally generated change whose result is discarded.
    pub(super) fn without_reply(change: IndexChange) -> Self {
        Self { change, reply: oneshot::channel().0, held_space: None, _permit: None }
    }
}

impl std::fmt::Debug for QueuedChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.change.fmt(f)
    }
}

/// Maximum number of pending index changes from [`Committer::commit`] and [`Committer::commit_all`].
const MAX_PENDING_CHANGES: usize = 1024;
/// Maximum number of changes that [`Committer::commit_batch_blocking`] queues at a time. Less than the queue's capacity, so that network
/// threads do not block on a full queue.
const MAX_SUBMIT_BATCH: usize = 256;

impl Committer {
    /// Creates the queue. Returns the handle, and the receiving end that [`super::commit::run`] drains.
    pub(crate) fn new(epoch: u64, resume: &ResumePoint) -> (Self, CommitQueue) {
        // Make the queue twice as large as the number of permits, because background threads queue changes without a permit.
        let (sender, receiver) = queue::bounded(2 * MAX_PENDING_CHANGES);
        let journal = Journal::new(epoch, resume);
        let permits = Arc::new(Semaphore::new(MAX_PENDING_CHANGES));
        (Self { sender, permits, journal }, CommitQueue(receiver))
    }

    /// Commits an index change, and waits until it is journaled and visible to lookups. Also waits for a flush if the change needs one, as
    /// an overwrite or a client's removal does.
    ///
    /// A queued change happens even if the caller drops this future.
    pub(crate) async fn commit(
        &self,
        change: IndexChange,
        held_space: Option<PinnedReservation>,
    ) -> Result<CommitOutcome, CacheError> {
        let permits = self.permits.clone();
        let permit = permits.acquire_owned().await.map_err(|_| CacheError::Closed)?;
        let (reply, reply_rx) = oneshot::channel();
        self.enqueue(QueuedChange { change, reply, held_space, _permit: Some(permit) })?;
        reply_rx.await.map_err(|_| CacheError::Closed)?
    }

    /// Commits `changes` in as few batches as possible, and waits until they are visible to lookups. Returns the first error. Pass at most
    /// 64 changes.
    pub(crate) async fn commit_all(&self, changes: Vec<IndexChange>) -> Result<(), CacheError> {
        let permit_count = u32::try_from(changes.len()).unwrap_or(u32::MAX);
        // Acquire all permits at once. Callers that acquired them one by one could each hold a few, and deadlock.
        let permits = self.permits.clone().acquire_many_owned(permit_count).await;
        let mut permits = permits.map_err(|_| CacheError::Closed)?;
        let mut receivers = Vec::with_capacity(changes.len());
        for change in changes {
            let (reply, reply_rx) = oneshot::channel();
            self.enqueue(QueuedChange {
                change,
                reply,
                held_space: None,
                _permit: permits.split(1),
            })?;
            receivers.push(reply_rx);
        }
        for reply_rx in receivers {
            reply_rx.await.map_err(|_| CacheError::Closed)??;
        }
        Ok(())
    }

    /// Commits an index change, blocking the thread until it is journaled and visible to lookups.
    pub(crate) fn commit_blocking(
        &self,
        change: IndexChange,
        held_space: Option<PinnedReservation>,
    ) -> Result<CommitOutcome, CacheError> {
        let (reply, reply_rx) = oneshot::channel();
        self.submit(change, held_space, reply)?;
        reply_rx.blocking_recv().map_err(|_| CacheError::Closed)?
    }

    /// Queues several changes together, so that they can be committed in one batch. If the commit thread has stopped, their reply channels
    /// are dropped.
    pub(crate) fn submit_all(&self, changes: Vec<QueuedChange>) {
        self.sender.send_all(changes);
    }

    /// Commits changes in their order and in as few batches as possible, from a thread that may block. Returns whether
    /// each one took effect.
    pub(crate) fn commit_batch_blocking(
        &self,
        changes: Vec<(IndexChange, Option<PinnedReservation>)>,
    ) -> Vec<bool> {
        let outcomes = self.try_commit_batch_blocking(changes);
        outcomes.into_iter().map(|outcome| outcome.unwrap_or(false)).collect()
    }

    /// Like [`Self::commit_batch_blocking`], but returns the error of each change that has failed.
    pub(crate) fn try_commit_batch_blocking(
        &self,
        changes: Vec<(IndexChange, Option<PinnedReservation>)>,
    ) -> Vec<Result<bool, CacheError>> {
        let mut results = Vec::with_capacity(changes.len());
        let mut changes = changes.into_iter().peekable();
        while changes.peek().is_some() {
            let batch = changes.by_ref().take(MAX_SUBMIT_BATCH).map(|(change, held_space)| {
                let (reply, reply_rx) = oneshot::channel();
                (QueuedChange { change, reply, held_space, _permit: None }, reply_rx)
            });
            let (queued_changes, receivers): (Vec<_>, Vec<_>) = batch.unzip();
            self.sender.send_all(queued_changes);
            for reply_rx in receivers {
                let outcome = reply_rx.blocking_recv().unwrap_or(Err(CacheError::Closed));
                results.push(outcome.map(|committed| committed.applied));
            }
        }
        results
    }

    /// Ends the committer's thread once all queued changes are done.
    pub(crate) fn stop(&self) {
        self.sender.close();
    }

    /// Queues a change whose outcome is sent to `reply`. Blocks while the queue is full.
    pub(crate) fn submit(
        &self,
        change: IndexChange,
        held_space: Option<PinnedReservation>,
        reply: CommitReply,
    ) -> Result<(), CacheError> {
        self.enqueue(QueuedChange { change, reply, held_space, _permit: None })
    }

    fn enqueue(&self, change: QueuedChange) -> Result<(), CacheError> {
        self.sender.send(change).map_err(|_| CacheError::Closed)
    }
}

/// The receiving end of the queue of index changes, drained by the commit thread.
#[derive(Debug)]
pub(crate) struct CommitQueue(pub(super) Receiver<QueuedChange>);

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Otherwise, callers that give up could fill the queue, and the next one would block its thread.
    #[test]
    fn queued_changes_keep_their_permits_when_the_caller_gives_up() {
        let resume = ResumePoint {
            head: 1,
            oldest_needed_block: 1,
            replay_start: 1,
            checkpoint_number: 1,
            has_gap: false,
            lacks_copy: false,
            has_lost_changes: false,
        };
        let (committer, queue) = Committer::new(1, &resume);
        let change = || IndexChange::RemoveParts(Vec::new());
        assert!(committer.commit(change(), None).now_or_never().is_none());
        let several = vec![change(), change(), change()];
        assert!(committer.commit_all(several).now_or_never().is_none());
        assert_eq!(committer.permits.available_permits(), MAX_PENDING_CHANGES - 4);
        for left in (0..4).rev() {
            drop(queue.0.recv());
            assert_eq!(committer.permits.available_permits(), MAX_PENDING_CHANGES - left);
        }
    }
}
