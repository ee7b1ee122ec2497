//! Serves a member's inbound connection: validates its `Hello` frame, then reads messages as fast as the node handles them.
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use iroh::endpoint::{Connection, RecvStream, VarInt};
use straightway_wire::io::Source;
use straightway_wire::raft::Lane;
use straightway_wire::{
    Decompressor, Hello, IoConfig, Limits, MessageParser, MessageReader, MessageType, ParserStats,
};

use super::close::CloseCode;
use super::config::LocalNode;
use super::dispatch::Dispatcher;
use super::endpoint::{BULK_WINDOW, node_key};
use super::half_open::HandshakePermit;
use super::members::MemberAddress;
use super::peer::Peer;
use super::refusals::Refusal;
use super::refused::ConnectionRefusal;
use super::state::NetworkState;

/// Maximum number of chunks that are read from a QUIC stream in one call.
const MAX_CHUNKS_PER_READ: usize = 64;
/// The minimum number of bytes that a slice of a received packet is assumed to keep alive. QUIC receives several packets into one buffer,
/// and even a small slice retains that whole buffer.
const MIN_RETAINED_BYTES: usize = 64 << 10;

/// Validates a member's inbound connection, then handles its messages or transfers until it closes. `handshake_permit` counts against the
/// limit on concurrent handshakes, and is released after validation.
pub(crate) async fn serve(
    shared: Arc<NetworkState>,
    lane: Lane,
    connection: Connection,
    handshake_permit: HandshakePermit,
) {
    let key = node_key(connection.remote_id());
    let hello_outcome =
        match tokio::time::timeout(shared.limits.hello, accept_hello(&shared, lane, &connection))
            .await
        {
            Ok(hello_outcome) => hello_outcome,
            Err(_) => Err(ConnectionRefusal::new(
                Refusal::Hello,
                CloseCode::NoHello,
                CloseCode::NoHello.to_string(),
            )),
        };
    drop(handshake_permit);
    let (peer, reader, features) = match hello_outcome {
        Ok(hello_outcome) => hello_outcome,
        Err(refusal) => return refusal.close(&shared.refusals, &connection, &key),
    };
    let mut stop = peer.stopped();
    let result = tokio::select! {
        // Poll the branches in order, so that received messages are handled before a closed connection ends the task.
        biased;
        // The peer was removed, and its connections have been closed already.
        _ = stop.wait_for(|stop| *stop) => Ok(()),
        result = async {
            match lane {
                Lane::Bulk => serve_bulk(&shared, &peer, &connection).await,
                Lane::Control | Lane::Append => reader.run(&shared, &peer, lane, features).await,
            }
        } => result,
        // Watch for the close separately, because the future above does not notice it while waiting for a busy node.
        _ = connection.closed() => Ok(()),
    };
    peer.unregister_inbound(lane, &connection);
    if let Err(refusal) = result {
        refusal.close(&shared.refusals, &connection, &format_args!("member {}", peer.id));
    }
}

/// Reads and validates the `Hello` frame that begins a connection, and registers the connection. Returns the peer, the message reader and
/// the negotiated feature bits.
async fn accept_hello(
    shared: &NetworkState,
    lane: Lane,
    connection: &Connection,
) -> Result<(Arc<Peer>, Reader, u64), ConnectionRefusal> {
    let stream = connection.accept_uni().await;
    let stream = stream.map_err(|_| ConnectionRefusal::uncounted(CloseCode::Done))?;
    let mut reader =
        Reader::new(stream, Limits::for_messages(shared.limits.max_message_bytes(lane)));
    let hello_refusal =
        |reason: String| ConnectionRefusal::new(Refusal::Hello, CloseCode::NoHello, reason);
    let frame = match reader.messages.next().await? {
        Some(frame) if frame.header.msg_type == MessageType::Hello => frame,
        Some(frame) => {
            return Err(hello_refusal(format!("the first frame is a {:?}", frame.header.msg_type)));
        }
        None => return Err(hello_refusal("the stream ended".to_owned())),
    };
    let hello = Hello::decode(&frame.payload).map_err(|error| hello_refusal(error.to_string()))?;
    // Check membership again, because the member may have been removed since the handshake.
    let Some(member) = shared.members.by_key(node_key(connection.remote_id())) else {
        return Err(ConnectionRefusal::uncounted(CloseCode::NotAMember));
    };
    check_hello(&shared.node, &member, &hello)
        .map_err(|code| ConnectionRefusal::new(Refusal::Hello, code, code.to_string()))?;
    // Every member has a `Peer` entry, so a missing entry means that the network is shutting down.
    let Some(peer) = shared.peer(member.id) else {
        return Err(ConnectionRefusal::uncounted(CloseCode::Stopping));
    };
    peer.register_inbound(lane, &hello, connection)
        .map_err(|code| ConnectionRefusal::new(Refusal::Hello, code, code.to_string()))?;
    Ok((peer, reader, shared.hello(lane).agree(&hello).features))
}

/// Checks that `hello` has this node's cluster ID, and the member ID and log ID that are recorded for `member`.
fn check_hello(node: &LocalNode, member: &MemberAddress, hello: &Hello) -> Result<(), CloseCode> {
    if hello.cluster != node.cluster.0 {
        return Err(CloseCode::OtherCluster);
    }
    if hello.raft_id != member.id {
        return Err(CloseCode::WrongNumber);
    }
    if member.storage.is_some_and(|storage| storage.0 != hello.storage) {
        return Err(CloseCode::Wiped);
    }
    Ok(())
}

/// Serves the transfers that the peer opens.
async fn serve_bulk(
    shared: &Arc<NetworkState>,
    peer: &Arc<Peer>,
    connection: &Connection,
) -> Result<(), ConnectionRefusal> {
    connection.set_receive_window(VarInt::from_u32(BULK_WINDOW));
    let streams = u32::try_from(shared.limits.max_streams()).unwrap_or(u32::MAX);
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(streams));
    loop {
        let streams = connection.accept_bi().await;
        let (send, receive) = streams.map_err(|_| ConnectionRefusal::uncounted(CloseCode::Done))?;
        // The stream limit keeps one connection within the available permits. This waits only if transfers from an older connection are
        // still running.
        let permit = Arc::clone(&peer.inbound_transfers).acquire_owned().await;
        let permit = permit.map_err(|_| ConnectionRefusal::uncounted(CloseCode::Stopping))?;
        let handler = Arc::clone(&shared.handlers.bulk);
        let peer = peer.id;
        shared.spawn(async move {
            handler.serve(peer, send, receive).await;
            drop(permit);
        });
    }
}

/// The chunks read from a QUIC stream, held without copying.
#[derive(Debug)]
struct StreamChunks {
    stream: RecvStream,
    chunks: Vec<Bytes>,
    /// The indexes of the `chunks` that have not been passed to the parser yet.
    unparsed_range: Range<usize>,
}

impl Source for StreamChunks {
    async fn read(&mut self, parser: &mut MessageParser) -> io::Result<bool> {
        if self.unparsed_range.is_empty() {
            match self.stream.read_many_chunks(&mut self.chunks).await? {
                Some(chunk_count) => self.unparsed_range = 0..chunk_count,
                None => return Ok(false),
            }
        }
        if let Some(index) = self.unparsed_range.next() {
            parser.feed(std::mem::take(&mut self.chunks[index]));
        }
        Ok(true)
    }
}

/// Reads framed messages from a member's inbound QUIC stream.
struct Reader {
    messages: MessageReader<StreamChunks>,
    limits: Limits,
    /// The parser's counters at the time when they were last added to the connection's statistics.
    reported_stats: ParserStats,
}

impl Reader {
    fn new(stream: RecvStream, limits: Limits) -> Self {
        let source = StreamChunks {
            stream,
            chunks: vec![Bytes::new(); MAX_CHUNKS_PER_READ],
            unparsed_range: 0..0,
        };
        // The reader needs no idle timeout, because QUIC already closes idle connections.
        let config = IoConfig { limits, idle: None, ..IoConfig::default() };
        let messages = MessageReader::of(source, config);
        Self { messages, limits, reported_stats: ParserStats::default() }
    }

    /// Dispatches messages until the connection ends. `features` holds the negotiated feature bits, which select the decompression
    /// algorithm.
    async fn run(
        mut self,
        shared: &Arc<NetworkState>,
        peer: &Arc<Peer>,
        lane: Lane,
        features: u64,
    ) -> Result<(), ConnectionRefusal> {
        let mut dispatcher = Dispatcher::new(shared, peer, lane);
        let mut decompressor = Decompressor::new(features);
        while let Some(frame) = self.messages.next().await? {
            let started_at = Instant::now();
            let wire_len = frame.payload.len();
            let parser = self.messages.parser();
            let parser_stats = parser.stats();
            let was_sliced = parser.was_sliced();
            let gathered_bytes =
                parser_stats.gathered_bytes.saturating_sub(self.reported_stats.gathered_bytes);
            if frame.header.msg_type != MessageType::Heartbeat {
                NetworkState::count_received(peer, lane, wire_len, gathered_bytes);
            }
            shared.wire_metrics.parsed(&self.reported_stats, &parser_stats);
            self.reported_stats = parser_stats;
            let is_compressed = frame.header.compressed.is_some();
            let frame = decompressor.open(frame, &self.limits)?;
            let len = frame.payload.len();
            let buffer_bytes =
                if was_sliced && !is_compressed { len.max(MIN_RETAINED_BYTES) } else { len };
            dispatcher.dispatch(frame, buffer_bytes).await?;
            // The processing time includes any wait for space in the node's queue, because that wait also delays the peer.
            shared.wire_metrics.processed(started_at.elapsed());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ClusterId, NodeKey, StorageId};

    #[test]
    fn a_hello_has_to_fit() {
        let node = LocalNode {
            cluster: ClusterId([1; 16]),
            raft_id: 1,
            storage: StorageId([1; 16]),
            boot: 1,
        };
        let member = MemberAddress {
            id: 2,
            key: NodeKey([2; 32]),
            addresses: Vec::new(),
            storage: Some(StorageId([2; 16])),
        };
        let hello =
            Hello { cluster: [1; 16], raft_id: 2, storage: [2; 16], boot: 1, ..Hello::default() };
        assert_eq!(check_hello(&node, &member, &hello), Ok(()));
        let unknown = MemberAddress { storage: None, ..member.clone() };
        let other = Hello { storage: [3; 16], ..hello };
        assert_eq!(check_hello(&node, &unknown, &other), Ok(()));
        assert_eq!(check_hello(&node, &member, &other), Err(CloseCode::Wiped));
        let other = Hello { raft_id: 1, ..hello };
        assert_eq!(check_hello(&node, &member, &other), Err(CloseCode::WrongNumber));
        let other = Hello { cluster: [9; 16], ..hello };
        assert_eq!(check_hello(&node, &member, &other), Err(CloseCode::OtherCluster));
    }
}
