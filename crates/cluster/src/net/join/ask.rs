//! The client side of the join protocol, run by a node that wants to become a member.
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use data_encoding::HEXLOWER;
use iroh::{Endpoint, SecretKey};
use straightway_wire::RequestIds;
use tokio::time::{Instant, sleep, timeout};

use super::wire::{
    self, JoinReply, WireJoinAnswer, WireJoinRequest, answer_from_wire, invalid, proof,
};
use crate::error::ClusterError;
use crate::ids::NodeKey;
use crate::net::close::{CLOSE_TIMEOUT, CloseCode};
use crate::net::endpoint::{self, DialError, JOIN_ALPN, node_key};
use crate::net::join_service::{JOIN_COMMIT_TIMEOUT, JoinAnswer, JoinRefusal, Joiner};
use crate::net::limits::NetLimits;
use crate::net::ticket::{JoinRole, Ticket};

/// How long a join is retried while members are unreachable or have no leader. They may still be starting or holding an election.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a join is retried while members reject connections as overloaded, as happens when many nodes start together.
const OVERLOADED_TIMEOUT: Duration = Duration::from_mins(1);
/// The delay between two rounds of join attempts. It keeps this node within each member's per-address rate limit
/// ([`NetLimits::joins_each`]).
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Joins a cluster by asking each member listed in `ticket` until one admits this node. Retries for ten seconds if members are unreachable
/// or have no leader, and for a minute if they are overloaded. `bind` is the local address to connect from, and its port should be 0.
///
/// # Errors
/// [`ClusterError::Invalid`] for a ticket that is not to be used any more, [`ClusterError::Refused`] with the cluster's reason,
/// [`ClusterError::Unreachable`], [`ClusterError::Timeout`].
pub async fn join(
    bind: SocketAddr,
    secret: &SecretKey,
    ticket: &Ticket,
    joiner: &Joiner,
    now_ms: u64,
) -> Result<JoinAnswer, ClusterError> {
    ticket.check(now_ms).map_err(|error| ClusterError::Invalid {
        what: "the join ticket",
        reason: error.to_string(),
    })?;
    let limits = NetLimits::default();
    let endpoint = endpoint::bind_client(bind, secret, &limits).await?;
    let started_at = Instant::now();
    let mut max_retry_timeout = Duration::ZERO;
    let mut last_error =
        ClusterError::Unreachable { peer: 0, reason: "the ticket names no members".into() };
    loop {
        let JoinFailure { retry_timeout, error } =
            match request_join_from_any(&endpoint, secret, ticket, joiner, &limits, last_error)
                .await
            {
                Ok(response) => {
                    // Close in the background, so that joining does not wait until the peer has received the close.
                    tokio::spawn(async move { close_endpoint(&endpoint).await });
                    return answer_from_wire(response);
                }
                Err(failure) => failure,
            };
        max_retry_timeout = max_retry_timeout.max(retry_timeout);
        if retry_timeout.is_zero() || started_at.elapsed() >= max_retry_timeout {
            close_endpoint(&endpoint).await;
            return Err(error);
        }
        tracing::debug!(%error, "no member of the ticket has admitted this node yet; asking again");
        last_error = error;
        sleep(RETRY_DELAY).await;
    }
}

/// A failed attempt to join the cluster, and how long to keep retrying.
struct JoinFailure {
    /// How long to keep retrying after this error, measured from the first attempt. Zero means that the error is permanent.
    retry_timeout: Duration,
    error: ClusterError,
}

impl From<ClusterError> for JoinFailure {
    fn from(error: ClusterError) -> Self {
        Self { retry_timeout: Duration::ZERO, error }
    }
}

impl From<DialError> for JoinFailure {
    fn from(DialError { close_reason, is_silent, is_busy, reason }: DialError) -> Self {
        // If this side has already finished the handshake that a busy member aborts, it sees an ordinary close.
        let is_busy = is_busy || close_reason.is_some_and(|close| close.code == CloseCode::Done);
        // Retry if the member is overloaded, or is silent and so may still be starting. Any other refusal would only be repeated.
        let retry_timeout = match (is_busy, is_silent) {
            (true, _) => OVERLOADED_TIMEOUT,
            (false, true) => UNAVAILABLE_TIMEOUT,
            (false, false) => Duration::ZERO,
        };
        Self { retry_timeout, error: ClusterError::Unreachable { peer: 0, reason } }
    }
}

/// Sends the join request to each member in `ticket` in turn, until one accepts or permanently rejects it. `last_error` is the error from
/// the previous round, and is returned again if it is more informative than the new errors.
async fn request_join_from_any(
    endpoint: &Endpoint,
    secret: &SecretKey,
    ticket: &Ticket,
    joiner: &Joiner,
    limits: &NetLimits,
    mut last_error: ClusterError,
) -> Result<WireJoinAnswer, JoinFailure> {
    let local_key = node_key(secret.public());
    let mut retry_timeout = Duration::ZERO;
    for member in &ticket.members {
        let attempt = request_join(
            endpoint,
            member.key,
            &member.addresses,
            ticket,
            joiner,
            local_key,
            limits,
        );
        let attempt_timeout = JOIN_COMMIT_TIMEOUT + limits.hello * 2;
        let failure = match timeout(attempt_timeout, attempt).await {
            Ok(Ok(JoinReply::Joined(response))) => return Ok(response),
            Ok(Ok(JoinReply::Refused(refusal))) => {
                let retry_timeout = if matches!(refusal, JoinRefusal::NotNow(_)) {
                    UNAVAILABLE_TIMEOUT
                } else {
                    Duration::ZERO
                };
                let error = ClusterError::Refused { reason: refusal.to_string() };
                // Give up only on a permanent refusal. After `Unknown` or `NotNow`, try the next member, which may know the ticket or be
                // able to reach the leader.
                if retry_timeout.is_zero() && refusal != JoinRefusal::Unknown {
                    return Err(JoinFailure { retry_timeout, error });
                }
                JoinFailure { retry_timeout, error }
            }
            Ok(Err(failure)) => failure,
            Err(_) => JoinFailure {
                retry_timeout: UNAVAILABLE_TIMEOUT,
                error: ClusterError::Timeout { what: "joining", waited: attempt_timeout },
            },
        };
        retry_timeout = retry_timeout.max(failure.retry_timeout);
        // Prefer to report an explicit refusal, because it tells the user more than a timeout or a connection error.
        let is_refusal = |error: &ClusterError| matches!(error, ClusterError::Refused { .. });
        if is_refusal(&failure.error) || !is_refusal(&last_error) {
            last_error = failure.error;
        }
    }
    Err(JoinFailure { retry_timeout, error: last_error })
}

async fn close_endpoint(endpoint: &Endpoint) {
    let _ = timeout(CLOSE_TIMEOUT, endpoint.close()).await;
}

async fn request_join(
    endpoint: &Endpoint,
    member_key: NodeKey,
    addresses: &[SocketAddr],
    ticket: &Ticket,
    joiner: &Joiner,
    local_key: NodeKey,
    limits: &NetLimits,
) -> Result<JoinReply, JoinFailure> {
    let dial_result = endpoint::dial(endpoint, member_key, addresses, JOIN_ALPN, limits).await;
    let connection = dial_result.map_err(|error| {
        let DialError { is_silent, reason, .. } = &error;
        let message = format!("{reason} from {addresses:?} (UDP); is it running there?");
        if *is_silent { DialError { reason: message, ..error } } else { error }
    })?;
    let id = ticket.secret.id();
    let proof = proof(&connection, &ticket.secret.verifier(), id, ticket.role, local_key);
    let proof = proof.ok_or_else(|| invalid(&"TLS exports no key material"))?;
    let message = WireJoinRequest {
        cluster: ticket.cluster.to_string(),
        ticket: HEXLOWER.encode(&id.0),
        voter: ticket.role == JoinRole::Voter,
        proof: proof.to_hex().to_string(),
        storage: joiner.storage.to_string(),
        name: joiner.name.clone(),
        addresses: joiner.addresses.clone(),
        mesh: joiner.mesh,
        http: joiner.http.clone(),
    };
    let connection_error = |error: &dyn fmt::Display| {
        let close_error = connection.close_reason().map(|error| DialError::lost(&error));
        close_error.unwrap_or_else(|| DialError::other(error.to_string()))
    };
    let (mut send, mut receive) =
        connection.open_bi().await.map_err(|error| connection_error(&error))?;
    let id = RequestIds::new().map_err(ClusterError::from)?.next_id();
    wire::send_request(&mut send, id, &message).await.map_err(|error| connection_error(&error))?;
    send.finish().map_err(|error| connection_error(&error))?;
    let reply = wire::receive_reply(&mut receive, id, limits.hello).await;
    let reply = reply.map_err(|error| connection_error(&error))?;
    connection.close(CloseCode::Done.to_var_int(), b"");
    Ok(reply)
}
