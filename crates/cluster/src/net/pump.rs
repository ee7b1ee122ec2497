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
use super::endpoint::{self, NotDialled};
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
enum Lost {
    /// An immediate reconnect was requested, because the peer has restarted or changed its addresses.
    Restarted,
    NotDialled(NotDialled),
}

impl From<ConnectionError> for Lost {
    fn from(error: ConnectionError) -> Self {
        Self::NotDialled(NotDialled::lost(&error))
    }
}

impl From<WriteError> for Lost {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::ConnectionLost(error) => error.into(),
            other => Self::NotDialled(NotDialled::other(other.to_string())),
        }
    }
}

/// Maintains the outbound connection for `lane` and sends its queued messages, until the node stops or the peer is removed.
pub(crate) async fn run(shared: Arc<NetworkState>, peer: Arc<Peer>, lane: Lane) {
    let Some(out) = peer.out_lane(lane) else { return };
    let limits = &shared.limits;
    let seed = shared.node.raft_id.rotate_left(32) ^ peer.id ^ (shared.node.boot << 16);
    let mut backoff = Backoff::new(limits.redial_first, limits.redial_most, seed);
    let mut redial = out.redial.subscribe();
    let mut stop = peer.stopped();
    let mut unanswered = 0_u32;
    loop {
        let dial = async {
            peer.until_needed(lane).await;
            dial_with_hello(&shared, &peer, lane).await
        };
        let connected = tokio::select! {
            _ = stop.wait_for(|stop| *stop) => break,
            changed = redial.changed() => {
                // The peer has just become reachable, or has moved. Earlier dials may have been lost, so the next one is not delayed.
                backoff.reset();
                if changed.is_err() {
                    break;
                }
                continue;
            }
            connected = dial => connected.map_err(Lost::NotDialled),
        };
        let lost = match connected {
            Ok((connection, stream)) => {
                unanswered = 0;
                let since = Instant::now();
                out.mark_connected(&connection);
                *peer.exported.lock() = None;
                // Discard earlier reconnect requests, because this new connection satisfies them.
                redial.mark_unchanged();
                shared.report_connected(&peer, lane);
                let lost = tokio::select! {
                    _ = stop.wait_for(|stop| *stop) => {
                        connection.close(CloseCode::Stopping.to_var_int(), CloseCode::Stopping.to_string().as_bytes());
                        break;
                    }
                    lost = pump(&shared, &peer, out, &connection, stream, &mut redial) => lost,
                };
                connection.close(CloseCode::Superseded.to_var_int(), b"");
                if since.elapsed() >= BACKOFF_RESET_AFTER {
                    backoff.reset();
                    out.clear_refusal();
                }
                lost
            }
            Err(lost) => {
                let answered =
                    matches!(&lost, Lost::NotDialled(NotDialled { closed: Some(_), .. }));
                unanswered = if answered { 0 } else { unanswered.saturating_add(1) };
                if lane == Lane::Control
                    && unanswered > 0
                    && unanswered.is_multiple_of(MAX_UNANSWERED_DIALS)
                {
                    peer.close_inbound(
                        lane,
                        CloseCode::Superseded,
                        "it is not reached the other way",
                    );
                }
                lost
            }
        };
        out.mark_disconnected();
        match lost {
            Lost::Restarted => {
                backoff.reset();
                shared.report_lost(&peer, lane, out, &Lost::RESTARTED);
                continue;
            }
            Lost::NotDialled(lost) => shared.report_lost(&peer, lane, out, &lost),
        }
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => break,
            changed = redial.changed() => {
                backoff.reset();
                if changed.is_err() {
                    break;
                }
            }
            () = out.hinted.notified() => {}
            () = tokio::time::sleep(backoff.next_delay()) => {}
        }
    }
    out.mark_disconnected();
}

impl Lost {
    const RESTARTED: NotDialled =
        NotDialled { closed: None, silent: false, busy: false, reason: String::new() };
}

/// Connects to the peer for `lane` and sends the hello. Returns the connection and its send stream.
pub(crate) async fn dial_with_hello(
    shared: &NetworkState,
    peer: &Peer,
    lane: Lane,
) -> Result<(Connection, SendStream), NotDialled> {
    let limits = &shared.limits;
    let addresses = peer.addresses();
    let connection =
        endpoint::dial(&shared.endpoint, peer.key, &addresses, endpoint::alpn(lane), limits)
            .await?;
    let greet = async {
        let mut stream = connection.open_uni().await.map_err(|error| NotDialled::lost(&error))?;
        let mut hello = Segments::new(QUIC_CUT);
        encode_hello(&mut hello, &shared.hello(lane))
            .map_err(|error| NotDialled::other(error.to_string()))?;
        stream.write_all_chunks(hello.finish()).await.map_err(|error| match error {
            WriteError::ConnectionLost(error) => NotDialled::lost(&error),
            other => NotDialled::other(other.to_string()),
        })?;
        Ok(stream)
    };
    match tokio::time::timeout(limits.dial, greet).await {
        Ok(greeted) => greeted.map(|stream| (connection, stream)),
        Err(_) => Err(NotDialled::other(format!("it took no hello within {:?}", limits.dial))),
    }
}

/// Sends queued messages in batches until the connection is lost, and pings the peer while idle. Messages queued during a write form the
/// next batch.
async fn pump(
    shared: &NetworkState,
    peer: &Peer,
    out: &OutLane,
    connection: &Connection,
    stream: SendStream,
    redial: &mut watch::Receiver<u64>,
) -> Lost {
    let limits = &shared.limits;
    let hello = shared.hello(out.lane);
    let encoder = Encoder::new(hello.max_message);
    let mut writer = Writer { out, stream, redial, encoder, sent: Sent::default() };
    let mut batch = Vec::with_capacity(64);
    let mut passing = Vec::new();
    let goes_first = shared.node.raft_id < peer.id;
    loop {
        out.drain_into(&mut batch, limits.batch_bytes);
        if batch.is_empty() {
            tokio::select! {
                () = out.wake.notified() => {}
                error = connection.closed() => return error.into(),
                _ = writer.redial.changed() => return Lost::Restarted,
                () = wait_until_ping_due(out, limits.keep_alive, goes_first) => {
                    let id = shared.ids.next_id();
                    // Send the ping even if an earlier one is still unanswered, because its QUIC acknowledgement shows that the peer is
                    // alive.
                    out.try_start_ping(id);
                    if writer.encoder.ping(id).is_ok()
                        && let Err(lost) = writer.write(shared).await
                    {
                        return lost;
                    }
                }
            }
            continue;
        }
        if let Some(agreed) = peer.negotiate(out.lane, &hello) {
            writer.encoder.apply_negotiated(agreed, out.lane == Lane::Append);
        }
        let messages = batch.len();
        if let Err(lost) = writer.send(shared, &mut batch, &mut passing).await {
            // Count all messages of the failed batch as dropped, although some may have reached the peer.
            add(&out.counters.dropped, messages + passing.len());
            return lost;
        }
        out.clear_outage_if_drained();
    }
}

/// Waits until the next keep-alive ping is due, or until the connection is suspected to be dead. The two sides take turns to ping, and
/// `goes_first` is true for the member with the lower ID.
async fn wait_until_ping_due(out: &OutLane, keep_alive: Duration, goes_first: bool) {
    let quiet = next_ping_delay(steady_time(tokio::time::Instant::now()), keep_alive, goes_first);
    let _ = tokio::time::timeout(quiet, out.doubted.notified()).await;
}

/// Statistics of the encoded messages, which are added to the counters once the write succeeds.
#[derive(Default)]
struct Sent {
    messages: usize,
    /// For each message, its payload's length and whether it is in chunks.
    lens: Vec<(usize, bool)>,
}

/// Writes frames to an outbound connection.
struct Writer<'a> {
    out: &'a OutLane,
    stream: SendStream,
    redial: &'a mut watch::Receiver<u64>,
    encoder: Encoder,
    sent: Sent,
}

impl Writer<'_> {
    /// Sends `batch`, normally in one write. A large message takes one write per chunk. Between its chunks, this also sends the queued
    /// messages that need not wait for it, such as Raft's append responses. `passing` is a scratch buffer for those messages.
    async fn send(
        &mut self,
        shared: &NetworkState,
        batch: &mut Vec<OutgoingMessage>,
        passing: &mut Vec<OutgoingMessage>,
    ) -> Result<(), Lost> {
        for item in batch.drain(..) {
            self.encode(item);
            while self.next_chunk() {
                self.write(shared).await?;
                self.out.drain_overtaking(passing, shared.limits.batch_bytes);
                for item in passing.drain(..) {
                    self.encode(item);
                }
            }
        }
        self.write(shared).await
    }

    fn encode(&mut self, item: OutgoingMessage) {
        // Ping replies (echoes) are left out of the count of sent messages.
        let echo = matches!(item, OutgoingMessage::Echo(_));
        match self.encoder.encode(item) {
            Ok(_) if echo => {}
            Ok(EncodedMessage { len, streamed }) => {
                self.sent.messages += 1;
                self.sent.lens.push((len, streamed));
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
        add(&self.out.counters.dropped, 1);
        tracing::warn!(%error, lane = ?self.out.lane, "a message could not be sent");
    }

    async fn write(&mut self, shared: &NetworkState) -> Result<(), Lost> {
        let segments = &mut self.encoder.segments;
        let counters = &self.out.counters;
        let bytes = segments.len_bytes();
        if bytes == 0 {
            return Ok(());
        }
        tokio::select! {
            written = self.stream.write_all_chunks(segments.finish()) => written?,
            _ = self.redial.changed() => return Err(Lost::Restarted),
        }
        segments.clear();
        let Sent { messages, lens } = &mut self.sent;
        for (len, streamed) in lens.drain(..) {
            shared.wire.sent(len, streamed);
        }
        add(&counters.sent, std::mem::take(messages));
        add(&counters.sent_bytes, bytes);
        add(&counters.batches, 1);
        Ok(())
    }
}
