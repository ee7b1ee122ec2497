//! RPCs between members, over their control connections. Each member sends its requests and responses on the connection that it opened.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use straightway_wire::raft::Lane;
use straightway_wire::{LARGE_MESSAGE_THRESHOLD, RpcReply, RpcRequestView, Ticket, WireError};

use super::encoder::SERVICE;
use super::peer::Peer;
use super::queue::OutgoingMessage;
use super::refusals::Refusal;
use super::state::NetworkState;
use crate::error::ClusterError;
use crate::ids::RaftId;

/// Maximum size in bytes of an RPC request or response payload, chosen so that payload and header fit in one control frame.
pub const MAX_CALL_BYTES: usize = LARGE_MESSAGE_THRESHOLD - 512;
/// Maximum time for handling an inbound RPC, even if the caller set a longer timeout or none.
const MAX_HANDLER_TIMEOUT: Duration = Duration::from_mins(1);
/// The error message for an RPC that exceeds the concurrency limit ([`super::NetLimits::calls_answered`]).
const BUSY_MESSAGE: &str = "busy: too many calls at once";

/// Sends an RPC for `method` to a peer, and waits for the response.
pub(crate) async fn call(
    network: &NetworkState,
    peer: RaftId,
    method: &str,
    payload: Bytes,
    timeout: Duration,
) -> Result<Bytes, ClusterError> {
    let unreachable = |reason: &str| ClusterError::Unreachable { peer, reason: reason.to_owned() };
    if payload.len() > MAX_CALL_BYTES {
        let reason = format!("{} bytes where {MAX_CALL_BYTES} are allowed", payload.len());
        return Err(ClusterError::Invalid { what: "a call's argument", reason });
    }
    let Some(peer_state) = network.peer(peer) else { return Err(unreachable("it is no member")) };
    let id = network.request_ids.next_id();
    let reply = match peer_state.pending_calls.register(id) {
        Ok(reply) => reply,
        Err(WireError::Full { .. }) => {
            return Err(ClusterError::Busy { what: "the table of calls that wait for an answer" });
        }
        Err(error) => return Err(error.into()),
    };
    let deadline_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    let method = method.into();
    if !network.send(
        &peer_state,
        Lane::Control,
        OutgoingMessage::Request { id, method, payload, deadline_ms },
    ) {
        return Err(if peer_state.control().is_open() {
            ClusterError::Busy { what: "the queue of calls" }
        } else {
            unreachable("there is no connection")
        });
    }
    match tokio::time::timeout(timeout, reply).await {
        Ok(Ok(response)) if response.success() => Ok(response.payload().unwrap_or_default()),
        Ok(Ok(response)) => {
            let reason = response.error().unwrap_or("it did not say why").to_owned();
            if reason == BUSY_MESSAGE {
                return Err(ClusterError::Busy { what: "the peer" });
            }
            Err(ClusterError::Refused { reason })
        }
        Ok(Err(WireError::GivenUp { reason })) => Err(unreachable(reason)),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(ClusterError::Timeout { what: "a call to another member", waited: timeout }),
    }
}

/// Handles an RPC on a new task, so that the connection is not blocked. Returns `None` if the task was spawned and will send the response.
/// If the RPC is rejected, returns an error response for the caller to send.
pub(crate) fn spawn_handler(
    network: &Arc<NetworkState>,
    peer: &Arc<Peer>,
    request: RpcRequestView,
    ticket: Ticket,
) -> Option<RpcReply> {
    let Ok(permit) = Arc::clone(&peer.inbound_call_permits).try_acquire_owned() else {
        network.refusals.count(Refusal::Calls, format_args!("member {} calls too much", peer.id));
        return Some(RpcReply::Err(BUSY_MESSAGE.to_owned()));
    };
    if request.service() != SERVICE {
        let error = format!("there is no service `{}` here", request.service());
        return Some(RpcReply::Err(error));
    }
    let timeout =
        ticket.deadline_ms().map_or(MAX_HANDLER_TIMEOUT, |ms| Duration::from_millis(ms.into()));
    let task_network = Arc::clone(network);
    let peer = Arc::clone(peer);
    network.spawn(async move {
        let network = task_network;
        let mut stop = peer.stopped();
        let handler = network.handlers.service.call(peer.id, request.method(), request.payload());
        let reply = tokio::select! {
            _ = stop.wait_for(|stop| *stop) => return,
            outcome = tokio::time::timeout(timeout.min(MAX_HANDLER_TIMEOUT), handler) => match outcome {
                Ok(Ok(result)) if result.len() > MAX_CALL_BYTES => RpcReply::Err(format!(
                    "the answer has {} bytes where {MAX_CALL_BYTES} are allowed",
                    result.len()
                )),
                Ok(Ok(result)) => RpcReply::Ok(result),
                Ok(Err(error)) => RpcReply::Err(error),
                // The handler timed out. Send no response, because the caller has given up by now.
                Err(_) => return,
            },
        };
        let id = ticket.id();
        drop((permit, ticket));
        network.send(&peer, Lane::Control, OutgoingMessage::Response { id, reply });
    });
    None
}
