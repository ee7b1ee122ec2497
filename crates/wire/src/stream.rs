//! Sends long messages in chunks, so that other messages wait for one chunk at most. A message is long if it has more than
//! [`Segments::threshold`] bytes, by default 64 KiB.
//!
//! ```text
//! StreamBegin{id, 0, type, total}  StreamChunk{id, 1} StreamChunk{id, 2} .. StreamEnd{id, n}
//! ```
//! Each chunk is a frame with its own checksum. Other frames, and chunks of other messages, may be sent between them.
use bytes::Bytes;

use crate::error::WireError;
use crate::frame::{begin_frame, encode_frame, encode_frame_borrowed, end_frame, payload_len};
use crate::header::{MessageHeader, StreamPart, StreamRole};
use crate::kind::MessageType;
use crate::limits::CHUNK_BYTES;
use crate::message::Payload;
use crate::segments::{SegmentCursor, Segments};

/// Writes a message to `out` as one frame, and returns `None`. If the payload exceeds [`Segments::threshold`], writes nothing and returns a
/// [`ChunkWriter`] for it instead.
///
/// `stream` is the id for the chunked message, and must not be in use by another [`ChunkWriter`] on the connection.
///
/// # Errors
/// [`WireError::TooLarge`].
pub fn encode_message(
    out: &mut Segments,
    header: &MessageHeader,
    payload: Payload<'_>,
    stream: u32,
) -> Result<Option<ChunkWriter>, WireError> {
    if payload.len() > out.threshold() {
        return ChunkWriter::new(*header, [payload.into_bytes()], stream).map(Some);
    }
    match payload {
        Payload::Shared(payload) => encode_frame(out, header, payload)?,
        Payload::Borrowed(payload) => encode_frame_borrowed(out, header, payload)?,
    }
    Ok(None)
}

/// Makes the headers of a chunked message's frames.
#[derive(Debug)]
pub(crate) struct ChunkHeaders {
    header: MessageHeader,
    stream: u32,
    seq: u32,
}

impl ChunkHeaders {
    pub(crate) fn new(header: MessageHeader, stream: u32) -> Result<Self, WireError> {
        if header.msg_type.is_part() {
            return Err(WireError::Stream { id: stream, reason: "would be chunked twice" });
        }
        Ok(Self { header, stream, seq: 0 })
    }

    fn has_begun(&self) -> bool {
        self.seq > 0
    }

    pub(crate) fn begin(&mut self, total: usize) -> Result<MessageHeader, WireError> {
        let role = StreamRole::Begin { msg_type: self.header.msg_type, total: payload_len(total)? };
        let header = MessageHeader { msg_type: MessageType::StreamBegin, ..self.header };
        Ok(self.add_stream_part(header, role))
    }

    pub(crate) fn chunk(&mut self) -> MessageHeader {
        let payload_crc = self.header.payload_crc;
        let header = MessageHeader { payload_crc, ..MessageHeader::new(MessageType::StreamChunk) };
        self.add_stream_part(header, StreamRole::Chunk)
    }

    pub(crate) fn end(&mut self, aborted: bool) -> MessageHeader {
        self.add_stream_part(
            MessageHeader::new(MessageType::StreamEnd),
            StreamRole::End { aborted },
        )
    }

    fn add_stream_part(&mut self, mut header: MessageHeader, role: StreamRole) -> MessageHeader {
        header.stream = Some(StreamPart { id: self.stream, seq: self.seq, role });
        self.seq += 1;
        header
    }
}

/// Writes a message in chunks, one at a time, without copying them.
#[derive(Debug)]
#[must_use = "the message is in it, and still to be written"]
pub struct ChunkWriter {
    heads: ChunkHeaders,
    message: Segments,
    at: SegmentCursor,
    left: usize,
    ended: bool,
}

impl ChunkWriter {
    /// Creates a writer for a message whose payload is the concatenation of `parts`. `stream` is the chunked message's id. The length and
    /// checksum values in `header` are recomputed for each chunk.
    ///
    /// # Errors
    /// [`WireError::TooLarge`]; [`WireError::Stream`] for a part of a chunked message.
    pub fn new(
        header: MessageHeader,
        parts: impl IntoIterator<Item = Bytes>,
        stream: u32,
    ) -> Result<Self, WireError> {
        let mut message = Segments::default();
        parts.into_iter().for_each(|part| message.push(part));
        Self::of_segments(header, message, stream)
    }

    /// Creates a writer for the payload in `message`, on which [`Segments::finish`] must not have been called.
    ///
    /// # Errors
    /// As [`ChunkWriter::new`].
    pub fn of_segments(
        header: MessageHeader,
        message: Segments,
        stream: u32,
    ) -> Result<Self, WireError> {
        let heads = ChunkHeaders::new(header, stream)?;
        let left = message.len_bytes();
        payload_len(left)?;
        Ok(Self { heads, message, at: SegmentCursor::default(), left, ended: false })
    }

    /// Number of payload bytes that are not written yet.
    pub fn remaining(&self) -> usize {
        self.left
    }

    /// Writes the next chunk to `out`, and returns whether more chunks remain. The first call also writes the `StreamBegin` frame, and the
    /// last call the `StreamEnd` frame.
    ///
    /// # Errors
    /// Never fails in practice, because chunks are below the size limit.
    pub fn next_chunk(&mut self, out: &mut Segments) -> Result<bool, WireError> {
        if self.ended {
            return Ok(false);
        }
        if !self.heads.has_begun() {
            let header = self.heads.begin(self.left)?;
            encode_frame(out, &header, Bytes::new())?;
        }
        if self.left > 0 {
            let frame = begin_frame(out, &self.heads.chunk());
            let len = self.left.min(CHUNK_BYTES);
            self.message.move_into(&mut self.at, out, len);
            self.left -= len;
            end_frame(out, frame)?;
        }
        if self.left == 0 {
            self.end(out, false)?;
        }
        Ok(!self.ended)
    }

    /// Abandons the message. If it has been partly written, writes a frame that tells the receiver to discard it.
    ///
    /// # Errors
    /// Never fails in practice, because the frame is below the size limit.
    pub fn abort(mut self, out: &mut Segments) -> Result<(), WireError> {
        if self.heads.has_begun() && !self.ended { self.end(out, true) } else { Ok(()) }
    }

    fn end(&mut self, out: &mut Segments, aborted: bool) -> Result<(), WireError> {
        self.ended = true;
        encode_frame(out, &self.heads.end(aborted), Bytes::new())
    }
}
