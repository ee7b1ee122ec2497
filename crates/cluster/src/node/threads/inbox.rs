//! The queues of Raft's thread: requests of this node, and messages from peers.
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
    /// Put a command into the log; the answer says that the leader has it, not that it is committed.
    Propose(Bytes, ReplySender<()>),
    /// The index that a linearizable read must wait for.
    Read(ReplySender<u64>),
    /// A member asks for a serve lease.
    Ask(RaftId, Ask, ReplySender<Grant>),
    /// A member has applied the log up to this index.
    Applied(RaftId, u64),
    /// Answer when no member can serve the objects that the command at this index removed.
    Release(u64, ReplySender<()>),
    /// Change the members.
    Members(Box<ConfChangeV2>, ReplySender<()>),
    /// Hand over leadership.
    Transfer(RaftId, ReplySender<()>),
    /// A leader's snapshot message, with the fetched snapshot. The snapshot is `None` if the fetch failed.
    Snapshot(Box<(Message, Option<Verified>)>),
    /// A follower could not get the snapshot that it was offered.
    SnapshotFailed(RaftId),
    /// The catalogue's current log position, which Raft needs to offer a snapshot to a follower.
    SnapshotMade(CatalogueMark),
    /// End the thread.
    Stop,
}

/// Maximum number of requests that may wait.
const MAX_INPUTS: usize = 4096;
/// Maximum number of queued messages from peers.
const MAX_MESSAGES: usize = 4096;
const MAX_BYTES: usize = 64 << 20;

/// A message or report of a peer.
pub(crate) enum PeerInput {
    /// A Raft message whose sender was authenticated.
    Raft {
        /// The lane that the message came on.
        lane: Lane,
        /// The message.
        message: Box<Message>,
        /// A permit that charges a received message to its sender's memory budget until it is dropped.
        held: Held,
    },
    /// The peer cannot be sent to.
    Unreachable(RaftId),
}

/// The receiving side of the queues of the Raft thread.
pub(crate) struct Inbox {
    pub(crate) inputs: Receiver<DriverInput>,
    pub(crate) peers: std::sync::Arc<Ring<PeerInput>>,
}

/// The sending side of the queues of the Raft thread. Cheap to clone.
#[derive(Clone)]
pub(crate) struct InboxSender {
    inputs: Sender<DriverInput>,
    peers: std::sync::Arc<Ring<PeerInput>>,
}

/// Creates the queues of the Raft thread.
pub(crate) fn inbox(wake: ThreadWaker) -> (InboxSender, Inbox) {
    let (sender, inputs) = bounded(MAX_INPUTS);
    let peers = std::sync::Arc::new(Ring::new(MAX_MESSAGES, MAX_BYTES, move || wake.wake()));
    (InboxSender { inputs: sender, peers: peers.clone() }, Inbox { inputs, peers })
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

    /// Queues a request that must not be lost. Returns it if there is no room; `Err(None)`: the node is being stopped.
    pub(crate) fn offer(&self, input: DriverInput) -> Result<(), Option<DriverInput>> {
        self.inputs.try_send(input).map_err(|error| match error {
            TrySendError::Full(input) => Some(input),
            TrySendError::Disconnected(_) => None,
        })
    }

    /// Queues a message of a peer. Returns it if there is no room.
    pub(crate) fn arrived(&self, what: PeerInput, bytes: usize) -> Result<(), PeerInput> {
        self.peers.try_push(what, bytes)
    }
}
