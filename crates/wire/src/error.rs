//! Errors of reading, writing and delivering messages.
use std::io;
use std::time::Duration;

use thiserror::Error;

/// Why a message could not be read, written or delivered. Each error message says what failed and what to do about it.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum WireError {
    /// The input ends too early.
    #[error("{what} has {found} bytes, but needs {needed}; it was truncated")]
    Truncated {
        /// A name for the data concerned, used in the error message.
        what: &'static str,
        /// The number of bytes required.
        needed: usize,
        /// The number of bytes available.
        found: usize,
    },
    /// The bytes do not begin with a frame header.
    #[error(
        "a frame begins with {found:#04x}; the peer speaks another protocol, or the stream is out of step"
    )]
    BadMagic {
        /// The first byte.
        found: u8,
    },
    /// A header has an impossible length.
    #[error("a header of {found} bytes; headers have 16 to 255")]
    HeaderLength {
        /// The length that was found.
        found: usize,
    },
    /// A header does not match its checksum.
    #[error(
        "a header's checksum is {found:#010x} instead of {expected:#010x}; it was damaged on the way"
    )]
    HeaderChecksum {
        /// The checksum in the header.
        expected: u32,
        /// The checksum computed from the header's bytes.
        found: u32,
    },
    /// A payload does not match its checksum.
    #[error(
        "a payload's checksum is {found:#010x} instead of {expected:#010x}; it was damaged on the way"
    )]
    PayloadChecksum {
        /// The checksum in the header.
        expected: u32,
        /// The checksum computed from the received payload.
        found: u32,
    },
    /// The message type is unknown to this version.
    #[error("message type {found} is not known here; update this side")]
    UnknownType {
        /// The number of the unknown type.
        found: u8,
    },
    /// Flags that this version does not know.
    #[error("header flags {bits:#04x} are not known here; update this side")]
    UnknownFlags {
        /// The bits of the unknown flags.
        bits: u8,
    },
    /// A mandatory header field (one with an odd tag) is unknown.
    #[error("header field {tag} is mandatory, but not known here; update this side")]
    UnknownTlv {
        /// The tag of the unknown field.
        tag: u8,
    },
    /// A header field is invalid.
    #[error("header field {tag} {reason}")]
    Tlv {
        /// The tag of the invalid field.
        tag: u8,
        /// Why the field is invalid.
        reason: &'static str,
    },
    /// A message, or other data, exceeds its size limit.
    #[error(
        "{what} of {len} bytes where {limit} are allowed; raise the limit on both sides, or send less at once"
    )]
    TooLarge {
        /// A name for the data concerned, used in the error message.
        what: &'static str,
        /// The length of the data in bytes.
        len: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The chunks of a message are inconsistent.
    #[error("chunked message {id} {reason}")]
    Stream {
        /// The chunked message's number on the connection.
        id: u32,
        /// How the chunks are inconsistent.
        reason: &'static str,
    },
    /// An operation timed out.
    #[error("{step} took longer than {waited:?}; the peer is gone or too slow, connect again")]
    Timeout {
        /// The operation that timed out, such as "reading a header".
        step: &'static str,
        /// The timeout.
        waited: Duration,
    },
    /// The operating system reported an I/O error.
    #[error("{step} failed")]
    Io {
        /// The operation that failed.
        step: &'static str,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// The peer has closed the stream.
    #[error("the stream was closed while {step}")]
    Closed {
        /// The operation during which the stream ended.
        step: &'static str,
    },
    /// A payload cannot be compressed or decompressed.
    #[error("a payload compressed with {codec} {reason}")]
    Compression {
        /// The codec's name.
        codec: &'static str,
        /// Why the codec failed.
        reason: &'static str,
    },
    /// A Raft message failed validation, and must not be passed to `RawNode::step`.
    #[error("refused a Raft message: {rule} ({detail})")]
    RaftMessage {
        /// The rule that the message breaks.
        rule: &'static str,
        /// The values that break the rule.
        detail: String,
    },
    /// The bytes are not a valid value of the expected kind.
    #[error("{what} is not valid: {reason}")]
    Invalid {
        /// A name for the data concerned, used in the error message.
        what: &'static str,
        /// Why the bytes are invalid.
        reason: String,
    },
    /// A value cannot be serialised or deserialised.
    #[error("a payload cannot be {act}: {reason}")]
    Payload {
        /// The operation that failed.
        act: &'static str,
        /// The error of the serialisation format.
        reason: String,
    },
    /// A bounded queue or table has no room.
    #[error("{what} is full; try again later")]
    Full {
        /// The name of the queue or table.
        what: &'static str,
    },
    /// A pending request was abandoned, for example because its connection was lost. The peer may still have executed it.
    #[error("the request was abandoned: {reason}; the peer may have carried it out")]
    GivenUp {
        /// Why the request was abandoned.
        reason: &'static str,
    },
    /// The peer refused a request.
    #[error("the peer refused a request: {text} (code {code})")]
    Peer {
        /// The machine-readable code.
        code: u16,
        /// The human-readable text.
        text: String,
    },
    /// The parser has failed before. It ignores further bytes, because it cannot find the start of the next frame.
    #[error("the stream failed before ({first}); close it and connect again")]
    Failed {
        /// The message of the error that originally made the parser fail.
        first: String,
    },
    /// The receiving end of the channel of Raft messages was dropped.
    #[error(
        "a Raft message cannot be delivered, because its channel is closed; close the connection"
    )]
    NoReceiver,
}

impl WireError {
    /// Turns an I/O error during `step` into [`WireError::Io`], or into [`WireError::Closed`] if the stream has ended.
    pub(crate) fn io(step: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| match source.kind() {
            io::ErrorKind::UnexpectedEof => Self::Closed { step },
            _ => Self::Io { step, source },
        }
    }
}
