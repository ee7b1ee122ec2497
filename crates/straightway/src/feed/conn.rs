//! The WebSocket connection of one feed subscriber, with its position in the feed, its filter and its write queue.
use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};
use std::net::Shutdown;

use mio::net::TcpStream;
use straightway_buffer::SharedPacket;
use straightway_codec::event::OnLag;
use straightway_codec::ws::{
    CloseCode, FrameReader, Limits, Opcode, Role, close_payload, frame_head,
};
use straightway_codec::{Encoding, Peer};

use super::ring::EventEncoding;
use super::seats::SubscriberPermit;

/// Maximum number of fragments in a message of a subscriber.
const MAX_FRAGMENTS: u32 = 16;
/// Maximum number of frames in a subscriber's write queue. At this length, queueing another reply, such as a pong, fails.
const MAX_QUEUED_FRAMES: usize = 96;
/// Maximum number of frames in one write.
const MAX_FRAMES_PER_WRITE: usize = 64;

/// The connection of one subscriber.
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(super) struct SubscriberConnection {
    pub(super) socket: TcpStream,
    pub(super) reader: FrameReader,
    pub(super) peer: Peer,
    pub(super) uses_zstd: bool,
    pub(super) uses_deflate: bool,
    /// The index of the subscriber's event filter in the shared [`FilterTable`](super::view::FilterTable).
    pub(super) filter_index: u32,
    /// The offset of the next event to send.
    pub(super) cursor: u64,
    /// Offsets of urgent events, such as purges, that were sent ahead of the subscriber's backlog. They are skipped when `cursor` reaches
    /// them.
    pub(super) early_offsets: Vec<u64>,
    /// The offset of the last urgent event, such as a purge, that was considered for sending ahead of the subscriber's backlog. The search
    /// for the next one starts after it.
    pub(super) last_urgent_offset: u64,
    /// Whether the connection still had data to read or write when its turn in the event loop ended. If so, it waits in
    /// [`FeedHub::rescheduled`](super::hub::FeedHub) for another turn.
    pub(super) is_rescheduled: bool,
    /// Maximum number of events that the subscriber may lag behind. The limit is raised while a resumed subscriber replays past events.
    pub(super) max_lag: u64,
    /// The connection's index in the connection list of [`FeedHub`](super::hub::FeedHub).
    pub(super) index: usize,
    pub(super) stats_version: u64,
    pub(super) on_lag: OnLag,
    /// The socket's send buffer is full.
    pub(super) is_write_blocked: bool,
    write_queue: VecDeque<SharedPacket>,
    /// Bytes of the first frame in `write_queue` that have been written.
    write_offset: usize,
    pub(super) closing: Option<ClosingHandshake>,
    /// Seconds since the subscriber last sent anything, counted by the once-per-second timeout check.
    pub(super) idle_secs: u16,
    pub(super) is_ping_sent: bool,
    /// Seconds spent waiting for the rest of a partly received message, counted by the once-per-second timeout check.
    pub(super) partial_message_secs: u16,
    /// Number of commands and pings that the subscriber may still send. Refilled once per second.
    pub(super) command_budget: u16,
    pub(super) seat: SubscriberPermit,
}

/// The state of the closing handshake.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClosingHandshake {
    /// Seconds left until the connection is dropped, even if the peer has not closed it. The once-per-second timeout sweep counts this
    /// down.
    pub(super) sweeps_left: u8,
    /// Everything was written, and the write side is shut down.
    pub(super) is_write_shut_down: bool,
    /// The peer has sent its close frame.
    pub(super) has_peer_closed: bool,
    /// Further input from the peer is discarded.
    pub(super) discards_input: bool,
}

/// The result of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteProgress {
    /// Everything was written.
    Complete,
    /// The send buffer is full. The rest is queued.
    Partial,
}

impl SubscriberConnection {
    pub(super) fn new(
        socket: TcpStream,
        index: usize,
        encoding: Encoding,
        uses_zstd: bool,
        uses_deflate: bool,
        max_message: usize,
        seat: SubscriberPermit,
    ) -> Self {
        let limits = Limits { max_message, max_fragments: MAX_FRAGMENTS };
        Self {
            socket,
            reader: FrameReader::new(Role::Server, limits, uses_deflate),
            peer: Peer::new(encoding),
            uses_zstd,
            uses_deflate,
            filter_index: 0,
            cursor: 0,
            early_offsets: Vec::new(),
            last_urgent_offset: 0,
            is_rescheduled: false,
            max_lag: 0,
            index,
            stats_version: 0,
            on_lag: OnLag::Drop,
            is_write_blocked: false,
            write_queue: VecDeque::new(),
            write_offset: 0,
            closing: None,
            idle_secs: 0,
            is_ping_sent: false,
            partial_message_secs: 0,
            command_budget: 0,
            seat,
        }
    }

    /// The encoding in which the subscriber currently gets events.
    pub(super) fn event_encoding(&self) -> EventEncoding {
        match (self.peer.encoding(), self.uses_zstd, self.uses_deflate) {
            (Encoding::Rkyv, true, _) => EventEncoding::Zstd,
            (Encoding::Rkyv, false, _) => EventEncoding::Rkyv,
            (Encoding::Json, _, true) => EventEncoding::JsonDeflated,
            (Encoding::Json, _, false) => EventEncoding::Json,
        }
    }

    /// Whether the write queue is empty.
    pub(super) fn is_queue_empty(&self) -> bool {
        self.write_queue.is_empty()
    }

    /// Queues a frame of a few bytes, such as a pong.
    ///
    /// # Errors
    /// If the queue is full: the peer sends requests, but does not read the answers.
    pub(super) fn queue(&mut self, opcode: Opcode, payload: &[u8]) -> io::Result<()> {
        let (header, header_len) = frame_head(opcode, payload.len());
        let mut frame = Vec::with_capacity(header_len + payload.len());
        frame.extend_from_slice(&header[header.len() - header_len..]);
        frame.extend_from_slice(payload);
        self.queue_frame(SharedPacket::from(frame))
    }

    /// Appends a WebSocket frame to the subscriber's write queue. Fails if the queue is full.
    pub(super) fn queue_frame(&mut self, frame: SharedPacket) -> io::Result<()> {
        if self.write_queue.len() >= MAX_QUEUED_FRAMES {
            return Err(io::Error::other("the peer sends commands but does not read the answers"));
        }
        self.write_queue.push_back(frame);
        Ok(())
    }

    /// Starts the closing handshake. Queued frames and the close frame are still sent.
    pub(super) fn close(&mut self, code: CloseCode, reason: &str) {
        if self.closing.is_some() {
            return;
        }
        self.closing = Some(ClosingHandshake {
            sweeps_left: 3,
            is_write_shut_down: false,
            has_peer_closed: false,
            discards_input: false,
        });
        // Ignore the error for a full queue. It means that the peer is not reading, so it would not see the close frame anyway.
        drop(self.queue(Opcode::Close, &close_payload(code, reason)));
    }

    /// Starts the WebSocket closing handshake after a protocol violation, and discards all further input from the peer.
    pub(super) fn close_and_ignore_input(&mut self, code: CloseCode, reason: &str) {
        self.close(code, reason);
        if let Some(closing) = &mut self.closing {
            closing.discards_input = true;
        }
    }

    /// Answers the peer's close frame.
    pub(super) fn acknowledge_close(&mut self, code: Option<u16>) {
        if let Some(closing) = &mut self.closing {
            closing.has_peer_closed = true;
            closing.discards_input = true;
            return;
        }
        self.closing = Some(ClosingHandshake {
            sweeps_left: 3,
            is_write_shut_down: false,
            has_peer_closed: true,
            discards_input: true,
        });
        let payload = code.map(u16::to_be_bytes);
        drop(self.queue(Opcode::Close, payload.as_ref().map_or(&[][..], |code| &code[..])));
    }

    /// Writes the queued frames.
    pub(super) fn flush(&mut self) -> io::Result<WriteProgress> {
        while !self.write_queue.is_empty() {
            let mut slices = [IoSlice::new(&[]); MAX_FRAMES_PER_WRITE];
            let mut slice_count = 0;
            for (slice, frame) in slices.iter_mut().zip(&self.write_queue) {
                let start = if slice_count == 0 { self.write_offset } else { 0 };
                *slice = IoSlice::new(&frame[start..]);
                slice_count += 1;
            }
            let written = try_write(|| self.socket.write_vectored(&slices[..slice_count]))?;
            let Some(mut written) = written else {
                self.is_write_blocked = true;
                return Ok(WriteProgress::Partial);
            };
            while let Some(first_frame) = self.write_queue.front() {
                let remaining = first_frame.len() - self.write_offset;
                if written < remaining {
                    self.write_offset += written;
                    break;
                }
                written -= remaining;
                self.write_offset = 0;
                self.write_queue.pop_front();
            }
        }
        if let Some(closing) = &mut self.closing
            && !closing.is_write_shut_down
        {
            closing.is_write_shut_down = true;
            drop(self.socket.shutdown(Shutdown::Write));
        }
        // Free the empty queue's allocation, so that idle subscribers use less memory.
        self.write_queue = VecDeque::new();
        Ok(WriteProgress::Complete)
    }

    /// Writes a frame, and queues any unwritten remainder without copying it. The write queue must be empty before the call.
    pub(super) fn send(&mut self, frame: &SharedPacket) -> io::Result<WriteProgress> {
        let written = try_write(|| self.socket.write(frame))?;
        match written {
            Some(written) if written == frame.len() => Ok(WriteProgress::Complete),
            _ => {
                self.is_write_blocked = true;
                self.write_queue.push_back(frame.clone());
                self.write_offset = written.unwrap_or(0);
                Ok(WriteProgress::Partial)
            }
        }
    }

    /// Writes several frames without copying them.
    pub(super) fn send_all(&mut self, frames: &[SharedPacket]) -> io::Result<WriteProgress> {
        self.write_queue.extend(frames.iter().cloned());
        self.flush()
    }

    /// Whether both sides have closed the connection.
    pub(super) fn is_closed(&self) -> bool {
        self.closing.is_some_and(|closing| closing.is_write_shut_down && closing.has_peer_closed)
    }
}

/// Runs a write, repeats it if a signal interrupts it, and returns the number of bytes written. `None` if the send buffer is full.
fn try_write(mut attempt: impl FnMut() -> io::Result<usize>) -> io::Result<Option<usize>> {
    loop {
        match attempt() {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => return Ok(Some(written)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
