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
    handler: RaftProtocolHandler<Arc<LaneInbox>, PeerRpcHandler>,
    /// A buffer for the encoded responses that `handler` produces synchronously. They are queued for sending as one unit.
    response_buffer: Segments,
}

impl Dispatcher {
    pub(crate) fn new(shared: &Arc<NetworkState>, peer: &Arc<Peer>, lane: Lane) -> Self {
        let buffer_bytes = AtomicUsize::new(0);
        let inbox =
            LaneInbox { shared: Arc::clone(shared), peer: Arc::clone(peer), lane, buffer_bytes };
        let inbox = Arc::new(inbox);
        let calls = PeerRpcHandler(Arc::clone(shared), Arc::clone(peer));
        // Set this per-connection RPC limit one above the service's limit, so that the service rejects excess calls first. The service
        // counts the calls on all of the peer's connections, and gives a reason when it refuses one.
        let max_calls = shared.limits.calls_answered.saturating_add(1);
        let pending_calls = peer.pending_calls.clone();
        let metrics = Arc::clone(&shared.wire_metrics);
        let handler =
            RaftProtocolHandler::new(Arc::clone(&inbox), calls, pending_calls, max_calls, metrics);
        Self { inbox, handler, response_buffer: Segments::new(usize::MAX) }
    }

    /// Handles a received message. Waits while the node's queue is full, which applies backpressure to the peer.
    ///
    /// `buffer_bytes` is the size in bytes of the receive buffer behind the frame's payload. Any slice of the payload keeps that whole
    /// buffer alive.
    pub(crate) async fn dispatch(
        &mut self,
        frame: Frame,
        buffer_bytes: usize,
    ) -> Result<(), ConnectionRefusal> {
        let LaneInbox { shared, peer, lane, buffer_bytes: inbox_buffer_bytes } = &*self.inbox;
        inbox_buffer_bytes.store(buffer_bytes, Ordering::Relaxed);
        let kind = frame.header.msg_type;
        let is_allowed = match kind {
            MessageType::RaftMessage
            | MessageType::Heartbeat
            | MessageType::Close
            | MessageType::Error => true,
            MessageType::Request | MessageType::Response => *lane == Lane::Control,
            _ => false,
        };
        if !is_allowed {
            let reason = format!("a {kind:?} is not allowed on the {lane:?} lane");
            return Err(ConnectionRefusal::new(Refusal::Message, CloseCode::Protocol, reason));
        }
        let event =
            self.handler.process_message_zero_copy(peer.id, frame, &mut self.response_buffer)?;
        if !self.response_buffer.is_empty() {
            let frames = self.response_buffer.finish().first_mut().map(std::mem::take);
            self.response_buffer.clear();
            if let (Some(frames), Some(out_lane)) = (frames, peer.out_lane(*lane)) {
                // Copy the response frames, because `self.response_buffer` reuses its buffer.
                let frames = Bytes::copy_from_slice(&frames);
                let is_heartbeat = kind == MessageType::Heartbeat;
                // The response is dropped if the send queue is full. The drop is not reported, because it does not mean that the peer is
                // unreachable.
                out_lane.enqueue(if is_heartbeat {
                    OutgoingMessage::Echo(frames)
                } else {
                    OutgoingMessage::Frames(frames)
                });
            }
        }
        match event {
            Some(Event::Busy(frame)) => {
                let reservation = self.inbox.reserve(memory_of(&frame.payload)).await;
                let reservation =
                    reservation.ok_or_else(|| ConnectionRefusal::uncounted(CloseCode::Stopping))?;
                self.inbox.decode_and_queue(frame, reservation).map_err(|error| {
                    shared.wire_metrics.refused();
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
                if let Some(out_lane) = peer.out_lane(*lane) {
                    out_lane.record_echo(id);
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
    buffer_bytes: AtomicUsize,
}

/// A reservation for one inbound message: a queue slot, and the message's size ([`memory_of`]) from the peer's memory budget.
struct InboxReservation<'a> {
    memory_permit: Held,
    queue_slot: mpsc::Permit<'a, Inbound>,
}

impl LaneInbox {
    /// Returns how much of the peer's memory budget a message takes: `bytes`, capped at the whole budget.
    fn permits_for(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.clamp(1, self.shared.limits.max_inbound_bytes(self.lane)))
            .unwrap_or(u32::MAX)
    }

    /// Reserves memory and a queue slot for a message without waiting. Returns `None` if either is unavailable.
    fn try_reserve(&self, bytes: usize) -> Option<InboxReservation<'_>> {
        let permit_count = self.permits_for(bytes);
        let memory_permit = Arc::clone(self.peer.inbound_budget(self.lane))
            .try_acquire_many_owned(permit_count)
            .ok()?;
        Some(InboxReservation {
            memory_permit: Held::new(memory_permit),
            queue_slot: self.shared.inbound.try_reserve().ok()?,
        })
    }

    /// Waits to reserve memory and a queue slot for a message. Returns `None` if the node is stopping.
    async fn reserve(&self, bytes: usize) -> Option<InboxReservation<'_>> {
        let permit_count = self.permits_for(bytes);
        let memory_permit = Arc::clone(self.peer.inbound_budget(self.lane))
            .acquire_many_owned(permit_count)
            .await
            .ok()?;
        Some(InboxReservation {
            memory_permit: Held::new(memory_permit),
            queue_slot: self.shared.inbound.reserve().await.ok()?,
        })
    }

    /// Decodes a Raft message and queues it for the node. Fails if its sender, recipient or type does not match this connection.
    fn decode_and_queue(
        &self,
        frame: Frame,
        reservation: InboxReservation<'_>,
    ) -> Result<(), WireError> {
        let peer = self.peer.id;
        let lane = self.lane;
        let local_id = self.shared.node.raft_id;
        let len = frame.payload.len();
        let invalid_error = |reason| WireError::Invalid { what: "a Raft message", reason };
        let mut message = deserialize_raft_message_fast(frame.payload)?;
        if message.from != peer || message.to != local_id {
            return Err(invalid_error(format!(
                "it is from {} to {}, on the connection of {peer} to {local_id}",
                message.from, message.to
            )));
        }
        let kind = message.get_msg_type();
        // `MsgSnapshot` only announces a snapshot in place of log entries, so it arrives on the connection for entries. The snapshot's data
        // is transferred separately.
        let expected_lane =
            if kind == RaftType::MsgSnapshot { Some(Lane::Append) } else { lane_of(kind) };
        if expected_lane != Some(lane) {
            return Err(invalid_error(format!("a {kind:?} is not allowed on the {lane:?} lane")));
        }
        // Copy the context (a short ID for a linearizable read), so that it does not keep the whole frame in memory.
        if !message.context.is_empty() {
            count_copied(message.context.len(), Reason::Gather);
            message.context = Bytes::copy_from_slice(&message.context);
        }
        // Only entries and snapshot data point into the receive buffer. A message with neither does not keep that buffer alive.
        let snapshot_len = message.get_snapshot().data.len();
        let borrows_buffer = snapshot_len > 0 || !message.get_entries().is_empty();
        let frame_bytes =
            if borrows_buffer { self.buffer_bytes.load(Ordering::Relaxed) } else { len };
        let message = Box::new(message);
        let InboxReservation { memory_permit, queue_slot } = reservation;
        queue_slot.send(Inbound::Raft { peer, lane, message, frame_bytes, held: memory_permit });
        Ok(())
    }
}

impl RaftSink for LaneInbox {
    fn deliver(&self, from: u64, message: Frame) -> Result<(), WireError> {
        let rejected_frame = self.offer(from, message)?;
        rejected_frame
            .map_or(Ok(()), |_| Err(WireError::Full { what: "the node's queue of messages" }))
    }

    /// Tries to queue `message` without waiting. Capacity is reserved before decoding, so a message that does not fit is returned
    /// unchanged.
    fn offer(&self, _: u64, message: Frame) -> Result<Option<Frame>, WireError> {
        let reservation = self.try_reserve(memory_of(&message.payload));
        let Some(reservation) = reservation else { return Ok(Some(message)) };
        self.decode_and_queue(message, reservation).map(|()| None)
    }
}

/// Handles the RPCs from one member.
struct PeerRpcHandler(Arc<NetworkState>, Arc<Peer>);

impl RpcService for PeerRpcHandler {
    fn call(&self, _: u64, request: RpcRequestView, ticket: Ticket) -> Option<RpcReply> {
        rpc::spawn_handler(&self.0, &self.1, request, ticket)
    }
}
