//! The queues of Raft's thread: requests of this node, and messages from peers.
use std::sync::{Arc, Weak};

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};
use raft::prelude::{ConfChangeV2, Message};
use straightway_wire::Ring;
use tokio::sync::oneshot;

use crate::catalogue::{CatalogueMark, Verified};
use crate::consensus::NotProposed;
use crate::error::ClusterError;
use crate::ids::RaftId;
use crate::lease::{Ask, Grant};
use crate::net::{Held, Lane};
use crate::node::threads::wake::ThreadWaker;

/// The channel for the answer to a request.
pub(crate) type ReplySender<T> = oneshot::Sender<Result<T, NotProposed>>;

/// A request to Raft's thread.
pub(crate) enum DriverInput {
    /// Append a command to the log. A successful reply means that the leader has accepted it, not that it is committed.
    Propose(Bytes, ReplySender<()>),
    /// Request the log index that a linearizable read must wait for.
    Read(ReplySender<u64>),
    /// A member requests a lease to serve reads locally.
    RequestLease(RaftId, Ask, ReplySender<Grant>),
    /// A member has applied the log up to this index.
    Applied(RaftId, u64),
    /// Wait for the removal at this log index to take effect everywhere. The reply is sent once no member can serve the removed objects.
    Release(u64, ReplySender<()>),
    /// Propose this change of the Raft configuration.
    ChangeMembers(Box<ConfChangeV2>, ReplySender<()>),
    /// Hand over leadership.
    TransferLeadership(RaftId, ReplySender<()>),
    /// A leader's snapshot message, with the fetched snapshot. The snapshot is `None` if the fetch failed.
    Snapshot(Box<(Message, Option<Verified>)>),
    /// A follower could not get the snapshot that it was offered.
    SnapshotFailed(RaftId),
    /// The catalogue's current log position, which Raft needs to offer a snapshot to a follower.
    SnapshotPosition(CatalogueMark),
    /// End the thread.
    Stop,
}

/// Maximum number of queued requests to the Raft thread.
const MAX_INPUTS: usize = 4096;
/// Maximum number of queued messages from peers.
const MAX_MESSAGES: usize = 4096;
/// Maximum total size in bytes of the queued messages from peers.
const MAX_BYTES: usize = 64 << 20;

/// An input from the network to the Raft thread.
pub(crate) enum PeerInput {
    /// A Raft message whose sender was authenticated.
    Raft {
        /// The kind of connection on which the message arrived.
        lane: Lane,
        /// The decoded Raft message.
        message: Box<Message>,
        /// A permit that charges a received message to its sender's memory budget until it is dropped.
        held: Held,
    },
    /// Messages to this peer could not be delivered.
    Unreachable(RaftId),
}

/// The receiving side of the queues of the Raft thread.
pub(crate) struct Inbox {
    pub(crate) inputs: Receiver<DriverInput>,
    pub(crate) peer_inputs: Arc<Ring<PeerInput>>,
}

/// The sending side of the queues of the Raft thread. Cheap to clone.
#[derive(Clone)]
pub(crate) struct InboxSender {
    inputs: Sender<DriverInput>,
    /// The queue of inputs from the network. The reference is weak, so that the queue is dropped with the Raft thread instead of staying
    /// full forever.
    peer_inputs: Weak<Ring<PeerInput>>,
}

/// Creates the queues of the Raft thread.
pub(crate) fn inbox(waker: ThreadWaker) -> (InboxSender, Inbox) {
    let (sender, inputs) = bounded(MAX_INPUTS);
    let peer_inputs = Arc::new(Ring::new(MAX_MESSAGES, MAX_BYTES, move || waker.wake()));
    (
        InboxSender { inputs: sender, peer_inputs: Arc::downgrade(&peer_inputs) },
        Inbox { inputs, peer_inputs },
    )
}

impl InboxSender {
    /// Queues a request without waiting.
    pub(crate) fn put(&self, input: DriverInput) -> Result<(), ClusterError> {
        self.inputs.try_send(input).map_err(|error| match error {
            TrySendError::Full(_) => ClusterError::Busy { what: "the queue of this node's log" },
            TrySendError::Disconnected(_) => {
                ClusterError::Stopped { reason: "is being stopped".to_owned() }
            }
        })
    }

    /// Tries to queue a request. Returns `Err(Some(input))` if the queue is full, so that the caller can retry, and `Err(None)` if the Raft
    /// thread has stopped.
    pub(crate) fn try_put(&self, input: DriverInput) -> Result<(), Option<DriverInput>> {
        self.inputs.try_send(input).map_err(|error| match error {
            TrySendError::Full(input) => Some(input),
            TrySendError::Disconnected(_) => None,
        })
    }

    /// Queues an input from the network that occupies `bytes` of memory. Returns the input as the error if the queue is full.
    /// Discards it if the Raft thread has ended.
    pub(crate) fn put_peer_input(&self, input: PeerInput, bytes: usize) -> Result<(), PeerInput> {
        self.peer_inputs.upgrade().map_or(Ok(()), |peer_inputs| peer_inputs.try_push(input, bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_asks_for_no_retry_after_the_raft_thread_has_ended() {
        let (sender, receiver) = inbox(ThreadWaker::new().0);
        let put = || sender.put_peer_input(PeerInput::Unreachable(2), MAX_BYTES);
        assert!(put().is_ok());
        assert!(put().is_err());
        drop(receiver);
        assert!(put().is_ok());
    }
}
