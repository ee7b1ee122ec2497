//! A transport for raft-rs: two nodes elect a leader and commit an entry over TCP.
//! `cargo run -p straightway-wire --example raft_transport`
use std::error::Error;
use std::time::Duration;

use raft::prelude::{Config, Message, RawNode};
use raft::{StateRole, storage::MemStorage};
use straightway_wire::io::{StreamSource, write_segments};
use straightway_wire::raft::{
    Facts, Lane, deserialize_raft_message_fast, encode_raft_message, lane_of, validate,
};
use straightway_wire::{
    DEFAULT_MAX_MESSAGE, IoConfig, MessageHeader, MessageReader, MessageType, Segments, WireError,
};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

/// A connection to the other node.
struct Peer {
    reader: MessageReader<StreamSource<OwnedReadHalf>>,
    writer: OwnedWriteHalf,
    out: Segments,
}

impl Peer {
    fn new(stream: TcpStream) -> Self {
        let (read, writer) = stream.into_split();
        let reader = MessageReader::new(read, IoConfig::default());
        Self { reader, writer, out: Segments::default() }
    }

    /// Sends messages together, their entries by reference. A long one goes in chunks.
    async fn send(&mut self, messages: Vec<Message>) -> Result<(), WireError> {
        let header = MessageHeader::new(MessageType::RaftMessage);
        let max_len = DEFAULT_MAX_MESSAGE;
        for message in &messages {
            let long = encode_raft_message(&mut self.out, &header, message, max_len as usize, 1)?;
            if let Some(mut long) = long {
                while long.next_chunk(&mut self.out)? {
                    self.flush().await?;
                }
            }
        }
        self.flush().await
    }

    async fn flush(&mut self) -> Result<(), WireError> {
        write_segments(&mut self.writer, &mut self.out, Duration::from_secs(5)).await
    }

    /// The next message. Its entries are slices of the bytes that arrived.
    async fn receive(&mut self) -> Result<Message, WireError> {
        let frame = self.reader.next().await?.ok_or(WireError::Closed { step: "waiting" })?;
        deserialize_raft_message_fast(frame.payload)
    }
}

/// Runs a node until it has committed an entry.
async fn run(id: u64, peer: &mut Peer) -> Result<(), Box<dyn Error>> {
    let storage = MemStorage::new_with_conf_state((vec![1, 2], vec![]));
    let config = Config { id, ..Config::default() };
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let mut node = RawNode::new(&config, storage.clone(), &logger)?;
    let mut clock = tokio::time::interval(Duration::from_millis(10));
    loop {
        tokio::select! {
            _ = clock.tick() => {
                node.tick();
                if node.raft.state == StateRole::Leader {
                    node.propose(Vec::new(), b"straight".to_vec())?;
                }
            }
            message = peer.receive() => {
                let message = message?;
                let lane = lane_of(message.get_msg_type()).unwrap_or(Lane::Control);
                // Refuse messages that would make raft-rs panic, and outdated ones.
                if validate(&message, &Facts::of(&node, 3 - id, lane)).is_ok() {
                    node.step(message)?;
                }
            }
        }
        while node.has_ready() {
            let mut ready = node.ready();
            peer.send(ready.take_messages()).await?;
            storage.wl().append(ready.entries())?;
            if let Some(state) = ready.hs() {
                storage.wl().set_hardstate(state.clone());
            }
            peer.send(ready.take_persisted_messages()).await?;
            let mut committed = ready.take_committed_entries();
            let mut rest = node.advance(ready);
            peer.send(rest.take_messages()).await?;
            committed.extend(rest.take_committed_entries());
            node.advance_apply();
            if let Some(entry) = committed.iter().find(|entry| !entry.data.is_empty()) {
                println!("node {id} has committed {:?} at index {}", entry.data, entry.index);
                return Ok(());
            }
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let (near, far) = tokio::join!(TcpStream::connect(listener.local_addr()?), listener.accept());
    let mut first = Peer::new(near?);
    let mut second = Peer::new(far?.0);
    tokio::try_join!(run(1, &mut first), run(2, &mut second))?;
    Ok(())
}
