//! Handles received messages, without a socket or a clock, and without waiting.
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::compress::codec_error;
use crate::error::WireError;
use crate::frame::{Frame, encode_frame_borrowed};
use crate::header::{MessageHeader, RequestId, TraceContext};
use crate::hello::{Hello, Notice, encode_error};
use crate::kind::MessageType;
use crate::metrics::WireMetrics;
use crate::pending::Pending;
use crate::raft_sink::RaftSink;
use crate::rpc::{RpcReply, RpcRequestView, RpcResponseView, encode_response};
use crate::segments::Segments;

/// Error code for a request without an id. It cannot be answered.
pub const ERROR_NO_ID: u16 = 1;
/// Error code for an invalid payload.
pub const ERROR_PAYLOAD: u16 = 2;
/// The payload of the response to a heartbeat.
const ECHO: &[u8] = &[1];

/// A service that handles RPC requests.
pub trait RpcService: Send + Sync {
    /// Handles an RPC request from the cluster member `from`. Returns `Some` to respond at once. To respond later, return `None`, hold on
    /// to `ticket` (the request's concurrency permit), and call [`encode_response`] with the ticket's id.
    fn call(&self, from: u64, request: RpcRequestView, ticket: Ticket) -> Option<RpcReply>;
}

impl<T: RpcService + ?Sized> RpcService for Arc<T> {
    fn call(&self, from: u64, request: RpcRequestView, ticket: Ticket) -> Option<RpcReply> {
        T::call(self, from, request, ticket)
    }
}

/// A permit for one RPC request in progress. Tickets enforce the concurrency limit, so dropping one admits another request.
#[derive(Debug)]
pub struct Ticket {
    id: RequestId,
    deadline_ms: Option<u32>,
    trace: Option<TraceContext>,
    places: Arc<AtomicUsize>,
}

impl Ticket {
    /// The request's id, which the response has to carry.
    pub fn id(&self) -> RequestId {
        self.id
    }

    /// Returns the caller's remaining timeout when it sent the request, in milliseconds, if it set one.
    pub fn deadline_ms(&self) -> Option<u32> {
        self.deadline_ms
    }

    /// Returns the caller's distributed tracing context, if the request has one.
    pub fn trace(&self) -> Option<TraceContext> {
        self.trace
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.places.fetch_add(1, Ordering::AcqRel);
    }
}

/// An event that results from handling a message. The handler's caller must act on it.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event {
    /// The peer is alive.
    Alive,
    /// The peer replied to our heartbeat with this id.
    Pong(RequestId),
    /// The identity of the peer.
    Hello(Hello),
    /// The peer closes the connection.
    Closed(Notice),
    /// The peer refused one of our messages.
    PeerError(Notice),
    /// A Raft message was dropped because the receiving queue was full.
    Dropped,
    /// The [`RaftSink`] is full, and has handed this Raft message back. Stop reading from the peer until the sink accepts the message.
    Busy(Frame),
    /// A Raft message was refused because of its contents.
    Refused(WireError),
    /// A response whose request is unknown or no longer pending.
    Unmatched(RequestId),
}

/// Handles the messages of a connection by their type.
#[derive(Debug)]
pub struct RaftProtocolHandler<S, R> {
    sink: S,
    service: R,
    pending: Pending,
    metrics: Arc<WireMetrics>,
    /// Number of free slots under the concurrency limit for incoming requests.
    places: Arc<AtomicUsize>,
}

impl<S: RaftSink, R: RpcService> RaftProtocolHandler<S, R> {
    /// Creates a handler that serves at most `max_calls` of the peer's requests concurrently. `pending` holds this side's requests that
    /// await a response.
    pub fn new(
        sink: S,
        service: R,
        pending: Pending,
        max_calls: usize,
        metrics: Arc<WireMetrics>,
    ) -> Self {
        Self { sink, service, pending, metrics, places: Arc::new(AtomicUsize::new(max_calls)) }
    }

    /// Handles a message from the member `from`, and writes any response to `out` as a single frame. Returns an [`Event`] if the caller
    /// needs to act.
    ///
    /// # Errors
    /// The peer has violated the protocol. Close the connection.
    pub fn process_message_zero_copy(
        &self,
        from: u64,
        message: Frame,
        out: &mut Segments,
    ) -> Result<Option<Event>, WireError> {
        if message.header.msg_type != MessageType::Heartbeat {
            self.metrics.received(message.payload.len());
        }
        let Frame { header, payload } = message;
        if let Some(compressed) = header.compressed {
            return Err(codec_error(compressed.codec, "was not opened before it was handled"));
        }
        match header.msg_type {
            MessageType::RaftMessage => Ok(self.handle_raft(from, Frame { header, payload })),
            MessageType::Request => self.handle_request(from, &header, payload, out),
            MessageType::Response => {
                let id = header.request_id.ok_or_else(|| missing_id_error("a response"))?;
                let answer = RpcResponseView::decode(payload)?;
                Ok(self.complete_call(id, Ok(answer)))
            }
            MessageType::Heartbeat => handle_heartbeat(&header, &payload, out),
            MessageType::Error => {
                let notice = Notice::decode(&payload)?;
                let Some(id) = header.request_id else { return Ok(Some(Event::PeerError(notice))) };
                let Notice { code, text } = notice;
                Ok(self.complete_call(id, Err(WireError::Peer { code, text })))
            }
            MessageType::Hello => Hello::decode(&payload).map(|hello| Some(Event::Hello(hello))),
            MessageType::Close => {
                Notice::decode(&payload).map(|notice| Some(Event::Closed(notice)))
            }
            MessageType::StreamBegin | MessageType::StreamChunk | MessageType::StreamEnd => {
                let id = header.stream.map_or(0, |part| part.id);
                Err(WireError::Stream { id, reason: "was not put together before it was handled" })
            }
        }
    }

    fn handle_raft(&self, from: u64, message: Frame) -> Option<Event> {
        match self.sink.offer(from, message) {
            Ok(None) => None,
            Ok(Some(message)) => Some(Event::Busy(message)),
            Err(WireError::Full { .. }) => {
                self.metrics.dropped();
                Some(Event::Dropped)
            }
            Err(error) => {
                self.metrics.refused();
                Some(Event::Refused(error))
            }
        }
    }

    fn handle_request(
        &self,
        from: u64,
        header: &MessageHeader,
        payload: Bytes,
        out: &mut Segments,
    ) -> Result<Option<Event>, WireError> {
        let Some(id) = header.request_id else {
            refuse_without_id(out)?;
            return Ok(None);
        };
        let request = match RpcRequestView::decode(payload) {
            Ok(request) => request,
            Err(error) => {
                self.metrics.refused();
                encode_error(out, Some(id), ERROR_PAYLOAD, &error.to_string())?;
                return Ok(None);
            }
        };
        let reply = match self.try_acquire_ticket(id, header) {
            Some(ticket) => self.service.call(from, request, ticket),
            None => Some(RpcReply::Err("too many calls under way; try again later".to_owned())),
        };
        let Some(reply) = reply else { return Ok(None) };
        if let Err(error) = encode_response(out, id, reply) {
            encode_response(out, id, RpcReply::Err(error.to_string()))?;
        }
        Ok(None)
    }

    fn try_acquire_ticket(&self, id: RequestId, header: &MessageHeader) -> Option<Ticket> {
        let take = |free: usize| free.checked_sub(1);
        self.places.try_update(Ordering::AcqRel, Ordering::Relaxed, take).ok()?;
        let places = Arc::clone(&self.places);
        Some(Ticket { id, deadline_ms: header.deadline_ms, trace: header.trace, places })
    }

    fn complete_call(
        &self,
        id: RequestId,
        answer: Result<RpcResponseView, WireError>,
    ) -> Option<Event> {
        (!self.pending.complete(id, answer)).then_some(Event::Unmatched(id))
    }
}

/// Handles a heartbeat, and writes an echo if the heartbeat requests one.
pub(crate) fn handle_heartbeat(
    header: &MessageHeader,
    payload: &[u8],
    out: &mut Segments,
) -> Result<Option<Event>, WireError> {
    match (header.request_id, payload) {
        (None, []) => Ok(Some(Event::Alive)),
        (Some(id), []) => {
            let header = MessageHeader::new(MessageType::Heartbeat).with_request_id(id);
            encode_frame_borrowed(out, &header, ECHO)?;
            Ok(Some(Event::Alive))
        }
        (Some(id), ECHO) => Ok(Some(Event::Pong(id))),
        _ => {
            let reason = "its payload is neither empty nor an echo".to_owned();
            Err(WireError::Invalid { what: "a heartbeat", reason })
        }
    }
}

/// Tells the peer that its request lacks an id.
pub(crate) fn refuse_without_id(out: &mut Segments) -> Result<(), WireError> {
    encode_error(out, None, ERROR_NO_ID, "a request without an id cannot be answered")
}

fn missing_id_error(what: &'static str) -> WireError {
    WireError::Invalid { what, reason: "it has no id".to_owned() }
}
