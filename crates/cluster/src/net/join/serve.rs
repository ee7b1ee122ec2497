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

/// Reads one join request from `connection` and answers it. `shaking` counts against the limit on concurrent handshakes, and is released
/// once the request has arrived.
pub(crate) async fn serve(
    shared: Arc<NetworkState>,
    connection: Connection,
    address: SocketAddr,
    shaking: HandshakePermit,
) {
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(1));
    let step = shared.limits.hello;
    let asked = tokio::time::timeout(step, accept_request(&connection, step)).await;
    let close = |code: CloseCode| connection.close(code.to_var_int(), code.to_string().as_bytes());
    let (mut send, id, asked) = match asked {
        Ok(Ok(asked)) => asked,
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
    drop(shaking);
    let answer = match tokio::time::timeout(
        JOIN_COMMIT_TIMEOUT,
        handle_request(&shared, &connection, asked),
    )
    .await
    {
        Ok(answer) => answer,
        Err(_) => Err(JoinRefusal::NotNow("the cluster took too long to agree".to_owned())),
    };
    let answer = match answer {
        Ok(answer) => JoinReply::Joined(answer_to_wire(&answer)),
        Err(refusal) => {
            shared.refusals.count(Refusal::Ticket, format_args!("{address}: {refusal}"));
            JoinReply::Refused(refusal)
        }
    };
    let send_answer = async {
        wire::send_reply(&mut send, id, &answer).await?;
        send.finish().map_err(|error| invalid(&error))?;
        // Wait for the joining node to close the connection. If this side closed it first, the response could be lost.
        connection.closed().await;
        Ok::<_, ClusterError>(())
    };
    if tokio::time::timeout(shared.limits.hello, send_answer).await.is_err() {
        close(CloseCode::TooSlow);
    }
}

async fn accept_request(
    connection: &Connection,
    step: Duration,
) -> Result<(SendStream, RequestId, WireJoinRequest), ClusterError> {
    let (send, mut receive) = connection.accept_bi().await.map_err(|error| invalid(&error))?;
    let (id, asked) = wire::receive_request(&mut receive, step).await?;
    Ok((send, id, asked))
}

/// Validates a join request and its proof of holding a ticket, then passes the request to the join service.
async fn handle_request(
    shared: &NetworkState,
    connection: &Connection,
    asked: WireJoinRequest,
) -> Result<JoinAnswer, JoinRefusal> {
    if asked.cluster.parse() != Ok(shared.node.cluster) {
        return Err(JoinRefusal::WrongCluster);
    }
    let unhex = |text: &str| HEXLOWER.decode(text.as_bytes()).ok();
    let ticket = unhex(&asked.ticket).and_then(|id| id.try_into().ok()).map(TicketId);
    let ticket = ticket.ok_or(JoinRefusal::Unknown)?;
    let shown: Option<[u8; 32]> = unhex(&asked.proof).and_then(|proof| proof.try_into().ok());
    let role = if asked.voter { JoinRole::Voter } else { JoinRole::Learner };
    let key = node_key(connection.remote_id());
    let service = &shared.handlers.join;
    let grant = service.ticket(ticket).await?;
    let expected = proof(connection, &grant.verifier, ticket, role, key);
    // The proofs are compared as `blake3::Hash` values, whose equality check runs in constant time.
    let (Some(expected), Some(shown)) = (expected, shown) else {
        return Err(JoinRefusal::BadProof);
    };
    if expected != blake3::Hash::from_bytes(shown) || role != grant.role {
        return Err(JoinRefusal::BadProof);
    }
    if service.now_ms() >= grant.expires_ms {
        return Err(JoinRefusal::Expired);
    }
    let node = parse_joiner(asked)?;
    service.join(JoinRequest { ticket, role, key, node }).await
}

fn parse_joiner(asked: WireJoinRequest) -> Result<Joiner, JoinRefusal> {
    let WireJoinRequest { storage, name, addresses, mesh, http, .. } = asked;
    let bad = |what: &str| JoinRefusal::Invalid(what.to_owned());
    let plain = |text: &str| text.len() <= MAX_TEXT_BYTES && !text.chars().any(char::is_control);
    if !plain(&name) || !plain(&http) {
        return Err(bad("its name or URL is too long, or holds control characters"));
    }
    if addresses.is_empty() || addresses.len() > MAX_ADDRESSES {
        return Err(bad("it has no address, or too many"));
    }
    if addresses.iter().any(|address| address.port() == 0 || address.ip().is_unspecified()) {
        return Err(bad("an address that cannot be dialled"));
    }
    let storage = storage.parse().map_err(|_| bad("its storage id"))?;
    Ok(Joiner { storage, name, addresses, mesh, http })
}
