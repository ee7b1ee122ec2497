//! The server side of the join protocol, run by the member that admits a new node.
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use iroh::endpoint::{Connection, SendStream, VarInt};
use straightway_wire::RequestId;

use super::wire::{self, JoinReply, WireJoinRequest, answer_to_wire, invalid, proof};
use crate::error::ClusterError;
use crate::net::close::CloseCode;
use crate::net::endpoint::node_key;
use crate::net::half_open::HandshakePermit;
use crate::net::join_service::{
    JOIN_COMMIT_TIMEOUT, JoinAnswer, JoinRefusal, JoinRequest, Joiner, MAX_ADDRESSES,
    MAX_TEXT_BYTES,
};
use crate::net::refusals::Refusal;
use crate::net::state::NetworkState;
use crate::net::ticket::{JoinRole, TicketId};

/// Reads one join request from `connection` and answers it. `handshake_permit` counts against the limit on concurrent handshakes, and is
/// released once the request has arrived.
pub(crate) async fn serve(
    shared: Arc<NetworkState>,
    connection: Connection,
    address: SocketAddr,
    handshake_permit: HandshakePermit,
) {
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(1));
    let read_timeout = shared.limits.hello;
    let request =
        tokio::time::timeout(read_timeout, accept_request(&connection, read_timeout)).await;
    let close = |code: CloseCode| connection.close(code.to_var_int(), code.to_string().as_bytes());
    let (mut send, id, request) = match request {
        Ok(Ok(request)) => request,
        Ok(Err(error)) => {
            shared.refusals.count(Refusal::Ticket, format_args!("{address}: {error}"));
            return close(CloseCode::Protocol);
        }
        Err(_) => {
            shared.refusals.count(Refusal::Ticket, format_args!("{address} said nothing"));
            return close(CloseCode::TooSlow);
        }
    };
    // Release the handshake permit now, because committing the join through Raft can be slow. The rate limiter in `gate.rs` still bounds
    // the attempts per address.
    drop(handshake_permit);
    let reply = match tokio::time::timeout(
        JOIN_COMMIT_TIMEOUT,
        handle_request(&shared, &connection, request),
    )
    .await
    {
        Ok(reply) => reply,
        Err(_) => Err(JoinRefusal::NotNow("the cluster took too long to agree".to_owned())),
    };
    let reply = match reply {
        Ok(reply) => JoinReply::Joined(answer_to_wire(&reply)),
        Err(refusal) => {
            shared.refusals.count(Refusal::Ticket, format_args!("{address}: {refusal}"));
            JoinReply::Refused(refusal)
        }
    };
    let send_response = async {
        wire::send_reply(&mut send, id, &reply).await?;
        send.finish().map_err(|error| invalid(&error))?;
        // Wait for the joining node to close the connection. If this side closed it first, the response could be lost.
        connection.closed().await;
        Ok::<_, ClusterError>(())
    };
    if tokio::time::timeout(shared.limits.hello, send_response).await.is_err() {
        close(CloseCode::TooSlow);
    }
}

async fn accept_request(
    connection: &Connection,
    read_timeout: Duration,
) -> Result<(SendStream, RequestId, WireJoinRequest), ClusterError> {
    let (send, mut receive) = connection.accept_bi().await.map_err(|error| invalid(&error))?;
    let (id, request) = wire::receive_request(&mut receive, read_timeout).await?;
    Ok((send, id, request))
}

/// Validates a join request and its proof of holding a ticket, then passes the request to the join service.
async fn handle_request(
    shared: &NetworkState,
    connection: &Connection,
    request: WireJoinRequest,
) -> Result<JoinAnswer, JoinRefusal> {
    if request.cluster.parse() != Ok(shared.node.cluster) {
        return Err(JoinRefusal::WrongCluster);
    }
    let decode_hex = |text: &str| HEXLOWER.decode(text.as_bytes()).ok();
    let ticket = decode_hex(&request.ticket).and_then(|id| id.try_into().ok()).map(TicketId);
    let ticket = ticket.ok_or(JoinRefusal::Unknown)?;
    let received_proof: Option<[u8; 32]> =
        decode_hex(&request.proof).and_then(|proof| proof.try_into().ok());
    let role = if request.voter { JoinRole::Voter } else { JoinRole::Learner };
    let key = node_key(connection.remote_id());
    let service = &shared.handlers.join;
    let grant = service.ticket(ticket).await?;
    let expected_proof = proof(connection, &grant.verifier, ticket, role, key);
    // The proofs are compared as `blake3::Hash` values, whose equality check runs in constant time.
    let (Some(expected_proof), Some(received_proof)) = (expected_proof, received_proof) else {
        return Err(JoinRefusal::BadProof);
    };
    if expected_proof != blake3::Hash::from_bytes(received_proof) || role != grant.role {
        return Err(JoinRefusal::BadProof);
    }
    if service.now_ms() >= grant.expires_ms {
        return Err(JoinRefusal::Expired);
    }
    let node = parse_joiner(request)?;
    service.join(JoinRequest { ticket, role, key, node }).await
}

fn parse_joiner(request: WireJoinRequest) -> Result<Joiner, JoinRefusal> {
    let WireJoinRequest { storage, name, addresses, mesh, http, .. } = request;
    let invalid_request = |reason: &str| JoinRefusal::Invalid(reason.to_owned());
    let is_valid_text =
        |text: &str| text.len() <= MAX_TEXT_BYTES && !text.chars().any(char::is_control);
    if !is_valid_text(&name) || !is_valid_text(&http) {
        return Err(invalid_request("its name or URL is too long, or holds control characters"));
    }
    if addresses.is_empty() || addresses.len() > MAX_ADDRESSES {
        return Err(invalid_request("it has no address, or too many"));
    }
    if addresses.iter().any(|address| address.port() == 0 || address.ip().is_unspecified()) {
        return Err(invalid_request("an address that cannot be dialled"));
    }
    let storage = storage.parse().map_err(|_| invalid_request("its storage id"))?;
    Ok(Joiner { storage, name, addresses, mesh, http })
}
