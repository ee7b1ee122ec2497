//! The messages between a node that joins and the member that it asks.
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use iroh::endpoint::{Connection, RecvStream, SendStream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use straightway_wire::io::read_message_with;
use straightway_wire::{
    IoConfig, Limits, MessageType, RequestId, RpcRequest, RpcResponse, Segments, ZeroCopyMessage,
    write_message_zero_copy,
};

use crate::error::ClusterError;
use crate::ids::{NodeKey, RaftId};
use crate::net::endpoint::export_key;
use crate::net::join_service::{JOIN_COMMIT_TIMEOUT, JoinAnswer, JoinRefusal};
use crate::net::members::{MemberAddress, MemberAddressJson};
use crate::net::ticket::{JoinRole, TicketId};

const LABEL: &[u8] = b"straightway join 1";
/// Maximum length of a request or answer in bytes.
const MAX_BYTES: u32 = 64 << 10;
/// The RPC service name of a join request.
const SERVICE: &str = "join";
/// The RPC method name of a join request.
const METHOD: &str = "join";

#[derive(Serialize, Deserialize)]
pub(super) struct WireJoinRequest {
    pub(super) cluster: String,
    pub(super) ticket: String,
    pub(super) voter: bool,
    pub(super) proof: String,
    pub(super) storage: String,
    pub(super) name: String,
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) mesh: Option<SocketAddr>,
    pub(super) http: String,
}

#[derive(Serialize, Deserialize)]
pub(super) struct WireJoinAnswer {
    cluster: String,
    raft_id: RaftId,
    members: Vec<MemberAddressJson>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum JoinReply {
    Joined(WireJoinAnswer),
    Refused(JoinRefusal),
}

/// Computes the MAC by which a joining node proves that it holds the ticket. `verifier` is the MAC key, derived from the ticket's secret.
/// The MAC is bound to this TLS session, so it cannot be replayed.
pub(super) fn proof(
    connection: &Connection,
    verifier: &[u8; 32],
    ticket: TicketId,
    role: JoinRole,
    key: NodeKey,
) -> Option<blake3::Hash> {
    let material = export_key(connection, LABEL, &ticket.0)?;
    let mut mac = blake3::Hasher::new_keyed(verifier);
    mac.update(&material).update(&[u8::from(role == JoinRole::Voter)]).update(&key.0);
    Some(mac.finalize())
}

pub(super) fn invalid(reason: &dyn fmt::Display) -> ClusterError {
    ClusterError::Invalid { what: "a request to join, or its answer", reason: reason.to_string() }
}

/// Sends `join_request`. The response must carry the same request `id`.
pub(super) async fn send_request(
    stream: &mut SendStream,
    id: RequestId,
    join_request: &WireJoinRequest,
) -> Result<(), ClusterError> {
    let payload = serde_json::to_vec(join_request).map_err(|error| invalid(&error))?;
    let request = RpcRequest { service: SERVICE.to_owned(), method: METHOD.to_owned(), payload };
    let mut body = Segments::default();
    request.encode(&mut body)?;
    write(stream, MessageType::Request, id, &body.finish().concat()).await
}

/// Sends the response to the join request `id`.
pub(super) async fn send_reply(
    stream: &mut SendStream,
    id: RequestId,
    reply: &JoinReply,
) -> Result<(), ClusterError> {
    let payload = serde_json::to_vec(reply).map_err(|error| invalid(&error))?;
    let error = match reply {
        JoinReply::Joined(_) => None,
        JoinReply::Refused(refusal) => Some(refusal.to_string()),
    };
    let response = RpcResponse { success: error.is_none(), payload: Some(payload), error };
    let mut body = Segments::default();
    response.encode(&mut body);
    write(stream, MessageType::Response, id, &body.finish().concat()).await
}

async fn write(
    stream: &mut SendStream,
    kind: MessageType,
    id: RequestId,
    payload: &[u8],
) -> Result<(), ClusterError> {
    let message = ZeroCopyMessage::new_borrowed(kind, Some(id), payload);
    write_message_zero_copy(stream, &message).await.map_err(|error| invalid(&error))
}

/// Receives a join request and its request ID. `read_timeout` limits each read from the stream.
pub(super) async fn receive_request(
    stream: &mut RecvStream,
    read_timeout: Duration,
) -> Result<(RequestId, WireJoinRequest), ClusterError> {
    let (id, payload) = read(stream, MessageType::Request, read_timeout, read_timeout).await?;
    let request = RpcRequest::decode(&payload).map_err(|error| invalid(&error))?;
    if (request.service.as_str(), request.method.as_str()) != (SERVICE, METHOD) {
        let RpcRequest { service, method, .. } = request;
        return Err(invalid(&format_args!("a call of `{service}.{method}`")));
    }
    Ok((id, from_json(&request.payload)?))
}

/// Waits for the response to the join request `id`. `read_timeout` is the timeout for each read from the stream. The response may take an
/// extra `JOIN_COMMIT_TIMEOUT` to start, because the cluster must commit the join first.
pub(super) async fn receive_reply(
    stream: &mut RecvStream,
    id: RequestId,
    read_timeout: Duration,
) -> Result<JoinReply, ClusterError> {
    let (response_id, payload) =
        read(stream, MessageType::Response, read_timeout, JOIN_COMMIT_TIMEOUT + read_timeout)
            .await?;
    if response_id != id {
        return Err(invalid(&"an answer to another request"));
    }
    let response = RpcResponse::decode(&payload).map_err(|error| invalid(&error))?;
    match (response.payload, response.error) {
        (Some(payload), _) => from_json(&payload),
        (None, Some(error)) => Err(invalid(&error)),
        (None, None) => Err(invalid(&"an answer without a result")),
    }
}

/// Reads a stream's only message, which must be of type `kind`, and returns its request ID and payload. `idle_timeout` is the timeout for
/// the message to start, and `read_timeout` is the timeout for each read after that.
async fn read(
    stream: &mut RecvStream,
    kind: MessageType,
    read_timeout: Duration,
    idle_timeout: Duration,
) -> Result<(RequestId, Bytes), ClusterError> {
    let limits = Limits::for_messages(MAX_BYTES);
    let config = IoConfig { limits, timeout: read_timeout, idle: Some(idle_timeout) };
    let (header, payload) =
        read_message_with(stream, &config).await.map_err(|error| invalid(&error))?;
    match header.request_id {
        Some(id) if header.msg_type == kind => Ok((id, payload)),
        Some(_) => Err(invalid(&format_args!("a {:?} instead of a {kind:?}", header.msg_type))),
        None => Err(invalid(&format_args!("a {:?} without an id", header.msg_type))),
    }
}

fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ClusterError> {
    serde_json::from_slice(bytes).map_err(|error| invalid(&error))
}

pub(super) fn answer_to_wire(response: &JoinAnswer) -> WireJoinAnswer {
    WireJoinAnswer {
        cluster: response.cluster.to_string(),
        raft_id: response.raft_id,
        members: response.members.iter().map(MemberAddressJson::from).collect(),
    }
}

pub(super) fn answer_from_wire(response: WireJoinAnswer) -> Result<JoinAnswer, ClusterError> {
    let member = |member| MemberAddress::try_from(member).map_err(|error| invalid(&error));
    Ok(JoinAnswer {
        cluster: response.cluster.parse().map_err(|error| invalid(&error))?,
        raft_id: response.raft_id,
        members: response.members.into_iter().map(member).collect::<Result<_, ClusterError>>()?,
    })
}
