//! Queues that pass received Raft messages to the thread or task that runs Raft.
use std::sync::Arc;

use raft::prelude::Message;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{Sender, UnboundedSender};

use crate::error::WireError;
use crate::frame::Frame;
use crate::raft::{deserialize_raft_message_fast, memory_of};
use crate::ring::Ring;

const QUEUE_FULL: WireError = WireError::Full { what: "the queue of Raft messages" };

/// A destination of Raft messages.
pub trait RaftSink: Send + Sync {
    /// Delivers a Raft message received from the member `from`.
    ///
    /// # Errors
    /// [`WireError::Full`] if there is no room; Raft will send the message again. Any other error refuses the message for
    /// good.
    fn deliver(&self, from: u64, message: Frame) -> Result<(), WireError>;

    /// Delivers a Raft message from the member `from`, with backpressure. A full sink may hand the message back as `Ok(Some(message))`, and
    /// the handler then reports `Event::Busy`. The default implementation calls [`RaftSink::deliver`].
    ///
    /// # Errors
    /// As [`RaftSink::deliver`].
    fn offer(&self, from: u64, message: Frame) -> Result<Option<Frame>, WireError> {
        self.deliver(from, message).map(|()| None)
    }
}

impl<T: RaftSink + ?Sized> RaftSink for Arc<T> {
    fn deliver(&self, from: u64, message: Frame) -> Result<(), WireError> {
        T::deliver(self, from, message)
    }

    fn offer(&self, from: u64, message: Frame) -> Result<Option<Frame>, WireError> {
        T::offer(self, from, message)
    }
}

/// Queues messages for the Raft thread. A message's whole frame counts against the ring's byte limit, because the decoded entries keep that
/// frame in memory.
impl RaftSink for Ring<(u64, Message)> {
    fn deliver(&self, from: u64, message: Frame) -> Result<(), WireError> {
        let bytes = memory_of(&message.payload);
        let message = deserialize_raft_message_fast(message.payload)?;
        self.try_push((from, message), bytes).map_err(|_| QUEUE_FULL)
    }
}

/// A channel to the task that owns Raft. It limits the number of messages, whereas a [`Ring`] also limits their bytes.
impl RaftSink for Sender<(u64, Message)> {
    fn deliver(&self, from: u64, message: Frame) -> Result<(), WireError> {
        let permit = self.try_reserve().map_err(|error| match error {
            TrySendError::Full(()) => QUEUE_FULL,
            TrySendError::Closed(()) => WireError::NoReceiver,
        })?;
        permit.send((from, deserialize_raft_message_fast(message.payload)?));
        Ok(())
    }
}

/// Queues messages on an unbounded channel. Use it only with trusted peers, because a peer can fill the channel faster than Raft drains it.
impl RaftSink for UnboundedSender<(u64, Message)> {
    fn deliver(&self, from: u64, message: Frame) -> Result<(), WireError> {
        let message = deserialize_raft_message_fast(message.payload)?;
        self.send((from, message)).map_err(|_| WireError::NoReceiver)
    }
}
