//! Dispatches the messages received from a member: Raft messages go to the node's queue, and RPCs go to the RPC service.
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use raft::prelude::MessageType as RaftType;
use straightway_buffer::{Reason, count_copied};
use straightway_wire::raft::{Lane, deserialize_raft_message_fast, lane_of, memory_of};
use straightway_wire::{
    Event, Frame, MessageType, RaftProtocolHandler, RaftSink, RpcReply, RpcRequestView, RpcService,
    Segments, Ticket, WireError,
};
use tokio::sync::mpsc;

use super::close::CloseCode;
use super::peer::Peer;
use super::queue::OutgoingMessage;
use super::refusals::Refusal;
use super::refused::ConnectionRefusal;
use super::rpc;
use super::state::{Held, Inbound, NetworkState};

/// Handles the messages that arrive on one inbound connection from a member.
pub(crate) struct Dispatcher {
    inbox: Arc<LaneInbox>,
    handler: RaftProtocolHandler<Arc<LaneInbox>, Calls>,
    /// A buffer for the encoded responses that `handler` produces synchronously. They are queued for sending as one unit.
    out: Segments,
}

impl Dispatcher {
    pub(crate) fn new(shared: &Arc<NetworkState>, peer: &Arc<Peer>, lane: Lane) -> Self {
        let kept = AtomicUsize::new(0);
        let inbox = LaneInbox { shared: Arc::clone(shared), peer: Arc::clone(peer), lane, kept };
        let inbox = Arc::new(inbox);
        let calls = Calls(Arc::clone(shared), Arc::clone(peer));
        // Set this per-connection RPC limit one above the service's limit, so that the service rejects excess calls first. The service
        // counts the calls on all of the peer's connections, and gives a reason when it refuses one.
        let max_calls = shared.limits.calls_answered.saturating_add(1);
        let pending = peer.calls.clone();
        let metrics = Arc::clone(&shared.wire);
        let handler =
            RaftProtocolHandler::new(Arc::clone(&inbox), calls, pending, max_calls, metrics);
        Self { inbox, handler, out: Segments::new(usize::MAX) }
    }

    /// Handles a received message. Waits while the node's queue is full, which applies backpressure to the peer.
    ///
    /// `kept` is the size in bytes of the receive buffer behind the frame's payload. Any slice of the payload keeps that whole buffer
    /// alive.
    pub(crate) async fn dispatch(
        &mut self,
        frame: Frame,
        kept: usize,
    ) -> Result<(), ConnectionRefusal> {
        let LaneInbox { shared, peer, lane, kept: of_frame } = &*self.inbox;
        of_frame.store(kept, Ordering::Relaxed);
        let kind = frame.header.msg_type;
        let placed = match kind {
            MessageType::RaftMessage
            | MessageType::Heartbeat
            | MessageType::Close
            | MessageType::Error => true,
            MessageType::Request | MessageType::Response => *lane == Lane::Control,
            _ => false,
        };
        if !placed {
            let text = format!("a {kind:?} is not allowed on the {lane:?} lane");
            return Err(ConnectionRefusal::new(Refusal::Message, CloseCode::Protocol, text));
        }
        let event = self.handler.process_message_zero_copy(peer.id, frame, &mut self.out)?;
        if !self.out.is_empty() {
            let frames = self.out.finish().first_mut().map(std::mem::take);
            self.out.clear();
            if let (Some(frames), Some(out)) = (frames, peer.out_lane(*lane)) {
                // Copy the response frames, because `self.out` reuses its buffer.
                let frames = Bytes::copy_from_slice(&frames);
                let alive = kind == MessageType::Heartbeat;
                // The response is dropped if the send queue is full. The drop is not reported, because it does not mean that the peer is
                // unreachable.
                out.put(if alive {
                    OutgoingMessage::Echo(frames)
                } else {
                    OutgoingMessage::Frames(frames)
                });
            }
        }
        match event {
            Some(Event::Busy(frame)) => {
                let room = self.inbox.reserve(memory_of(&frame.payload)).await;
                let room = room.ok_or_else(|| ConnectionRefusal::uncounted(CloseCode::Stopping))?;
                self.inbox.decode_and_queue(frame, room).map_err(|error| {
                    shared.wire.refused();
                    protocol_refusal(&error)
                })
            }
            Some(Event::Refused(error)) => Err(protocol_refusal(&error)),
            Some(Event::Closed(notice) | Event::PeerError(notice)) => {
                tracing::info!(
                    peer = peer.id,
                    notice.code,
                    notice.text,
                    "a member reported an error or closed the connection"
                );
                Ok(())
            }
            Some(Event::Pong(id)) => {
                if let Some(out) = peer.out_lane(*lane) {
                    out.record_echo(id);
                }
                Ok(())
            }
            // The remaining events need no action: they are pings, and responses to abandoned RPCs.
            _ => Ok(()),
        }
    }
}

fn protocol_refusal(error: &WireError) -> ConnectionRefusal {
    ConnectionRefusal::new(Refusal::RaftMessage, CloseCode::Protocol, error.to_string())
}

/// Passes the Raft messages from one inbound connection to the node's queue.
struct LaneInbox {
    shared: Arc<NetworkState>,
    peer: Arc<Peer>,
    lane: Lane,
    /// The size in bytes of the receive buffer behind the current frame. Any slice of the frame keeps that whole buffer alive. The size is
    /// passed on with the decoded message. It is not charged to the peer's memory budget, because most messages hold no slice and would be
    /// greatly overcharged.
    kept: AtomicUsize,
}

/// A reservation for one inbound message: a queue slot, and the message's size ([`memory_of`]) from the peer's memory budget.
struct Room<'a> {
    held: Held,
    place: mpsc::Permit<'a, Inbound>,
}

impl LaneInbox {
    /// Returns how much of the peer's memory budget a message takes: `bytes`, capped at the whole budget.
    fn permits_for(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.clamp(1, self.shared.limits.max_inbound_bytes(self.lane)))
            .unwrap_or(u32::MAX)
    }

    /// Reserves memory and a queue slot for a message without waiting. Returns `None` if either is unavailable.
    fn try_reserve(&self, bytes: usize) -> Option<Room<'_>> {
        let share = self.permits_for(bytes);
        let held =
            Arc::clone(self.peer.inbound_budget(self.lane)).try_acquire_many_owned(share).ok()?;
        Some(Room { held: Held::new(held), place: self.shared.inbound.try_reserve().ok()? })
    }

    /// Waits to reserve memory and a queue slot for a message. Returns `None` if the node is stopping.
    async fn reserve(&self, bytes: usize) -> Option<Room<'_>> {
        let share = self.permits_for(bytes);
        let held =
            Arc::clone(self.peer.inbound_budget(self.lane)).acquire_many_owned(share).await.ok()?;
        Some(Room { held: Held::new(held), place: self.shared.inbound.reserve().await.ok()? })
    }

    /// Decodes a Raft message and queues it for the node. Fails if its sender, recipient or type does not match this connection.
    fn decode_and_queue(&self, frame: Frame, room: Room<'_>) -> Result<(), WireError> {
        let peer = self.peer.id;
        let lane = self.lane;
        let me = self.shared.node.raft_id;
        let len = frame.payload.len();
        let wrong = |reason| WireError::Invalid { what: "a Raft message", reason };
        let mut message = deserialize_raft_message_fast(frame.payload)?;
        if message.from != peer || message.to != me {
            return Err(wrong(format!(
                "it is from {} to {}, on the connection of {peer} to {me}",
                message.from, message.to
            )));
        }
        let kind = message.get_msg_type();
        // `MsgSnapshot` only announces a snapshot in place of log entries, so it arrives on the connection for entries. The snapshot's data
        // is transferred separately.
        let expected =
            if kind == RaftType::MsgSnapshot { Some(Lane::Append) } else { lane_of(kind) };
        if expected != Some(lane) {
            return Err(wrong(format!("a {kind:?} is not allowed on the {lane:?} lane")));
        }
        // Copy the context (a short ID for a linearizable read), so that it does not keep the whole frame in memory.
        if !message.context.is_empty() {
            count_copied(message.context.len(), Reason::Gather);
            message.context = Bytes::copy_from_slice(&message.context);
        }
        // Only entries and snapshot data point into the receive buffer. A message with neither does not keep that buffer alive.
        let snapshot = message.get_snapshot().data.len();
        let slices = snapshot > 0 || !message.get_entries().is_empty();
        let frame_bytes = if slices { self.kept.load(Ordering::Relaxed) } else { len };
        let message = Box::new(message);
        let Room { held, place } = room;
        place.send(Inbound::Raft { peer, lane, message, frame_bytes, held });
        Ok(())
    }
}

impl RaftSink for LaneInbox {
    fn deliver(&self, from: u64, message: Frame) -> Result<(), WireError> {
        let left = self.offer(from, message)?;
        left.map_or(Ok(()), |_| Err(WireError::Full { what: "the node's queue of messages" }))
    }

    /// Tries to queue `message` without waiting. Capacity is reserved before decoding, so a message that does not fit is returned
    /// unchanged.
    fn offer(&self, _: u64, message: Frame) -> Result<Option<Frame>, WireError> {
        let room = self.try_reserve(memory_of(&message.payload));
        let Some(room) = room else { return Ok(Some(message)) };
        self.decode_and_queue(message, room).map(|()| None)
    }
}

/// Handles the RPCs from one member.
struct Calls(Arc<NetworkState>, Arc<Peer>);

impl RpcService for Calls {
    fn call(&self, _: u64, request: RpcRequestView, ticket: Ticket) -> Option<RpcReply> {
        rpc::spawn_handler(&self.0, &self.1, request, ticket)
    }
}
