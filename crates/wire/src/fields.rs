//! The optional fields of a header.
use crate::kind::MessageType;

/// How a payload was compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Compression {
    /// A zstd frame.
    Zstd = 1,
    /// An LZ4 block.
    Lz4 = 2,
}

/// Codec and original length of a compressed payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compressed {
    /// The compression algorithm.
    pub codec: Compression,
    /// Uncompressed length in bytes.
    pub uncompressed_len: u32,
}

/// The caller's position in a distributed trace, as in W3C `traceparent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceContext {
    /// The id of the whole trace.
    pub trace_id: [u8; 16],
    /// The caller's span.
    pub span_id: [u8; 8],
    /// The trace flags. 1 means that the trace is sampled.
    pub flags: u8,
}

/// Identifies the chunked message that a frame belongs to, and the frame's position in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamPart {
    /// The id of the chunked message, unique among the connection's incomplete messages.
    pub id: u32,
    /// Position of the frame, from 0.
    pub seq: u32,
    /// The role of this frame.
    pub role: StreamRole,
}

/// The role of a frame in a chunked message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamRole {
    /// The first frame of a chunked message ([`MessageType::StreamBegin`]). It announces the message's type and payload length.
    Begin {
        /// The message's type.
        msg_type: MessageType,
        /// Length of the whole payload in bytes.
        total: u32,
    },
    /// A frame that carries part of the payload ([`MessageType::StreamChunk`]).
    Chunk,
    /// The last frame of a chunked message ([`MessageType::StreamEnd`]).
    End {
        /// The sender has abandoned the message.
        aborted: bool,
    },
}
