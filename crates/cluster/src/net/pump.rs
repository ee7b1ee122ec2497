//! The task that maintains an outbound connection to a peer and sends its queued messages.
use std::sync::Arc;
use std::time::{Duration, Instant};

use iroh::endpoint::{Connection, ConnectionError, SendStream, WriteError};
use straightway_wire::raft::Lane;
use straightway_wire::{QUIC_CUT, Segments, WireError, encode_hello};
use tokio::sync::watch;

use super::backoff::Backoff;
use super::close::CloseCode;
use super::encoder::{EncodedMessage, Encoder};
use super::endpoint::{self, DialError};
use super::lane::{OutLane, add};
use super::peer::Peer;
use super::queue::OutgoingMessage;
use super::silence::next_ping_delay;
use super::state::NetworkState;
use crate::timer::steady_time;

/// The reconnect backoff is reset after a connection has lasted this long.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(1);

/// Number of consecutive unanswered connection attempts after which this node closes the peer's inbound control connection. The QUIC
/// library keeps dialling a peer's last address as long as any connection to that peer exists. Closing the connection lets it find a peer
/// that has restarted at another address.
const MAX_UNANSWERED_DIALS: u32 = 3;

/// The reason why an outbound connection ended or could not be opened.
#[derive(Debug)]
enum DisconnectReason {
    /// An immediate reconnect was requested, because the peer has restarted or changed its addresses.
    RedialRequested,
    Failed(DialError),
}

impl From<ConnectionError> for DisconnectReason {
    fn from(error: ConnectionError) -> Self {
        Self::Failed(DialError::lost(&error))
    }
}

impl From<WriteError> for DisconnectReason {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::ConnectionLost(error) => error.into(),
            other => Self::Failed(DialError::other(other.to_string())),
        }
    }
}

/// Maintains the outbound connection for `lane` and sends its queued messages, until the node stops or the peer is removed.
pub(crate) async fn run(network: Arc<NetworkState>, peer: Arc<Peer>, lane: Lane) {
    let Some(out_lane) = peer.out_lane(lane) else { return };
    let limits = &network.limits;
    let seed = network.node.raft_id.rotate_left(32) ^ peer.id ^ (network.node.boot << 16);
    let mut backoff = Backoff::new(limits.redial_first, limits.redial_most, seed);
    let mut redial = out_lane.redial.subscribe();
    let mut stop = peer.stopped();
    let mut unanswered_dials = 0_u32;
    loop {
        let dial = async {
            peer.until_needed(lane).await;
            dial_with_hello(&network, &peer, lane).await
        };
        let dial_result = tokio::select! {
            _ = stop.wait_for(|stop| *stop) => break,
            changed = redial.changed() => {
                // The peer has just become reachable, or has moved. Earlier dials may have been lost, so the next one is not delayed.
                backoff.reset();
                if changed.is_err() {
                    break;
                }
                continue;
            }
            dial_result = dial => dial_result.map_err(DisconnectReason::Failed),
        };
        let loss_reason = match dial_result {
            Ok((connection, stream)) => {
                unanswered_dials = 0;
                let connected_at = Instant::now();
                out_lane.mark_connected(&connection);
                *peer.exported_key.lock() = None;
                // Discard earlier reconnect requests, because this new connection satisfies them.
                redial.mark_unchanged();
                network.report_connected(&peer, lane);
                let loss_reason = tokio::select! {
                    _ = stop.wait_for(|stop| *stop) => {
                        connection.close(CloseCode::Stopping.to_var_int(), CloseCode::Stopping.to_string().as_bytes());
                        break;
                    }
                    loss_reason = pump(&network, &peer, out_lane, &connection, stream, &mut redial) => loss_reason,
                };
                connection.close(CloseCode::Superseded.to_var_int(), b"");
                if connected_at.elapsed() >= BACKOFF_RESET_AFTER {
                    backoff.reset();
                    out_lane.clear_refusal();
                }
                loss_reason
            }
            Err(loss_reason) => {
                let peer_responded = matches!(
                    &loss_reason,
                    DisconnectReason::Failed(DialError { close_reason: Some(_), .. })
                );
                unanswered_dials =
                    if peer_responded { 0 } else { unanswered_dials.saturating_add(1) };
                if lane == Lane::Control
                    && unanswered_dials > 0
                    && unanswered_dials.is_multiple_of(MAX_UNANSWERED_DIALS)
                {
                    peer.close_inbound(
                        lane,
                        CloseCode::Superseded,
                        "it is not reached the other way",
                    );
                }
                loss_reason
            }
        };
        out_lane.mark_disconnected();
        match loss_reason {
            DisconnectReason::RedialRequested => {
                backoff.reset();
                network.report_lost(&peer, lane, out_lane, &DisconnectReason::REDIAL_REQUESTED);
                continue;
            }
            DisconnectReason::Failed(loss_reason) => {
                network.report_lost(&peer, lane, out_lane, &loss_reason);
            }
        }
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => break,
            changed = redial.changed() => {
                backoff.reset();
                if changed.is_err() {
                    break;
                }
            }
            () = out_lane.address_discovered.notified() => {}
            () = tokio::time::sleep(backoff.next_delay()) => {}
        }
    }
    out_lane.mark_disconnected();
}

impl DisconnectReason {
    const REDIAL_REQUESTED: DialError =
        DialError { close_reason: None, is_silent: false, is_busy: false, reason: String::new() };
}

/// Connects to the peer for `lane` and sends the hello. Returns the connection and its send stream.
pub(crate) async fn dial_with_hello(
    network: &NetworkState,
    peer: &Peer,
    lane: Lane,
) -> Result<(Connection, SendStream), DialError> {
    let limits = &network.limits;
    let addresses = peer.addresses();
    let connection =
        endpoint::dial(&network.endpoint, peer.key, &addresses, endpoint::alpn(lane), limits)
            .await?;
    let send_hello = async {
        let mut stream = connection.open_uni().await.map_err(|error| DialError::lost(&error))?;
        let mut hello = Segments::new(QUIC_CUT);
        encode_hello(&mut hello, &network.hello(lane))
            .map_err(|error| DialError::other(error.to_string()))?;
        stream.write_all_chunks(hello.finish()).await.map_err(|error| match error {
            WriteError::ConnectionLost(error) => DialError::lost(&error),
            other => DialError::other(other.to_string()),
        })?;
        Ok(stream)
    };
    match tokio::time::timeout(limits.dial, send_hello).await {
        Ok(result) => result.map(|stream| (connection, stream)),
        Err(_) => Err(DialError::other(format!("it took no hello within {:?}", limits.dial))),
    }
}

/// Sends queued messages in batches until the connection is lost, and pings the peer while idle. Messages queued during a write form the
/// next batch.
async fn pump(
    network: &NetworkState,
    peer: &Peer,
    out_lane: &OutLane,
    connection: &Connection,
    stream: SendStream,
    redial: &mut watch::Receiver<u64>,
) -> DisconnectReason {
    let limits = &network.limits;
    let hello = network.hello(out_lane.lane);
    let encoder = Encoder::new(hello.max_message);
    let mut writer =
        Writer { out_lane, stream, redial, encoder, pending_stats: PendingSendStats::default() };
    let mut batch = Vec::with_capacity(64);
    let mut overtaking = Vec::new();
    let goes_first = network.node.raft_id < peer.id;
    loop {
        out_lane.drain_into(&mut batch, limits.batch_bytes);
        if batch.is_empty() {
            tokio::select! {
                () = out_lane.wake.notified() => {}
                error = connection.closed() => return error.into(),
                _ = writer.redial.changed() => return DisconnectReason::RedialRequested,
                () = wait_until_ping_due(out_lane, limits.keep_alive, goes_first) => {
                    let id = network.request_ids.next_id();
                    // Send the ping even if an earlier one is still unanswered, because its QUIC acknowledgement shows that the peer is
                    // alive.
                    out_lane.try_start_ping(id);
                    if writer.encoder.ping(id).is_ok()
                        && let Err(loss_reason) = writer.write(network).await
                    {
                        return loss_reason;
                    }
                }
            }
            continue;
        }
        if let Some(negotiated) = peer.negotiate(out_lane.lane, &hello) {
            writer.encoder.apply_negotiated(negotiated, out_lane.lane == Lane::Append);
        }
        let batch_len = batch.len();
        if let Err(loss_reason) = writer.send(network, &mut batch, &mut overtaking).await {
            // Count all messages of the failed batch as dropped, although some may have reached the peer.
            add(&out_lane.counters.dropped, batch_len + overtaking.len());
            return loss_reason;
        }
        out_lane.clear_outage_if_drained();
    }
}

/// Waits until the next keep-alive ping is due, or until the connection is suspected to be dead. The two sides take turns to ping, and
/// `goes_first` is true for the member with the lower ID.
async fn wait_until_ping_due(out_lane: &OutLane, keep_alive: Duration, goes_first: bool) {
    let delay = next_ping_delay(steady_time(tokio::time::Instant::now()), keep_alive, goes_first);
    let _ = tokio::time::timeout(delay, out_lane.ping_requested.notified()).await;
}

/// Statistics of the encoded messages, which are added to the counters once the write succeeds.
#[derive(Default)]
struct PendingSendStats {
    messages: usize,
    /// For each message, its payload's length and whether it is in chunks.
    payload_lens: Vec<(usize, bool)>,
}

/// Writes frames to an outbound connection.
struct Writer<'a> {
    out_lane: &'a OutLane,
    stream: SendStream,
    redial: &'a mut watch::Receiver<u64>,
    encoder: Encoder,
    pending_stats: PendingSendStats,
}

impl Writer<'_> {
    /// Sends `batch`, normally in one write. A large message takes one write per chunk. Between its chunks, this also sends the queued
    /// messages that need not wait for it, such as Raft's append responses. `overtaking` is a scratch buffer for those messages.
    async fn send(
        &mut self,
        network: &NetworkState,
        batch: &mut Vec<OutgoingMessage>,
        overtaking: &mut Vec<OutgoingMessage>,
    ) -> Result<(), DisconnectReason> {
        for message in batch.drain(..) {
            self.encode(message);
            while self.next_chunk() {
                self.write(network).await?;
                self.out_lane.drain_overtaking(overtaking, network.limits.batch_bytes);
                for message in overtaking.drain(..) {
                    self.encode(message);
                }
            }
        }
        self.write(network).await
    }

    fn encode(&mut self, message: OutgoingMessage) {
        // Ping replies (echoes) are left out of the count of sent messages.
        let is_ping_reply = matches!(message, OutgoingMessage::Echo(_));
        match self.encoder.encode(message) {
            Ok(_) if is_ping_reply => {}
            Ok(EncodedMessage { len, is_chunked: streamed }) => {
                self.pending_stats.messages += 1;
                self.pending_stats.payload_lens.push((len, streamed));
            }
            Err(error) => self.record_dropped(&error),
        }
    }

    /// Appends the next chunk of a long message. Returns whether more chunks follow.
    fn next_chunk(&mut self) -> bool {
        self.encoder.next_chunk().unwrap_or_else(|error| {
            self.record_dropped(&error);
            false
        })
    }

    fn record_dropped(&self, error: &WireError) {
        add(&self.out_lane.counters.dropped, 1);
        tracing::warn!(%error, lane = ?self.out_lane.lane, "a message could not be sent");
    }

    async fn write(&mut self, network: &NetworkState) -> Result<(), DisconnectReason> {
        let segments = &mut self.encoder.segments;
        let counters = &self.out_lane.counters;
        let bytes = segments.len_bytes();
        if bytes == 0 {
            return Ok(());
        }
        tokio::select! {
            written = self.stream.write_all_chunks(segments.finish()) => written?,
            _ = self.redial.changed() => return Err(DisconnectReason::RedialRequested),
        }
        segments.clear();
        let PendingSendStats { messages, payload_lens: lens } = &mut self.pending_stats;
        for (len, streamed) in lens.drain(..) {
            network.wire_metrics.sent(len, streamed);
        }
        add(&counters.sent, std::mem::take(messages));
        add(&counters.sent_bytes, bytes);
        add(&counters.batches, 1);
        Ok(())
    }
}
