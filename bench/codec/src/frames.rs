//! A server reads masked binary frames and writes unmasked ones, beside fastwebsockets. Memory stands in for the socket.
use std::hint::black_box;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use fastwebsockets::{Frame, Payload, WebSocket};
use straightway_buffer::{BufferPool, PoolConfig};
use straightway_codec::HEADROOM;
use straightway_codec::ws::{
    FrameReader, Incoming, Limits, Opcode, Role, frame_head, mask, put_head,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::timing::medians;

/// The maximum number of bytes that one read returns.
const READ_BYTES: usize = 64 << 10;

/// A fake socket that receives the same frames again and again, and keeps the last write. Both directions copy, as a system call does.
#[derive(Clone)]
struct Socket {
    inbound: Vec<u8>,
    position: usize,
    outbound: Vec<u8>,
}

impl Socket {
    fn new(payload: &[u8]) -> Self {
        let key = [1, 2, 3, 4];
        let (head, head_len) = frame_head(Opcode::Binary, payload.len());
        let mut frame = [&head[head.len() - head_len..], &key, payload].concat();
        frame[1] |= 0x80;
        mask(&mut frame[head_len + key.len()..], key, 0);
        Self {
            inbound: frame.repeat((READ_BYTES / frame.len()).max(1)),
            position: 0,
            outbound: Vec::new(),
        }
    }

    fn receive(&mut self, room: usize) -> &[u8] {
        let start = self.position % self.inbound.len();
        self.position = self.inbound.len().min(start + room.min(READ_BYTES));
        &self.inbound[start..self.position]
    }

    fn send(&mut self, pieces: &[IoSlice<'_>]) -> usize {
        self.outbound.clear();
        pieces.iter().for_each(|piece| self.outbound.extend_from_slice(piece));
        black_box(&self.outbound).len()
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        into.put_slice(self.get_mut().receive(into.remaining()));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(self.get_mut().send(&[IoSlice::new(bytes)])))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(self.get_mut().send(pieces)))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// A connection that reads with this crate.
struct Connection {
    socket: Socket,
    reader: FrameReader,
    received: Vec<u8>,
    unread: std::ops::Range<usize>,
}

impl Connection {
    fn read<R>(&mut self, look: impl Fn(&[u8]) -> R) -> R {
        loop {
            if self.unread.is_empty() {
                let bytes = self.socket.receive(READ_BYTES);
                self.received[..bytes.len()].copy_from_slice(bytes);
                self.unread = 0..bytes.len();
            }
            let (taken, incoming) =
                self.reader.read(&mut self.received[self.unread.clone()]).expect("sound");
            self.unread.start += taken;
            if let Some(Incoming::Binary(payload)) = incoming {
                return look(payload);
            }
        }
    }
}

fn ready<F: Future>(future: F) -> F::Output {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("the socket never waits"),
    }
}

pub fn compare() {
    println!(
        "\n| frame | read ns | fastwebsockets | write ns | fastwebsockets |\n|---|---|---|---|---|"
    );
    let pool = BufferPool::new(PoolConfig::tiered()).expect("a pool");
    for len in [100, 20_480, 1 << 20] {
        let payload: Vec<u8> = (0..=u8::MAX).cycle().take(len).collect();
        let mut socket = Socket::new(&payload);
        let reader = FrameReader::new(
            Role::Server,
            Limits { max_message: 2 << 20, max_fragments: 1 },
            false,
        );
        let mut connection = Connection {
            socket: socket.clone(),
            reader,
            received: vec![0; READ_BYTES],
            unread: 0..0,
        };
        let [mut rival_reader, mut rival_writer] = [(); 2]
            .map(|()| WebSocket::after_handshake(socket.clone(), fastwebsockets::Role::Server));
        assert!(connection.read(|read| read == payload));
        assert!(ready(rival_reader.read_frame()).expect("sound").payload[..] == payload);
        let mut message = pool.acquire(HEADROOM + len).expect("a buffer");
        message.as_mut_capacity()[HEADROOM..][..len].copy_from_slice(&payload);
        let times = medians(&mut [
            Box::new(|| {
                connection.read(|read| {
                    black_box(read);
                })
            }),
            Box::new(|| drop(black_box(ready(rival_reader.read_frame()).expect("sound")))),
            Box::new(|| {
                message.set_headroom(HEADROOM).and_then(|()| message.set_len(len)).expect("room");
                put_head(&mut message, Opcode::Binary).expect("room");
                socket.send(&[IoSlice::new(&message)]);
            }),
            Box::new(|| {
                ready(rival_writer.write_frame(Frame::binary(Payload::Borrowed(&payload))))
                    .expect("written")
            }),
        ]);
        assert!(socket.outbound == rival_writer.into_inner().outbound);
        println!(
            "| {len} | {:.0} | {:.0} | {:.0} | {:.0} |",
            times[0], times[1], times[2], times[3]
        );
    }
}
