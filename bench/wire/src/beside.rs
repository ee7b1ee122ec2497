//! How long a heartbeat takes while a large message is under way on the same Unix socket.
//!
//! The heartbeat is due once the receiver has read the first MiB of the large message. Both ends are on one thread.
use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures_util::{SinkExt, StreamExt, stream};
use raft::prelude::{Message, MessageType as RaftType};
use straightway_wire::io::{MessageReader, write_segments};
use straightway_wire::raft::{deserialize_raft_message_fast, encode_raft_message};
use straightway_wire::{IoConfig, MessageHeader, MessageType, Segments};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::sync::oneshot;
use tokio_util::codec::{FramedRead, FramedWrite};
use tonic::transport::server::Connected;

use crate::arms::{DirectCodec, LIMIT};
use crate::rivals::shared;
use crate::{append, median, of, tonics};

const ROUNDS: usize = 31;
const LARGE_BYTES: usize = 15 << 20;
const DUE_AFTER_BYTES: usize = 1 << 20;

#[derive(Clone, Copy)]
enum Contestant {
    Ours,
    LengthPrefix,
    Tonic { frame: u32 },
}

const CONTESTANTS: [(Contestant, &str); 5] = [
    (Contestant::Ours, "ours"),
    (Contestant::LengthPrefix, "own tokio-util codec + prost, Bytes"),
    (Contestant::Tonic { frame: 16 << 10 }, "tonic, two streams, frames of 16 KiB"),
    (Contestant::Tonic { frame: 64 << 10 }, "tonic, two streams, frames of 64 KiB"),
    (Contestant::Tonic { frame: tonics::LARGE_FRAME }, "tonic, two streams, frames of 1 MiB"),
];

thread_local! {
    static HEARTBEAT_DUE: Cell<Option<Instant>> = const { Cell::new(None) };
    static HEARTBEAT_ARRIVED: Cell<Option<Instant>> = const { Cell::new(None) };
}

pub fn run() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let large = append(1, LARGE_BYTES);
    let heartbeat = of(RaftType::MsgHeartbeat);
    let mut delays_us = vec![Vec::new(); CONTESTANTS.len()];
    let mut totals_us = delays_us.clone();
    for _ in 0..ROUNDS {
        for (at, (contestant, _)) in CONTESTANTS.iter().enumerate() {
            let total = runtime.block_on(once(*contestant, &large, &heartbeat));
            let delay =
                HEARTBEAT_ARRIVED.take().expect("arrived") - HEARTBEAT_DUE.take().expect("due");
            delays_us[at].push(delay.as_secs_f64() * 1e6);
            totals_us[at].push(total.as_secs_f64() * 1e6);
        }
    }
    println!(
        "\n| beside a message of 15 MiB | µs until the heartbeat arrives | µs until both have arrived |\n|---|---|---|"
    );
    for (((_, name), delays), totals) in CONTESTANTS.iter().zip(delays_us).zip(totals_us) {
        println!("| {name} | {:.0} | {:.0} |", median(delays), median(totals));
    }
}

/// Sends both messages, and returns the time for that.
async fn once(contestant: Contestant, large: &Message, heartbeat: &Message) -> Duration {
    let (write, read) = UnixStream::pair().expect("a pair");
    let (announce, due) = oneshot::channel();
    let read = Watched { socket: read, read_bytes: 0, announce: Some(announce) };
    let prost_large = Arc::new(shared::Message::from(large));
    let prost_heartbeat = Arc::new(shared::Message::from(heartbeat));
    let mut started = Instant::now();
    match contestant {
        Contestant::Ours => ours(write, read, large, heartbeat, due).await,
        Contestant::LengthPrefix => {
            length_prefix(write, read, &prost_large, &prost_heartbeat).await
        }
        Contestant::Tonic { frame } => {
            let channel = tonics::connect(write, read, frame, |message: shared::Message| {
                note(message.entries.is_empty())
            })
            .await;
            started = Instant::now();
            // This call is open before the heartbeat is due.
            let heartbeats = stream::once(due).map(move |_| prost_heartbeat.clone());
            tokio::join!(
                tonics::send_all(&channel, heartbeats),
                tonics::send(&channel, &prost_large, 1)
            );
        }
    }
    started.elapsed()
}

fn note(is_heartbeat: bool) {
    if is_heartbeat {
        HEARTBEAT_ARRIVED.set(Some(Instant::now()));
    }
}

async fn ours(
    mut write: UnixStream,
    read: Watched,
    large: &Message,
    heartbeat: &Message,
    mut due: oneshot::Receiver<()>,
) {
    let header = MessageHeader::new(MessageType::RaftMessage);
    let sender = async {
        let mut out = Segments::default();
        let mut chunks = encode_raft_message(&mut out, &header, large, LIMIT, 1)
            .expect("encoded")
            .expect("large");
        let mut has_more = true;
        while has_more {
            if due.try_recv().is_ok() {
                encode_raft_message(&mut out, &header, heartbeat, LIMIT, 2).expect("encoded");
            }
            has_more = chunks.next_chunk(&mut out).expect("framed");
            write_segments(&mut write, &mut out, Duration::from_secs(30)).await.expect("written");
        }
    };
    let receiver = async {
        let mut reader = MessageReader::new(read, IoConfig::default());
        for _ in 0..2 {
            let frame = reader.next().await.expect("sound").expect("another");
            note(deserialize_raft_message_fast(frame.payload).expect("sound").entries.is_empty());
        }
    };
    tokio::join!(sender, receiver);
}

/// A frame cannot be interrupted, so the heartbeat follows the large message.
async fn length_prefix(
    write: UnixStream,
    read: Watched,
    large: &shared::Message,
    heartbeat: &shared::Message,
) {
    let sender = async {
        let mut framed = FramedWrite::new(write, DirectCodec);
        framed.send(large).await.expect("written");
        framed.send(heartbeat).await.expect("written");
    };
    let receiver = async {
        let mut framed = FramedRead::with_capacity(read, DirectCodec, 64 << 10);
        for _ in 0..2 {
            note(framed.next().await.expect("another").expect("sound").entries.is_empty());
        }
    };
    tokio::join!(sender, receiver);
}

/// The receiver's socket, which announces when the heartbeat is due.
struct Watched {
    socket: UnixStream,
    read_bytes: usize,
    announce: Option<oneshot::Sender<()>>,
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let outcome = Pin::new(&mut self.socket).poll_read(context, into);
        self.read_bytes += into.filled().len() - before;
        if self.read_bytes >= DUE_AFTER_BYTES
            && let Some(announce) = self.announce.take()
        {
            HEARTBEAT_DUE.set(Some(Instant::now()));
            let _ = announce.send(());
        }
        outcome
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

impl Connected for Watched {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}
