//! The QUIC endpoint for connections between members. It uses no relay servers or address lookup services.
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use iroh::endpoint::{
    AckFrequencyConfig, AfterHandshakeOutcome, ConnectOptions, Connection, ConnectionError,
    EndpointHooks, IdleTimeout, QuicTransportConfig, Side, TransportErrorCode, VarInt, presets,
};
use iroh::{Endpoint, EndpointAddr, PublicKey, RelayMode, SecretKey};
use straightway_wire::raft::Lane;

use super::close::{CloseCode, CloseReason};
use super::limits::NetLimits;
use super::members::MemberTable;
use super::refusals::{Refusal, RefusalCounters};
use crate::error::ClusterError;
use crate::ids::NodeKey;

/// The ALPN protocol name that a new node uses to join with a ticket.
pub(crate) const JOIN_ALPN: &[u8] = b"straightway/join/1";

/// All traffic classes (lanes). Each has a separate connection to a peer.
pub(crate) const LANES: [Lane; 3] = [Lane::Control, Lane::Append, Lane::Bulk];

/// Returns the ALPN protocol name for `lane`. The name includes the protocol version.
pub(crate) fn alpn(lane: Lane) -> &'static [u8] {
    match lane {
        Lane::Control => b"straightway/ctl/1",
        Lane::Append => b"straightway/append/1",
        Lane::Bulk => b"straightway/bulk/1",
    }
}

pub(crate) fn lane_of_alpn(protocol: &[u8]) -> Option<Lane> {
    LANES.into_iter().find(|lane| alpn(*lane) == protocol)
}

/// The prefix of an extra ALPN name by which a client says which node it wants to reach. The name is only read from the handshake, and is
/// never selected as the protocol.
pub(crate) const ADDRESSEE_ALPN_PREFIX: &[u8] = b"straightway/to/";

/// Builds an extra ALPN name that identifies the node being dialled, so that other nodes can ignore the handshake. This is needed because
/// the QUIC library tries every address that a peer has ever had and uses the first responder. An old address may now belong to another
/// member.
pub(crate) fn addressee_alpn(key: PublicKey) -> Vec<u8> {
    [ADDRESSEE_ALPN_PREFIX, &blake3::derive_key("straightway addressee 1", key.as_bytes())[..8]]
        .concat()
}

/// The flow-control window of one stream, in bytes. It must stay below 3 MiB. The QUIC library closes a connection if a stream's buffer has
/// over 1024 gaps, and counts buffered packets as gaps. A slow reader can reach that limit with a 3 MiB window.
const STREAM_WINDOW: u32 = 1 << 20;
/// The connection-level flow-control window, in bytes, for connections that carry Raft messages and RPCs.
const LANE_WINDOW: u32 = 4 << 20;
/// The connection-level flow-control window, in bytes, for connections that carry objects and snapshots.
pub(crate) const BULK_WINDOW: u32 = 16 << 20;

/// The initial round-trip time estimate. With the QUIC library's default of a third of a second, a lost first packet would be retransmitted
/// only after a second.
const INITIAL_RTT: Duration = Duration::from_millis(50);

/// Builds the QUIC transport settings. Initially the peer may open only one unidirectional stream. The limit on bidirectional streams is
/// raised later for transfers and joins.
fn build_transport_config(
    limits: &NetLimits,
    side: Side,
    receive_window: u32,
    send_window: u32,
) -> QuicTransportConfig {
    let idle_timeout = IdleTimeout::try_from(limits.idle).ok();
    // Delay QUIC's keep-alive until after the application's own ping, and by a different amount on each side. If these timers expired
    // together, each would send a packet.
    let delay = limits.keep_alive / if side == Side::Client { 8 } else { 4 };
    // Ask for immediate ACKs, except when sending objects. Responses use a separate connection, so a delayed ACK could not be piggybacked
    // on them and would only wake both sides again.
    let mut immediate_acks = AckFrequencyConfig::default();
    immediate_acks.ack_eliciting_threshold(VarInt::from_u32(0));
    let sends_objects = send_window == BULK_WINDOW;
    QuicTransportConfig::builder()
        .ack_frequency_config((!sends_objects).then_some(immediate_acks))
        .max_idle_timeout(idle_timeout)
        .keep_alive_interval(limits.keep_alive.saturating_add(delay))
        .initial_rtt(INITIAL_RTT)
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(receive_window))
        .send_window(u64::from(send_window))
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(1))
        .datagram_receive_buffer_size(None)
        .build()
}

/// Accepts connections from members, and from nodes that ask to join.
#[derive(Debug)]
struct MembersOnly {
    members: Arc<MemberTable>,
    refusals: Arc<RefusalCounters>,
}

impl EndpointHooks for MembersOnly {
    async fn after_handshake<'a>(&'a self, connection: &'a Connection) -> AfterHandshakeOutcome {
        // Skip the membership check for join requests and outbound connections. Dialling has already authenticated the peer by its key.
        if connection.side() == Side::Client || connection.alpn() == JOIN_ALPN {
            return AfterHandshakeOutcome::accept();
        }
        let key = node_key(connection.remote_id());
        if self.members.contains(key) {
            return AfterHandshakeOutcome::accept();
        }
        self.refusals.count(Refusal::Stranger, format_args!("{key} is no member"));
        AfterHandshakeOutcome::Reject {
            error_code: CloseCode::NotAMember.to_var_int(),
            reason: CloseCode::NotAMember.to_string().into_bytes(),
        }
    }
}

/// Converts the QUIC library's public key into a [`NodeKey`].
pub(crate) fn node_key(key: PublicKey) -> NodeKey {
    NodeKey(*key.as_bytes())
}

/// Binds a member's QUIC endpoint, which accepts connections from members and from nodes that ask to join.
pub(crate) async fn bind(
    address: SocketAddr,
    secret: &SecretKey,
    limits: &NetLimits,
    members: Arc<MemberTable>,
    refusals: Arc<RefusalCounters>,
) -> Result<Endpoint, ClusterError> {
    let alpns = LANES.map(alpn).into_iter().chain([JOIN_ALPN]);
    let builder = Endpoint::builder(presets::Minimal)
        .secret_key(secret.clone())
        .alpns(alpns.map(<[u8]>::to_vec).collect())
        // Use the large send window, because this node sends requested objects over the connections that it accepts.
        .transport_config(build_transport_config(limits, Side::Server, LANE_WINDOW, BULK_WINDOW))
        .hooks(MembersOnly { members, refusals });
    bind_to(builder, address).await
}

/// Binds a QUIC endpoint for outbound connections only.
pub(crate) async fn bind_client(
    address: SocketAddr,
    secret: &SecretKey,
    limits: &NetLimits,
) -> Result<Endpoint, ClusterError> {
    let builder = Endpoint::builder(presets::Minimal)
        .secret_key(secret.clone())
        .transport_config(build_transport_config(limits, Side::Client, LANE_WINDOW, LANE_WINDOW));
    bind_to(builder, address).await
}

async fn bind_to(
    builder: iroh::endpoint::Builder,
    address: SocketAddr,
) -> Result<Endpoint, ClusterError> {
    let bind_error = |reason: String| ClusterError::Config {
        what: format!("cannot listen for the cluster on {address} (UDP): {reason}"),
    };
    let builder = builder
        .relay_mode(RelayMode::Disabled)
        .clear_address_lookup()
        .clear_ip_transports()
        .bind_addr(address)
        .map_err(|error| bind_error(error.to_string()))?;
    Box::pin(builder.bind()).await.map_err(|error| bind_error(format!("{error:#}")))
}

/// The reason why a connection attempt to a peer failed.
#[derive(Debug)]
pub(crate) struct DialError {
    /// The peer's reason for closing, if it was reached.
    pub(crate) close_reason: Option<CloseReason>,
    /// Whether nothing answered at the peer's address, for example because the peer has not started yet.
    pub(crate) is_silent: bool,
    /// Whether the peer aborted the handshake, which it does when its limits on new connections are exceeded.
    pub(crate) is_busy: bool,
    pub(crate) reason: String,
}

impl DialError {
    pub(crate) fn lost(error: &ConnectionError) -> Self {
        let close_reason = CloseReason::from_error(error);
        let reason = match &close_reason {
            Some(close_reason) => close_reason.reason.clone(),
            None => error.to_string(),
        };
        let is_silent = matches!(error, ConnectionError::TimedOut | ConnectionError::Reset);
        let is_busy = matches!(error, ConnectionError::ConnectionClosed(close)
            if [TransportErrorCode::CONNECTION_REFUSED, TransportErrorCode::APPLICATION_ERROR].contains(&close.error_code));
        Self { close_reason, is_silent, is_busy, reason }
    }

    /// Why the peer refused the connection, if it did.
    pub(crate) fn refusal(&self) -> Option<&CloseReason> {
        self.close_reason.as_ref().filter(|close_reason| {
            !matches!(
                close_reason.code,
                CloseCode::Done | CloseCode::Stopping | CloseCode::Superseded
            )
        })
    }

    fn no_response(reason: String) -> Self {
        Self { close_reason: None, is_silent: true, is_busy: false, reason }
    }

    pub(crate) fn other(reason: impl Into<String>) -> Self {
        Self { close_reason: None, is_silent: false, is_busy: false, reason: reason.into() }
    }
}

/// Connects to the node with the public key `key` at any of `addresses`, using the ALPN name `protocol`.
pub(crate) async fn dial(
    endpoint: &Endpoint,
    key: NodeKey,
    addresses: &[SocketAddr],
    protocol: &[u8],
    limits: &NetLimits,
) -> Result<Connection, DialError> {
    let key =
        PublicKey::from_bytes(&key.0).map_err(|_| DialError::other("its key is no Ed25519 key"))?;
    let address = addresses.iter().fold(EndpointAddr::new(key), |endpoint_addr, socket_addr| {
        endpoint_addr.with_ip_addr(*socket_addr)
    });
    let is_bulk = protocol == alpn(Lane::Bulk);
    let window = if is_bulk { BULK_WINDOW } else { LANE_WINDOW };
    let options = ConnectOptions::new().with_transport_config(build_transport_config(
        limits,
        Side::Client,
        window,
        window,
    ));
    let options = options.with_additional_alpns(
        lane_of_alpn(protocol).map(|_| addressee_alpn(key)).into_iter().collect(),
    );
    let attempt = async {
        let connecting = endpoint
            .connect_with_opts(address, protocol, options)
            .await
            .map_err(|error| DialError::other(format!("{error:#}")))?;
        connecting.await.map_err(|error| match error {
            iroh::endpoint::ConnectingError::ConnectionError { source, .. } => {
                DialError::lost(&source)
            }
            other => DialError::other(format!("{other:#}")),
        })
    };
    // Box the future, because the QUIC library's futures are large.
    match tokio::time::timeout(limits.dial, Box::pin(attempt)).await {
        Ok(attempt) => attempt,
        Err(_) => Err(DialError::no_response(format!("no answer within {:?}", limits.dial))),
    }
}

/// Exports keying material from the connection's TLS session. Only the two endpoints can compute it.
pub(crate) fn export_key(
    connection: &Connection,
    label: &[u8],
    context: &[u8],
) -> Option<[u8; 32]> {
    let mut key = [0; 32];
    connection.export_keying_material(&mut key, label, context).ok()?;
    Some(key)
}

/// Returns the round-trip time of the network path that the QUIC connection currently uses.
pub(crate) fn round_trip(connection: &Connection) -> Option<Duration> {
    let paths = connection.paths();
    let selected = paths.iter().find(iroh::endpoint::Path::is_selected);
    selected.or_else(|| paths.iter().next()).map(|path| path.rtt())
}
