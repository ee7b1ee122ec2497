//! Encodes messages as frames.
use raft::prelude::Message;
use straightway_wire::raft::{encode_raft_message, encoded_len};
use straightway_wire::raft_utils::{create_heartbeat_message, create_raft_rpc_request};
use straightway_wire::{
    Agreed, COMPRESS_FROM, ChunkWriter, Compressor, MIN_HEADER_SIZE, MessageHeader, MessageType,
    Payload, QUIC_CUT, RequestId, RpcReply, Segments, WireError, encode_frame_borrowed,
    encode_message, encode_request, encode_response,
};

use super::queue::OutgoingMessage;

/// The service name in all RPCs between members.
pub(crate) const SERVICE: &str = "node";

/// The size and framing of a message that [`Encoder::encode`] has accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EncodedMessage {
    /// The payload's length.
    pub(crate) len: usize,
    /// Whether the message is sent in chunks, which [`Encoder::next_chunk`] produces.
    pub(crate) is_chunked: bool,
}

/// Encodes outgoing messages as frames in a reusable buffer.
#[derive(Debug)]
pub(crate) struct Encoder {
    pub(crate) segments: Segments,
    /// The rest of a message that is sent in chunks.
    chunk_writer: Option<ChunkWriter>,
    /// A counter that gives each chunked message its own stream ID.
    stream_id: u32,
    /// The feature bits negotiated with the peer, or 0 if compression is off.
    features: u64,
    /// The compressor for the negotiated algorithm, if any.
    compressor: Option<Compressor>,
    /// Maximum message size in bytes that the peer accepts.
    max_message_bytes: usize,
}

impl Encoder {
    /// Creates an encoder without compression. `max_message_bytes` limits the message size until [`Self::apply_negotiated`] sets the
    /// negotiated limit.
    pub(crate) fn new(max_message_bytes: u32) -> Self {
        let segments = Segments::new(QUIC_CUT);
        Self {
            segments,
            chunk_writer: None,
            stream_id: 0,
            features: 0,
            compressor: None,
            max_message_bytes: max_message_bytes as usize,
        }
    }

    /// Applies the message size limit and features negotiated with the peer. Compression is used only if `should_compress` is true.
    pub(crate) fn apply_negotiated(&mut self, negotiated: Agreed, should_compress: bool) {
        self.max_message_bytes = negotiated.max_message as usize;
        let features = if should_compress { negotiated.features } else { 0 };
        if self.features == features {
            return;
        }
        self.features = features;
        self.compressor = Compressor::agreed(features).unwrap_or_else(|error| {
            tracing::warn!(%error, "messages are sent uncompressed");
            None
        });
    }

    /// Encodes a message into the output buffer, which is unchanged on error. A large message is only prepared for chunking: write all its
    /// chunks with [`Self::next_chunk`] before encoding another large message.
    pub(crate) fn encode(&mut self, item: OutgoingMessage) -> Result<EncodedMessage, WireError> {
        let start = self.segments.mark();
        let was_chunking = self.chunk_writer.is_some();
        let result = match item {
            OutgoingMessage::Raft(message) => self.encode_raft(&message),
            OutgoingMessage::Request { id, method, payload, deadline_ms } => {
                let header = MessageHeader::new(MessageType::Request)
                    .with_request_id(id)
                    .with_deadline_ms(deadline_ms);
                let len = payload.len();
                encode_request(&mut self.segments, &header, SERVICE, &method, payload)
                    .map(|()| 2 + SERVICE.len() + method.len() + len)
            }
            OutgoingMessage::Response { id, reply } => {
                let len = match &reply {
                    RpcReply::Ok(payload) => payload.len(),
                    RpcReply::Err(text) => text.len(),
                };
                encode_response(&mut self.segments, id, reply).map(|()| 4 + len)
            }
            OutgoingMessage::Frames(frames) | OutgoingMessage::Echo(frames) => {
                let len = frames.len();
                self.segments.push(frames);
                Ok(len)
            }
        };
        if result.is_err() {
            self.segments.truncate(start);
        }
        result.map(|len| EncodedMessage {
            len,
            is_chunked: !was_chunking && self.chunk_writer.is_some(),
        })
    }

    /// Appends a ping, which the peer echoes.
    pub(crate) fn ping(&mut self, id: RequestId) -> Result<(), WireError> {
        let mut ping = create_heartbeat_message();
        ping.request_id = Some(id);
        encode_frame_borrowed(&mut self.segments, &ping.header().without_sum(), &ping.payload)
    }

    /// Appends the next chunk of a long message. Returns whether more chunks follow.
    pub(crate) fn next_chunk(&mut self) -> Result<bool, WireError> {
        let Some(chunk_writer) = &mut self.chunk_writer else { return Ok(false) };
        let has_more = chunk_writer.next_chunk(&mut self.segments);
        if !matches!(has_more, Ok(true)) {
            self.chunk_writer = None;
        }
        has_more
    }

    fn encode_raft(&mut self, message: &Message) -> Result<usize, WireError> {
        // Omit the frame checksum, because QUIC already authenticates every byte.
        let header = MessageHeader::new(MessageType::RaftMessage).without_sum();
        self.stream_id = self.stream_id.wrapping_add(1);
        if self.compressor.is_some() {
            let len = encoded_len(message);
            if (COMPRESS_FROM..=self.max_message_bytes).contains(&len) {
                return self.encode_compressed(message, header);
            }
        }
        let start = self.segments.mark();
        // Refuse a message that is longer than the peer accepts. The peer would close the connection, which would lose the other messages
        // on it.
        let out = &mut self.segments;
        let max_message_bytes = self.max_message_bytes;
        if let Some(chunk_writer) =
            encode_raft_message(out, &header, message, max_message_bytes, self.stream_id)?
        {
            return Ok(self.begin_chunked(chunk_writer));
        }
        Ok(self.segments.len_since(start).saturating_sub(MIN_HEADER_SIZE))
    }

    /// Serializes a Raft message into one contiguous buffer, compresses it and frames it. The message stays uncompressed if compression
    /// does not shrink it.
    fn encode_compressed(
        &mut self,
        message: &Message,
        mut header: MessageHeader,
    ) -> Result<usize, WireError> {
        let uncompressed = create_raft_rpc_request(message, None)?.into_shared().payload;
        let compressed = self
            .compressor
            .as_mut()
            .and_then(|compressor| compressor.compress(&mut header, &uncompressed));
        let payload = Payload::Shared(compressed.unwrap_or(uncompressed));
        let len = payload.len();
        let chunk_writer = encode_message(&mut self.segments, &header, payload, self.stream_id)?;
        Ok(chunk_writer.map_or(len, |chunk_writer| self.begin_chunked(chunk_writer)))
    }

    fn begin_chunked(&mut self, chunk_writer: ChunkWriter) -> usize {
        let len = chunk_writer.remaining();
        self.chunk_writer = Some(chunk_writer);
        len
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raft::prelude::{Entry, MessageType as RaftType};
    use straightway_wire::{Hello, Limits, MessageParser};

    use super::*;

    fn append(len: usize) -> OutgoingMessage {
        let mut message = Message { term: 1, from: 1, to: 2, ..Message::default() };
        message.set_msg_type(RaftType::MsgAppend);
        let data = Bytes::from(vec![7; len]);
        message.set_entries(vec![Entry { index: 1, term: 1, data, ..Entry::default() }].into());
        OutgoingMessage::Raft(Box::new(message))
    }

    fn types(parser: &mut MessageParser) -> Vec<MessageType> {
        let next = || parser.next_message().expect("sound").map(|frame| frame.header.msg_type);
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn others_go_between_the_chunks_of_a_long_message() {
        let mut encoder = Encoder::new(1 << 20);
        let mut parser = MessageParser::new(Limits::default());
        let encoded = encoder.encode(append(200_000)).expect("encoded");
        assert!(encoded.is_chunked && encoded.len > 200_000);
        let mut order = Vec::new();
        let mut chunks = 0;
        while encoder.next_chunk().expect("written") {
            assert!(encoder.segments.len_bytes() < (64 << 10) + 100);
            encoder.ping([1; 16]).expect("written");
            parser.feed(encoder.segments.finish().concat().into());
            encoder.segments.clear();
            order.extend(types(&mut parser));
            chunks += 1;
        }
        parser.feed(encoder.segments.finish().concat().into());
        order.extend(types(&mut parser));
        assert_eq!(chunks, 3);
        let alive = MessageType::Heartbeat;
        assert_eq!(order, [alive, alive, alive, MessageType::RaftMessage]);
    }

    #[test]
    fn a_message_over_the_limit_of_the_peer_is_not_encoded() {
        let mut encoder = Encoder::new(1 << 20);
        let hello = |max_message| Hello { max_message, features: 3, ..Hello::default() };
        encoder.apply_negotiated(hello(1 << 20).agree(&hello(70_000)), false);
        for len in [69_900, 80_000] {
            let encoded = encoder.encode(append(len));
            let too_large = matches!(encoded, Err(WireError::TooLarge { limit: 70_000, .. }));
            assert_eq!(too_large, len > 70_000, "{encoded:?}");
            while encoder.next_chunk().expect("written") {}
        }
        // The compressed message fits the limit, but the decompressed one does not.
        encoder.apply_negotiated(hello(1 << 20).agree(&hello(70_000)), true);
        assert!(matches!(encoder.encode(append(80_000)), Err(WireError::TooLarge { .. })));
        let encoded = encoder.encode(append(60_000)).expect("compressed");
        assert!(encoded.len < 1000 && !encoded.is_chunked, "{encoded:?}");
    }
}
