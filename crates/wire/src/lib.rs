#![doc = include_str!("../README.md")]
//!
//! # A transport for raft-rs
//!
//! In this program, two nodes elect a leader and commit an entry over TCP.
//!
//! ```standalone_crate
#![doc = include_str!("../examples/raft_transport.rs")]
//! ```
//!
//! # raft-rs with prost
//!
//! raft-rs is built with either rust-protobuf or prost, and this crate works with both. Its default feature chooses the first, so
//! leave that out for the second:
//!
//! ```toml
//! [dependencies]
//! raft = { version = "0.7", default-features = false, features = ["prost-codec"] }
//! straightway-wire = { git = "https://github.com/straightway-cache/straightway", default-features = false }
//! ```
//!
//! prost needs `protoc` on the `PATH`. The bytes on the wire are the same, so members may differ. But prost keeps the data of an
//! entry in a `Vec`, so it is copied once when it is encoded, and once when it is decoded.
//!
//! # How it works
//!
//! ```text
//!   RpcReply, raft::Message, Hello            RaftProtocolHandler --> RaftSink, RpcService, Pending
//!        |  encode_*: heads gathered,              ^  messages, their payloads slices of what arrived
//!        v  payloads by reference                  |
//!     Segments --> [Bytes] --> stream --> [Bytes] --> MessageParser = FrameParser + ChunkAssembler
//! ```
//! Only [`io`] uses sockets and clocks. Messages of more than 64 KiB are sent in chunks ([`ChunkWriter`]), unless
//! [`Segments::with_threshold`] sets another limit. The format is described in `docs/internals/raft-wire-format.md`.
//!
//! *Knows:* frames, calls, Raft messages. *Does not know:* members, the log, QUIC.
#![forbid(unsafe_code)]

mod assembler;
pub mod compat;
mod compress;
mod crc;
pub mod error;
mod fields;
mod frame;
mod gather;
mod handler;
mod header;
mod hello;
pub mod io;
mod kind;
mod limits;
mod message;
mod messages;
mod metrics;
mod parser;
mod payload;
mod pending;
pub mod raft;
mod raft_sink;
mod ring;
mod rpc;
mod segments;
mod stream;

pub use compat::raft_utils;
pub use compat::{
    RpcRequest, RpcResponse, SharedMessage, ZeroCopyMessage, serialize_header_zero_copy,
};
pub use compress::{COMPRESS_FROM, Compressor, Decompressor, FEATURE_LZ4, FEATURE_ZSTD};
pub use crc::{Crc32c, crc32c};
pub use error::WireError;
pub use frame::{Frame, FrameMark, begin_frame, encode_frame, encode_frame_borrowed, end_frame};
pub use handler::{ERROR_NO_ID, ERROR_PAYLOAD, Event, RaftProtocolHandler, RpcService, Ticket};
pub use header::{
    Compressed, Compression, MAGIC, MIN_HEADER_SIZE, MessageHeader, RequestId, StreamPart,
    StreamRole, TraceContext,
};
pub use hello::{
    Agreed, HELLO_BYTES, Hello, MINOR, Notice, encode_close, encode_error, encode_hello,
};
pub use io::{
    IoConfig, MessageReader, read_message, read_message_zero_copy, write_message,
    write_message_zero_copy,
};
pub use kind::MessageType;
pub use limits::{
    CHUNK_BYTES, DEFAULT_MAX_MESSAGE, LARGE_MESSAGE_THRESHOLD, Limits, MAX_HEADER_SIZE,
    MAX_MAX_MESSAGE, should_stream,
};
pub use message::Payload;
pub use messages::MessageParser;
pub use metrics::{DirectionSnapshot, LATENCY_BOUNDS_US, SIZE_BOUNDS, WireMetrics, WireSnapshot};
pub use parser::{FrameParser, ParserStats};
pub use payload::{deserialize_payload, serialize_payload_zero_copy};
pub use pending::{Pending, PendingReply};
pub use raft_sink::RaftSink;
pub use ring::Ring;
pub use rpc::{
    RequestIds, RpcReply, RpcRequestView, RpcResponseView, encode_request, encode_response,
};
pub use segments::{CUT, Mark, QUIC_CUT, Segments};
pub use stream::{ChunkWriter, encode_message};
