//! Accepts incoming connections and completes their handshakes, subject to global and per-address limits.
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use iroh::endpoint::{
    AlpnError, ConnectingError, Connection, ConnectionError, Incoming, IncomingAddr,
    TransportErrorCode,
};

use super::endpoint::{ADDRESSEE_ALPN_PREFIX, JOIN_ALPN, addressee_alpn, lane_of_alpn};
use super::gate::RateLimiter;
use super::half_open::{HandshakeLimiter, HandshakePermit};
use super::refusals::Refusal;
use super::state::NetworkState;
use super::{inbound, join};

/// The TLS alert `no_application_protocol`.
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// Accepts incoming connections until the endpoint is closed.
pub(crate) async fn accept(shared: Arc<NetworkState>) {
    let limits = &shared.limits;
    let mut rate_limiter = RateLimiter::new(limits.connections, limits.connections_each);
    let half_open = HandshakeLimiter::new(limits.half_open, limits.half_open_each);
    let local_alpn = addressee_alpn(shared.endpoint.id());
    while let Some(incoming) = shared.endpoint.accept().await {
        let IncomingAddr::Ip(address) = incoming.remote_addr() else {
            incoming.ignore();
            continue;
        };
        let protocols = offered_protocols(&incoming);
        if protocols
            .iter()
            .any(|protocol| protocol.starts_with(ADDRESSEE_ALPN_PREFIX) && *protocol != local_alpn)
        {
            incoming.ignore();
            continue;
        }
        let may_join =
            protocols.is_empty() || protocols.iter().any(|protocol| protocol == JOIN_ALPN);
        let now = Instant::now();
        let ip = address.ip();
        // Spoofed source addresses could exhaust the global connection limits, or the limits for one member's address. Require address
        // validation (a QUIC Retry) once half of any limit is used, and before counting a join attempt.
        if !incoming.remote_addr_validated()
            && (half_open.is_busy(ip) || rate_limiter.is_busy(ip, now) || may_join)
        {
            // The result can be ignored, because `retry` fails only if the address is already validated.
            drop(incoming.retry());
            continue;
        }
        if !rate_limiter.admit(ip, now) {
            shared.refusals.count(Refusal::RateLimited, format_args!("connections from {address}"));
            incoming.ignore();
            continue;
        }
        let Some(handshake_permit) = half_open.try_acquire(ip) else {
            shared.refusals.count(Refusal::HalfOpen, format_args!("a handshake with {address}"));
            incoming.refuse();
            continue;
        };
        shared.spawn(handle_incoming(Arc::clone(&shared), incoming, address, handshake_permit));
    }
}

/// Returns the ALPN protocols that the client offers. The list is empty if the TLS handshake cannot be read yet.
fn offered_protocols(incoming: &Incoming) -> Vec<Bytes> {
    let alpns = incoming.decrypt().and_then(|hello| hello.alpns());
    alpns.into_iter().flatten().map_while(Result::ok).collect()
}

/// Completes the handshake, then serves the connection as a member connection or a join request. `handshake_permit` counts the connection
/// against the limit on concurrent handshakes.
async fn handle_incoming(
    shared: Arc<NetworkState>,
    incoming: Incoming,
    address: SocketAddr,
    handshake_permit: HandshakePermit,
) {
    let handshake_result =
        tokio::time::timeout(shared.limits.hello, complete_handshake(&shared, incoming, address))
            .await;
    let connection = match handshake_result {
        Ok(Ok(connection)) => connection,
        Ok(Err(HandshakeFailure::NotMember)) => return,
        Ok(Err(HandshakeFailure::Refused(reason, cause))) => {
            shared.refusals.count(reason, format_args!("{address}: {cause}"));
            return;
        }
        Err(_) => {
            shared.refusals.count(Refusal::Handshake, format_args!("{address} was too slow"));
            return;
        }
    };
    match lane_of_alpn(connection.alpn()) {
        Some(lane) => inbound::serve(shared, lane, connection, handshake_permit).await,
        None => join::serve(shared, connection, address, handshake_permit).await,
    }
}

/// Why the handshake of an incoming connection did not complete.
enum HandshakeFailure {
    /// The `MembersOnly` hook rejected the connection and has already counted the refusal.
    NotMember,
    /// The connection was refused, and the caller must still add it to the refusal counters. The string describes the cause.
    Refused(Refusal, String),
}

impl From<ConnectionError> for HandshakeFailure {
    fn from(error: ConnectionError) -> Self {
        let reason = if is_wrong_alpn(&error) { Refusal::WrongAlpn } else { Refusal::Handshake };
        Self::Refused(reason, error.to_string())
    }
}

async fn complete_handshake(
    shared: &NetworkState,
    incoming: Incoming,
    address: SocketAddr,
) -> Result<Connection, HandshakeFailure> {
    let mut accepting = incoming.accept()?;
    let is_join = match accepting.alpn().await {
        Ok(alpn) => alpn == JOIN_ALPN,
        Err(AlpnError::ConnectionError { source, .. }) => return Err(source.into()),
        Err(error) => return Err(HandshakeFailure::Refused(Refusal::Handshake, error.to_string())),
    };
    if is_join && !shared.join_limiter.lock().admit(address.ip(), Instant::now()) {
        return Err(HandshakeFailure::Refused(Refusal::RateLimited, "attempts to join".to_owned()));
    }
    accepting.await.map_err(|error| match error {
        ConnectingError::LocallyRejected { .. } => HandshakeFailure::NotMember,
        ConnectingError::ConnectionError { source, .. } => source.into(),
        error => HandshakeFailure::Refused(Refusal::Handshake, error.to_string()),
    })
}

fn is_wrong_alpn(error: &ConnectionError) -> bool {
    match error {
        ConnectionError::TransportError(error) => {
            error.code == TransportErrorCode::crypto(NO_APPLICATION_PROTOCOL)
        }
        ConnectionError::ConnectionClosed(close) => {
            close.error_code == TransportErrorCode::crypto(NO_APPLICATION_PROTOCOL)
        }
        _ => false,
    }
}
