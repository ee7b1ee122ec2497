//! Encodes and parses the frames of a transfer, without I/O. Input may arrive in pieces of any length, and a payload is copied at most
//! once.
//!
//! ```text
//! who opens the stream          the other side
//! Request  what is wanted   ->
//!   to send:  chunks, end, trailer ->        <- Response  stored, or why not (may come before the end)
//!   to fetch:                                <- Response  what is found, or why not; chunks, end, trailer
//! ```
//! A chunk is a `StreamChunk` frame of at most 64 KiB with a CRC-32C, numbered from 1 on. `StreamEnd` follows the last one, then a
//! `Request` frame with length and digest. If the sender needs time, it sends `Heartbeat` frames.
use std::collections::VecDeque;

use bytes::{Buf, Bytes};
use straightway_buffer::{LargeBufferPool, PoolConfig, PooledBuffer, Reason, count_copied};
use straightway_wire::{
    CHUNK_BYTES, MAX_HEADER_SIZE, MessageHeader, MessageType, Segments, StreamPart, StreamRole,
    WireError, crc32c, encode_frame,
};

use super::talk::{MAX_CONTROL_BYTES, invalid};
use crate::error::ClusterError;

/// Creates the pool for received chunks. Its buffers are aligned, so a store can write them with `O_DIRECT` without another copy.
pub(crate) fn chunk_pool() -> LargeBufferPool {
    LargeBufferPool::new(PoolConfig { name: "memory", ..PoolConfig::tiered() })
}

/// Appends a chunk frame with the sequence number `seq` to `out`.
pub(crate) fn encode_chunk(out: &mut Segments, seq: u32, chunk: Bytes) -> Result<(), WireError> {
    let stream = Some(StreamPart { id: 0, seq, role: StreamRole::Chunk });
    let header = MessageHeader { stream, ..MessageHeader::new(MessageType::StreamChunk) };
    encode_frame(out, &header, chunk)
}

/// Writes the frame that follows the last chunk.
pub(crate) fn encode_end(out: &mut Segments, seq: u32, aborted: bool) -> Result<(), WireError> {
    let stream = Some(StreamPart { id: 0, seq, role: StreamRole::End { aborted } });
    let header = MessageHeader { stream, ..MessageHeader::new(MessageType::StreamEnd) };
    encode_frame(out, &header, Bytes::new())
}

/// Writes a heartbeat.
pub(crate) fn encode_heartbeat(out: &mut Segments) -> Result<(), WireError> {
    encode_frame(out, &MessageHeader::new(MessageType::Heartbeat), Bytes::new())
}

/// A frame of a transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TransferFrame {
    /// The request that opens a transfer, or the trailer (length and digest) that follows a body.
    Request(Bytes),
    /// The peer's encoded response to a transfer request.
    Response(Bytes),
    /// A piece of the body.
    Chunk(Bytes),
    /// Marks the end of the body. `aborted` is true if the sender failed before the body was complete.
    End { aborted: bool },
    /// A heartbeat: the sender needs more time.
    Heartbeat,
}

#[derive(Debug)]
enum ParseState {
    Header { bytes: [u8; MAX_HEADER_SIZE], have: usize },
    Payload { header: MessageHeader, gather: ReassemblyBuffer },
}

/// A buffer for reassembling a frame payload that arrives in several pieces. Body chunks and other frames have separate variants, because
/// their copied bytes are counted separately.
#[derive(Debug)]
enum ReassemblyBuffer {
    /// The payload of a body chunk, collected in a pooled buffer.
    Body { buffer: PooledBuffer, len: usize },
    /// The payload of a request, response or trailer. `len` is its expected total length.
    Control { bytes: Vec<u8>, len: usize },
}

impl ReassemblyBuffer {
    /// Copies bytes from `input` until the payload is complete or `input` ends. Returns the number of bytes copied.
    fn write(&mut self, input: &[u8]) -> usize {
        let input = &input[..input.len().min(self.missing_bytes())];
        match self {
            Self::Body { buffer, .. } => buffer.fill_from(input, Reason::Cursor),
            Self::Control { bytes, .. } => {
                bytes.extend_from_slice(input);
                count_copied(input.len(), Reason::Gather);
                input.len()
            }
        }
    }

    fn missing_bytes(&self) -> usize {
        match self {
            Self::Body { buffer, len } => len - buffer.len(),
            Self::Control { bytes, len } => len - bytes.len(),
        }
    }

    fn finish(self) -> Bytes {
        match self {
            Self::Body { buffer, .. } => buffer.freeze(),
            Self::Control { bytes, .. } => bytes.into(),
        }
    }
}

impl ParseState {
    const START: Self = Self::Header { bytes: [0; MAX_HEADER_SIZE], have: 0 };
}

/// An incremental parser for transfer frames. A payload that lies within one input buffer is returned without copying. A payload that spans
/// several input buffers is copied once.
#[derive(Debug)]
pub(crate) struct TransferParser {
    pool: LargeBufferPool,
    current_input: Bytes,
    queued_inputs: VecDeque<Bytes>,
    state: ParseState,
    /// The sequence number of the last chunk or end frame received.
    last_seq: u32,
}

impl TransferParser {
    pub(crate) fn new(pool: LargeBufferPool) -> Self {
        Self {
            pool,
            current_input: Bytes::new(),
            queued_inputs: VecDeque::new(),
            state: ParseState::START,
            last_seq: 0,
        }
    }

    /// Supplies the next received bytes. Drain all frames with [`Self::next_frame`] before calling this again.
    pub(crate) fn feed(&mut self, input: Bytes) {
        if self.current_input.is_empty() {
            self.current_input = input;
        } else if !input.is_empty() {
            self.queued_inputs.push_back(input);
        }
    }

    /// Whether the input so far ends on a frame boundary.
    pub(crate) fn is_idle(&self) -> bool {
        self.current_input.is_empty() && matches!(self.state, ParseState::Header { have: 0, .. })
    }

    /// Returns the next frame, or `None` if more input is needed. After an error, the rest of the stream cannot be parsed.
    pub(crate) fn next_frame(&mut self) -> Result<Option<TransferFrame>, ClusterError> {
        loop {
            match &mut self.state {
                ParseState::Header { bytes, have: filled_len } => {
                    let header_len = MessageHeader::peek_len(&bytes[..*filled_len])?.unwrap_or(2);
                    if *filled_len == header_len && *filled_len > 2 {
                        let header = MessageHeader::decode(&bytes[..header_len])?;
                        self.state = ParseState::START;
                        if let Some(frame) = self.begin_frame(header)? {
                            return Ok(Some(frame));
                        }
                        continue;
                    }
                    let copied_len = self.current_input.len().min(header_len - *filled_len);
                    if copied_len == 0 {
                        return Ok(None);
                    }
                    bytes[*filled_len..*filled_len + copied_len]
                        .copy_from_slice(&self.current_input[..copied_len]);
                    *filled_len += copied_len;
                    self.advance(copied_len);
                }
                ParseState::Payload { gather: buffer, .. } => {
                    let copied_len = buffer.write(&self.current_input);
                    let missing_bytes = buffer.missing_bytes();
                    self.advance(copied_len);
                    if missing_bytes == 0 {
                        let state = std::mem::replace(&mut self.state, ParseState::START);
                        if let ParseState::Payload { header, gather: buffer } = state {
                            return self.complete(&header, buffer.finish()).map(Some);
                        }
                    }
                    if copied_len == 0 {
                        return Ok(None);
                    }
                }
            }
        }
    }

    fn advance(&mut self, len: usize) {
        self.current_input.advance(len);
        if self.current_input.is_empty() {
            self.current_input = self.queued_inputs.pop_front().unwrap_or_default();
        }
    }

    /// Validates `header` and starts reading its payload. Returns the frame if the whole payload is already buffered.
    fn begin_frame(
        &mut self,
        header: MessageHeader,
    ) -> Result<Option<TransferFrame>, ClusterError> {
        let len = header.payload_len as usize;
        let limit = match header.msg_type {
            MessageType::StreamChunk => CHUNK_BYTES,
            MessageType::Request | MessageType::Response => MAX_CONTROL_BYTES,
            MessageType::StreamEnd | MessageType::Heartbeat => 0,
            other => {
                return Err(invalid(&format_args!("a {other:?} is not allowed in a transfer")));
            }
        };
        if len > limit {
            let len = len as u64;
            let limit = limit as u64;
            return Err(WireError::TooLarge { what: "a part of a transfer", len, limit }.into());
        }
        if header.compressed.is_some() {
            return Err(invalid(&"parts of a transfer are not compressed"));
        }
        if len <= self.current_input.len() {
            let payload = self.current_input.slice(..len);
            self.advance(len);
            return self.complete(&header, payload).map(Some);
        }
        let buffer = if header.msg_type == MessageType::StreamChunk {
            let buffer = self.pool.acquire(len).map_err(|error| invalid(&error))?;
            ReassemblyBuffer::Body { buffer, len }
        } else {
            ReassemblyBuffer::Control { bytes: Vec::new(), len }
        };
        self.state = ParseState::Payload { header, gather: buffer };
        Ok(None)
    }

    fn complete(
        &mut self,
        header: &MessageHeader,
        payload: Bytes,
    ) -> Result<TransferFrame, ClusterError> {
        let expected = header.payload_crc.ok_or_else(|| invalid(&"a part without a checksum"))?;
        let found = crc32c(&payload);
        if expected != found {
            return Err(WireError::PayloadChecksum { expected, found }.into());
        }
        if let Some(part) = header.stream {
            self.last_seq = self.last_seq.wrapping_add(1);
            if part.seq != self.last_seq {
                return Err(invalid(&format_args!(
                    "chunk {} instead of {}",
                    part.seq, self.last_seq
                )));
            }
        }
        Ok(match (header.msg_type, header.stream.map(|part| part.role)) {
            (MessageType::Request, _) => TransferFrame::Request(payload),
            (MessageType::Response, _) => TransferFrame::Response(payload),
            (_, Some(StreamRole::Chunk)) => TransferFrame::Chunk(payload),
            (_, Some(StreamRole::End { aborted })) => TransferFrame::End { aborted },
            _ => TransferFrame::Heartbeat,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use straightway_buffer::copied;
    use straightway_wire::QUIC_CUT;

    use crate::transfer::talk::{Trailer, decode_trailer, encode_trailer};

    fn parser() -> TransferParser {
        TransferParser::new(chunk_pool())
    }

    fn parsed(parts: &mut TransferParser) -> Vec<TransferFrame> {
        std::iter::from_fn(|| parts.next_frame().expect("valid")).collect()
    }

    #[test]
    fn a_chunk_is_copied_once_and_one_that_lies_in_one_piece_never() {
        let body = Bytes::from(vec![3; CHUNK_BYTES]);
        let mut out = Segments::new(QUIC_CUT);
        encode_chunk(&mut out, 1, body.clone()).expect("encoded");
        let frame = out.finish();
        assert_eq!(frame[1].as_ptr(), body.as_ptr(), "by reference");
        let bytes = Bytes::from(frame.concat());
        let mut parts = parser();
        parts.feed(bytes.clone());
        let whole = parsed(&mut parts);
        let TransferFrame::Chunk(chunk) = &whole[0] else { panic!("{whole:?}") };
        assert_eq!(chunk.as_ptr(), bytes[bytes.len() - CHUNK_BYTES..].as_ptr());

        let before = copied().cursor;
        let mut parts = parser();
        for piece in 0..bytes.len().div_ceil(1400) {
            parts.feed(bytes.slice(piece * 1400..bytes.len().min((piece + 1) * 1400)));
        }
        assert_eq!(parsed(&mut parts), [TransferFrame::Chunk(body)]);
        // Concurrent tests can only raise the copy counter.
        assert!(copied().cursor - before >= CHUNK_BYTES as u64);
    }

    #[test]
    fn other_frames_are_not_counted_as_body_copies_wherever_they_are_split() {
        let mut out = Segments::new(QUIC_CUT);
        let trailer = Trailer { len: 7, digest: Some([1; 32]) };
        encode_trailer(&mut out, &trailer).expect("encoded");
        let frame = Bytes::from(out.finish().concat());
        let header = MessageHeader::peek_len(&frame).expect("valid").expect("all of it");
        let before = copied();
        for cut in 1..frame.len() {
            let mut parts = parser();
            parts.feed(frame.slice(..cut));
            assert!(parts.next_frame().expect("valid").is_none());
            parts.feed(frame.slice(cut..));
            let Some(TransferFrame::Request(payload)) = parts.next_frame().expect("valid") else {
                panic!()
            };
            assert_eq!(decode_trailer(&payload).expect("valid"), trailer);
        }
        // Cut within the header, the payload lies in one piece.
        let payload = frame.len() - header;
        let expected = (payload * payload) as u64;
        if std::env::var_os("NEXTEST").is_some() {
            // Nothing else runs in this process.
            let now = copied();
            assert_eq!((now.gather - before.gather, now.cursor - before.cursor), (expected, 0));
        }
    }

    #[test]
    fn unexpected_and_damaged_frames_are_refused() {
        let frame = |header: MessageHeader, payload: &'static [u8]| {
            let mut out = Segments::new(QUIC_CUT);
            encode_frame(&mut out, &header, Bytes::from_static(payload)).expect("encoded");
            Bytes::from(out.finish().concat())
        };
        let stream = |seq, role| Some(StreamPart { id: 0, seq, role });
        let chunk = MessageHeader::new(MessageType::StreamChunk);
        let mut long = [0; MAX_HEADER_SIZE];
        let header = MessageHeader { stream: stream(1, StreamRole::Chunk), ..chunk };
        let len = MessageHeader { payload_len: u32::MAX, ..header }.encode(&mut long);
        let mut damaged = frame(header, b"bytes").to_vec();
        *damaged.last_mut().expect("some") ^= 1;
        for (what, bytes) in [
            ("a hello", frame(MessageHeader::new(MessageType::Hello), b"")),
            ("a length of 4 GiB", Bytes::copy_from_slice(&long[..len])),
            ("a gap", frame(MessageHeader { stream: stream(2, StreamRole::Chunk), ..chunk }, b"x")),
            ("no checksum", frame(header.without_sum(), b"x")),
            ("damage", damaged.into()),
            ("another protocol", Bytes::from_static(b"GET /")),
        ] {
            let mut parts = parser();
            parts.feed(bytes);
            assert!(parts.next_frame().is_err(), "{what}");
        }
    }

    proptest! {
        #[test]
        fn pieces_of_any_length_give_the_same_parts(
            sizes in proptest::collection::vec(0..5000_usize, 0..6),
            cuts in proptest::collection::vec(1..3000_usize, 1..40),
        ) {
            let mut out = Segments::new(QUIC_CUT);
            let mut expected = Vec::new();
            for (seq, size) in (1_u32..).zip(&sizes) {
                let chunk = Bytes::from(vec![seq.to_le_bytes()[0]; *size]);
                encode_chunk(&mut out, seq, chunk.clone()).expect("encoded");
                encode_heartbeat(&mut out).expect("encoded");
                expected.extend([TransferFrame::Chunk(chunk), TransferFrame::Heartbeat]);
            }
            let last = u32::try_from(sizes.len()).expect("few") + 1;
            encode_end(&mut out, last, false).expect("encoded");
            expected.push(TransferFrame::End { aborted: false });
            let mut bytes = Bytes::from(out.finish().concat());
            let mut parts = parser();
            let mut found = Vec::new();
            for cut in cuts.iter().cycle() {
                if bytes.is_empty() {
                    break;
                }
                parts.feed(bytes.split_to(bytes.len().min(*cut)));
                found.extend(parsed(&mut parts));
            }
            prop_assert_eq!(found, expected);
            prop_assert!(parts.is_idle());
        }
    }
}
